package recipes

import (
	"context"
	"errors"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftstate"
)

// Award replaces Add, and takes several players.
type Award struct {
	Names  []string
	Points uint32
}

func (c Award) Apply(s *Board, tx *raftstate.Tx) (uint64, error) {
	for _, name := range c.Names {
		p, _ := s.Players.Get(name)
		s.Players.Set(name, Player{p.Score + c.Points})
	}
	return tx.Index, nil
}

// A callOnce calls raftstate.CallOnce, always with the same key: that of the client's request.
type callOnce func(raftstate.Command[Board, uint64]) (uint64, error)

func awardOrAdd(once callOnce, name string, points uint32) (uint64, error) {
	newer, older := Award{[]string{name}, points}, Add{name, points}
	receipt, err := once(newer)
	if errors.Is(err, raft.ErrOldVersion) || errors.Is(err, raftstate.ErrKeyReused) {
		receipt, err = once(older) // A server is still old, or the first attempt was an Add.
	}
	if errors.Is(err, raftstate.ErrKeyReused) {
		receipt, err = once(newer) // The rollout has just ended, and another attempt was an Award.
	}
	return receipt, err
}

func withKey(ctx context.Context, r *raftstate.Replica[Board], key string) callOnce {
	return func(command raftstate.Command[Board, uint64]) (uint64, error) {
		return raftstate.CallOnce(ctx, r, key, keepKeys, command)
	}
}

func handleAward(ctx context.Context, r *raftstate.Replica[Board], key string, request Add) (uint64, error) {
	return awardOrAdd(withKey(ctx, r, key), request.Name, request.Points)
}

func awarding(handle handler[Board]) binary {
	return build(handle, raftstate.Commands{"add": Add{}}, raftstate.Commands{"award": Award{}})
}

// replaceCommand relies on the clients to repeat requests between old and new servers. It adds the
// rarest case: the rollout ends, and a retry succeeds, just before the first attempt falls back.
func replaceCommand(c *cluster) {
	next := awarding(handleAward)
	c.found(released)
	c.restart(0, next)
	c.restart(1, next)
	var retried uint64
	first, err := awardOrAdd(func(command raftstate.Command[Board, uint64]) (uint64, error) {
		if _, isOlder := command.(Add); isOlder {
			c.restart(2, next)
			var err error
			retried, err = handleAward(c.ctx, replica[Board](c, 2), "overtaken", Add{"ann", 1})
			c.must(err)
		}
		return withKey(c.ctx, replica[Board](c, 0), "overtaken")(command)
	}, "ann", 1)
	c.must(err)
	if score := read[Board](c).score("ann"); first != retried || score != 1 {
		c.failf("one request has the receipts %d and %d, and has added %d points", first, retried, score)
	}
	_, err = handleAward(c.ctx, replica[Board](c, 0), "overtaken", Add{"bob", 1})
	c.expect(err, raftstate.ErrKeyReused)
}

// replaceWithNewKey answers ErrKeyReused with a new key.
func replaceWithNewKey(c *cluster) {
	c.found(released)
	c.rollOut(awarding(func(ctx context.Context, r *raftstate.Replica[Board], key string, request Add) (uint64, error) {
		award := Award{[]string{request.Name}, request.Points}
		receipt, err := withKey(ctx, r, key)(award)
		switch {
		case errors.Is(err, raft.ErrOldVersion):
			return withKey(ctx, r, key)(request)
		case errors.Is(err, raftstate.ErrKeyReused):
			return withKey(ctx, r, key+" again")(award)
		}
		return receipt, err
	}))
}
