package recipes

import (
	"context"
	"sync"

	"github.com/hashicorp/raft/raftstate"
)

type MergedBoard struct {
	Players  raftstate.Map[string, Player]
	Imported raftstate.Map[string, int64] // For each source, the number of rows that Import has added.
}

// A Row is frozen with Import. It is not a Player, so that Player can still gain fields.
type Row struct {
	Name  string
	Score uint32
}

// Import adds a source's rows from Offset on, and returns the offset of the next batch.
type Import struct {
	Source string
	Offset int64
	Rows   []Row
}

func (c Import) Apply(s *MergedBoard, _ *raftstate.Tx) (int64, error) {
	next, _ := s.Imported.Get(c.Source)
	if c.Offset == next {
		for _, row := range c.Rows {
			p, _ := s.Players.Get(row.Name)
			p.Score += row.Score
			s.Players.Set(row.Name, p)
		}
		next += int64(len(c.Rows))
		s.Imported.Set(c.Source, next)
	}
	return next, nil
}

func importRows(ctx context.Context, r *raftstate.Replica[MergedBoard], source string, rows []Row) (err error) {
	for next, end := int64(0), int64(len(rows)); next < end && err == nil; {
		next, err = raftstate.Call(ctx, r, Import{source, next, rows[next:min(next+100, end)]})
	}
	return err
}

// MergedAdd does the same as Add.
type MergedAdd Add

func (c MergedAdd) Apply(s *MergedBoard, tx *raftstate.Tx) (uint64, error) {
	p, _ := s.Players.Get(c.Name)
	s.Players.Set(c.Name, Player{p.Score + c.Points})
	return tx.Index, nil
}

func (s MergedBoard) score(name string) uint64 { return Board{s.Players}.score(name) }

// importService interrupts an import, and then resumes it on all servers at once. A second source
// follows.
func importService(c *cluster) {
	var rows []Row
	for i := range 450 {
		rows = append(rows, Row{playerName(i), 5})
		c.credit(playerName(i), 5)
	}
	c.found(released)
	c.rollOut(build(handleAdd[MergedBoard, MergedAdd], raftstate.Commands{"add": MergedAdd{}}, raftstate.Commands{"import": Import{}}))
	c.must(importRows(c.ctx, replica[MergedBoard](c, 0), "east", rows[:150]))
	var importers sync.WaitGroup
	for i := range c.servers.Replicas {
		importers.Go(func() { c.must(importRows(c.ctx, replica[MergedBoard](c, i), "east", rows)) })
	}
	importers.Wait()
	for _, row := range rows[:120] {
		c.credit(row.Name, row.Score)
	}
	c.must(importRows(c.ctx, replica[MergedBoard](c, 0), "west", rows[:120]))
}
