package recipes

import (
	"github.com/hashicorp/raft/raftstate"
)

var ErrTooMany = raftstate.NewRejection("too-many", "a game has at most 100 points")

type CheckedAdd Add

func (c CheckedAdd) Apply(s *Board, tx *raftstate.Tx) (uint64, error) {
	if tx.Version >= 1 && c.Points > 100 {
		return 0, ErrTooMany
	}
	return Add(c).Apply(s, tx)
}

// naiveCheckedAdd also rejects the entries that are already in the log.
type naiveCheckedAdd Add

func (c naiveCheckedAdd) Apply(s *Board, tx *raftstate.Tx) (uint64, error) {
	if c.Points > 100 {
		return 0, ErrTooMany
	}
	return Add(c).Apply(s, tx)
}

func addValidation[C addCommand[Board]](c *cluster) {
	c.found(released)
	c.must(c.add(Add{"ann", 1000}))
	c.rollOut(build(handleAdd[Board, C], raftstate.Commands{"add": C{}}, raftstate.Commands{"activate-1": Activate{}}))
	c.must(c.add(Add{"ann", 1000}))
	c.must(call(c, Activate{}))
	c.expect(c.add(Add{"ann", 1000}), ErrTooMany)
}
