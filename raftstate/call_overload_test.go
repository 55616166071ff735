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

// refusedRenewal replaces a timer, and is then rejected.
type refusedRenewal struct{}

func (refusedRenewal) Apply(_ *bank, tx *Tx) (struct{}, error) {
	tx.After("pending", time.Hour, add{1})
	return struct{}{}, errors.New("no such lease")
}

// keepAlive sets or renews a lease.
type keepAlive struct{ For time.Duration }

func (c keepAlive) Apply(_ *bank, tx *Tx) (struct{}, error) {
	tx.Lease("pending", c.For, add{1})
	return struct{}{}, nil
}

// Under overload, a call is held back unless it stops a timer that has run for half of its time.
func TestGateHoldsARenewalUntilHalfTime(t *testing.T) {
	timer, lease := calling(plan{Name: "pending", Delay: time.Hour, Add: add{1}}), calling(keepAlive{time.Hour})
	const early, late = 29 * time.Minute, 31 * time.Minute
	for name, tt := range map[string]struct {
		first, call func(context.Context, *Replica[bank]) error
		after       time.Duration
		isHeld      bool
	}{
		"a command beside a timer":   {timer, calling(add{1}), late, true},
		"a new timer":                {timer, calling(plan{Name: "new", Delay: time.Second, Add: add{1}}), late, true},
		"a timer that has fired":     {timer, timer, 2 * time.Hour, true},
		"a rejected renewal":         {timer, calling(refusedRenewal{}), late, true},
		"an early replacement":       {timer, timer, early, true},
		"a late replacement":         {timer, timer, late, false},
		"a late cancellation":        {timer, calling(cancel{"pending"}), late, false},
		"an early renewal":           {lease, lease, early, true},
		"a late renewal":             {lease, lease, late, false},
		"half time while it is held": {lease, lease, 30*time.Minute - 1300*time.Millisecond, false},
	} {
		t.Run(name, func(t *testing.T) {
			m := New[bank]("bank", Commands{"add": add{}, "cancel": cancel{}, "plan": plan{}, "refused": refusedRenewal{}, "keep": keepAlive{}, "toil": toil{}})
			runCluster(t, m, 1, func(t *testing.T, c *cluster[bank]) {
				must(t, tt.first(c.context(), c.at(0)))
				time.Sleep(tt.after)
				overload(c.at(0))
				ctx, stop := context.WithTimeout(t.Context(), 500*time.Millisecond)
				defer stop()
				err := tt.call(ctx, c.at(0))
				matches(t, err, []error{context.DeadlineExceeded})
				same(t, errors.Is(err, raft.ErrNoEffect), tt.isHeld)
			})
		})
	}
}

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
