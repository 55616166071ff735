package recipes

import (
	"fmt"
	"maps"
	"time"

	"github.com/hashicorp/raft/raftstate"
)

type RankedBoard struct {
	Players  raftstate.Map[string, Player]
	Ranking  raftstate.Map[string, string] // The names of the players, by rankKey.
	IsRanked bool                          // Ranking is complete, so reads may use it.
}

func rankKey(name string, p Player) string { return fmt.Sprintf("%010d/%s", p.Score, name) }

type RankedAdd Add

func (c RankedAdd) Apply(s *RankedBoard, tx *raftstate.Tx) (uint64, error) {
	before, _ := s.Players.Get(c.Name)
	after := Player{before.Score + c.Points}
	s.Players.Set(c.Name, after)
	if tx.Version >= 1 {
		s.Ranking.Delete(rankKey(c.Name, before))
		s.Ranking.Set(rankKey(c.Name, after), c.Name)
	}
	return tx.Index, nil
}

// Rank indexes a batch of players, and sets a timer for the next batch. It may be repeated.
type Rank struct {
	From  string
	Batch uint32
}

func (c Rank) Apply(s *RankedBoard, tx *raftstate.Tx) (struct{}, error) {
	left := max(c.Batch, 1)
	for name, p := range s.Players.From(c.From) {
		if left == 0 {
			tx.After("rank", 100*time.Millisecond, Rank{name, c.Batch})
			return struct{}{}, nil
		}
		s.Ranking.Set(rankKey(name, p), name)
		left--
	}
	s.IsRanked = true
	return struct{}{}, nil
}

func (s RankedBoard) score(name string) uint64 { return Board{s.Players}.score(name) }

// naiveRankedAdd maintains the index only once that is complete.
type naiveRankedAdd Add

func (c naiveRankedAdd) Apply(s *RankedBoard, tx *raftstate.Tx) (uint64, error) {
	if s.IsRanked {
		return RankedAdd(c).Apply(s, tx)
	}
	p, _ := s.Players.Get(c.Name)
	s.Players.Set(c.Name, Player{p.Score + c.Points})
	return tx.Index, nil
}

func addIndex[C addCommand[RankedBoard]](c *cluster) {
	next := build(handleAdd[RankedBoard, C], raftstate.Commands{"add": C{}}, raftstate.Commands{"rank": Rank{}})
	c.found(released)
	for i := range 50 {
		c.must(c.add(Add{fmt.Sprint("idle", i), 1}))
	}
	c.rollOut(next)
	c.must(call(c, Rank{Batch: 2}))
	c.must(c.add(Add{"idle0", 1})) // The first batch has passed this row.
	c.rollOut(next)                // The batches outlast restarts.
	s, err := replica[RankedBoard](c, 0).Wait(c.ctx, func(s RankedBoard) bool { return s.IsRanked })
	c.must(err)
	want := map[string]string{}
	for name, p := range s.Players.All() {
		want[rankKey(name, p)] = name
	}
	if !maps.Equal(maps.Collect(s.Ranking.All()), want) {
		c.failf("the index does not match the rows")
	}
}
