package recipes

import (
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftstate"
)

var ErrZero = raftstate.NewRejection("zero", "a score cannot be divided by zero")

// Divide is released, and panics if By is 0.
type Divide struct {
	Name string
	By   uint32
}

func (c Divide) Apply(s *Board, _ *raftstate.Tx) (struct{}, error) {
	p, _ := s.Players.Get(c.Name)
	s.Players.Set(c.Name, Player{p.Score / c.By})
	return struct{}{}, nil
}

type FixedDivide Divide

func (c FixedDivide) Apply(s *Board, tx *raftstate.Tx) (struct{}, error) {
	if tx.Version >= 1 && c.By == 0 {
		return struct{}{}, ErrZero
	}
	return Divide(c).Apply(s, tx) // Below version 1 the panic stays, so the dry run still fails.
}

// naiveDivide passes its trial on a new server, and so reaches the old ones.
type naiveDivide Divide

func (c naiveDivide) Apply(s *Board, tx *raftstate.Tx) (struct{}, error) {
	if c.By == 0 {
		return struct{}{}, ErrZero
	}
	return Divide(c).Apply(s, tx)
}

func fixPanic[C raftstate.Command[Board, struct{}]](c *cluster) {
	var byZero C
	next := build(handleAdd[Board, Add], raftstate.Commands{"add": Add{}, "divide": byZero}, raftstate.Commands{"activate-1": Activate{}})
	c.found(build(handleAdd[Board, Add], raftstate.Commands{"add": Add{}, "divide": Divide{}}))
	c.expect(call(c, Divide{}), raft.ErrNoEffect)
	for i := range c.servers.Replicas {
		c.restart(i, next)
		c.expect(call[Board, struct{}](c, byZero), raft.ErrNoEffect)
		c.compare()
	}
	c.must(call(c, Activate{}))
	c.expect(call[Board, struct{}](c, byZero), ErrZero)
}
