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

var toilingMachine = New[bank]("bank", Commands{"add": add{}, "fail": fail{}, "cancel": cancel{}, "plan": plan{}, "note": note{}, "divide": divide{}, "toil": toil{}})

// Under overload, no call that may renew or cancel a timer is held back. Without timers, calls are.
func TestGateHoldsBackNoRenewal(t *testing.T) {
	lease := plan{Name: "lease", Delay: time.Hour, Add: add{1}}
	for name, tt := range map[string]struct {
		before func(c *cluster[bank], leader int)
		call   func(ctx context.Context, r *Replica[bank]) error
		isHeld bool
	}{
		"no timers": {call: calling(add{1}), isHeld: true},
		"only keys": {isHeld: true, call: calling(add{1}), before: func(c *cluster[bank], leader int) {
			_, err := CallOnce(c.context(), c.at(leader), "k", time.Second, add{1})
			must(c.t, err)
		}},
		"the first timer":   {call: calling(lease)},
		"a cancellation":    {call: calling(cancel{"lease"})},
		"a local rejection": {call: calling(fail{"no such lease"})},
		"another server's timer": {call: calling(add{1}), before: func(c *cluster[bank], leader int) {
			mustCall(c, leader, lease)
		}},
		"a timer from a snapshot": {call: calling(add{1}), before: func(c *cluster[bank], leader int) {
			mustCall(c, leader+1, lease)
			must(c.t, c.at(leader+1).Node.Snapshot().Error())
			c.restart((leader + 1) % 3)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, toilingMachine, 3, func(t *testing.T, c *cluster[bank]) {
				leader := c.leader(0)
				if tt.before != nil {
					tt.before(c, leader)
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

// The calls that wait at the gate pass when the service turns out to use timers.
func TestFirstTimerReleasesHeldCalls(t *testing.T) {
	runCluster(t, toilingMachine, 1, func(t *testing.T, c *cluster[bank]) {
		overload(c.at(0))
		ctx, stop := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer stop()
		time.AfterFunc(100*time.Millisecond, func() { _ = calling(cancel{"lease"})(ctx, c.at(0)) })
		matches(t, calling(add{1})(ctx, c.at(0)), []error{context.DeadlineExceeded}, raft.ErrNoEffect)
	})
}

func calling[R any](command Command[bank, R]) func(context.Context, *Replica[bank]) error {
	return func(ctx context.Context, r *Replica[bank]) error {
		_, err := Call(ctx, r, command)
		return err
	}
}

// overload leaves the FSMs three seconds of commands whose callers have missed their deadlines.
func overload(r *Replica[bank]) {
	ctx, stop := context.WithTimeout(context.Background(), time.Second)
	defer stop()
	var all sync.WaitGroup
	for range 400 {
		all.Go(func() { _, _ = Call(ctx, r, toil{}) })
	}
	all.Wait()
}
