package raftstate

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// toil is a command that takes 10 ms.
type toil struct{}

func (toil) Apply(*bank, *Tx) (struct{}, error) {
	time.Sleep(10 * time.Millisecond)
	return struct{}{}, nil
}

// renew replaces a timer, if the state shows that it exists.
type renew struct{}

func (renew) Apply(s *bank, tx *Tx) (struct{}, error) {
	if s.N == 0 {
		return struct{}{}, errors.New("no such lease")
	}
	tx.After("lease", time.Hour, add{1})
	return struct{}{}, nil
}

// Under overload, no call that may renew or cancel a timer is held back. Other calls are.
func TestGateHoldsBackNoRenewal(t *testing.T) {
	lease := plan{Name: "lease", Delay: time.Hour, Add: add{1}}
	for name, tt := range map[string]struct {
		before []func(context.Context, *Replica[bank]) error
		call   func(context.Context, *Replica[bank]) error
		isHeld bool
	}{
		"a command beside a timer": {before: list(calling(lease)), call: calling(add{1}), isHeld: true},
		"after a rejection":        {before: list(calling(renew{})), call: calling(renew{})},
		"a timer":                  {before: list(calling(lease)), call: calling(lease)},
		"a cancellation":           {before: list(calling(cancel{"x"})), call: calling(cancel{"lease"})},
		"the first renewal, which the dry run rejects": {call: calling(renew{})},
		"a later one": {before: list(calling(add{1}), calling(renew{}), calling(add{-1})), call: calling(renew{})},
	} {
		t.Run(name, func(t *testing.T) {
			m := New[bank]("bank", Commands{"add": add{}, "cancel": cancel{}, "plan": plan{}, "renew": renew{}, "toil": toil{}})
			runCluster(t, m, 3, func(t *testing.T, c *cluster[bank]) {
				leader := c.leader(0)
				for _, call := range tt.before {
					_ = call(c.context(), c.at(leader)) // One is rejected.
				}
				mustCall(c, leader+1, add{})
				overload(c.at(leader + 1))
				ctx, stop := context.WithTimeout(t.Context(), 500*time.Millisecond)
				defer stop()
				err := tt.call(ctx, c.at(leader+1))
				matches(t, err, []error{context.DeadlineExceeded})
				same(t, errors.Is(err, raft.ErrNoEffect), tt.isHeld)
			})
		})
	}
}

func list[T any](items ...T) []T { return items }

func calling[R any](command Command[bank, R]) func(context.Context, *Replica[bank]) error {
	return func(ctx context.Context, r *Replica[bank]) error {
		_, err := Call(ctx, r, command)
		return err
	}
}

// overload leaves the FSMs seconds of commands whose callers have missed their deadlines.
func overload(r *Replica[bank]) {
	_, _ = Call(context.Background(), r, toil{})
	ctx, stop := context.WithTimeout(context.Background(), time.Second)
	defer stop()
	var all sync.WaitGroup
	for range 400 {
		all.Go(func() { _, _ = Call(ctx, r, toil{}) })
	}
	all.Wait()
}
