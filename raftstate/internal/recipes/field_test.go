package recipes

import (
	"time"

	"github.com/hashicorp/raft/raftstate"
)

type StampedBoard struct {
	Players raftstate.Map[string, StampedPlayer]
}

type StampedPlayer struct {
	Score  uint32
	Played time.Time // The time is zero unless the player has played since version 1.
}

type StampedAdd Add

func (c StampedAdd) Apply(s *StampedBoard, tx *raftstate.Tx) (uint64, error) {
	p, _ := s.Players.Get(c.Name)
	p.Score += c.Points
	if tx.Version >= 1 {
		p.Played = tx.Time
	}
	s.Players.Set(c.Name, p)
	return tx.Index, nil
}

type StampedActivate struct{}

func (StampedActivate) Apply(*StampedBoard, *raftstate.Tx) (struct{}, error) { return struct{}{}, nil }

func (s StampedBoard) score(name string) uint64 {
	p, _ := s.Players.Get(name)
	return uint64(p.Score)
}

// naiveStampedAdd sets the field in every version.
type naiveStampedAdd Add

func (c naiveStampedAdd) Apply(s *StampedBoard, tx *raftstate.Tx) (uint64, error) {
	p, _ := s.Players.Get(c.Name)
	s.Players.Set(c.Name, StampedPlayer{p.Score + c.Points, tx.Time})
	return tx.Index, nil
}

func stamped[C addCommand[StampedBoard]]() binary {
	return build(handleAdd[StampedBoard, C], raftstate.Commands{"add": C{}}, raftstate.Commands{"activate-1": StampedActivate{}})
}

func addField[C addCommand[StampedBoard]](c *cluster) {
	c.found(released)
	c.rollOut(stamped[C]())
	c.must(call(c, StampedActivate{}))
	c.must(c.add(Add{"ann", 1}))
	if p, _ := read[StampedBoard](c).Players.Get("ann"); p.Played.IsZero() {
		c.failf("the new field is not set")
	}
}
