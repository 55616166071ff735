package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/raftstate"
)

// sessions searches for the most sessions that the cluster carries, in six trials. It starts with
// o.many, takes four times as many until a trial fails, and then narrows the gap.
func (o options) sessions(c cluster) ([]figure, error) {
	var carried, failed, expired int
	for n, trial := o.many, 0; n > 0 && trial < 6; trial++ {
		lost, err := o.keepAlive(c.(*ours).leader, n)
		if err != nil && !errors.Is(err, errLate) {
			return nil, err
		}
		log.Printf("%d sessions: %d expired, all renewals in time: %t", n, lost, err == nil)
		if expired += lost; err == nil && lost == 0 {
			carried = n
		} else {
			failed = n
		}
		if n *= 4; failed > 0 {
			n = int(math.Sqrt(float64(carried) * float64(failed)))
		}
	}
	return []figure{
		{name: "most sessions that were carried", value: float64(carried)},
		{name: "fewest that were too many, or 0", value: float64(failed)},
		{name: "sessions that expired, in all trials", value: float64(expired)},
	}, nil
}

var errLate = errors.New("a renewal is late")

// keepAlive opens n sessions, renews each three times at intervals of a third of the lease, and
// closes them. The calls are evenly spread. It gives up with errLate if one returns over a tenth of
// the lease after its turn, because the leases would hide a growing backlog for so short a trial.
func (o options) keepAlive(r *raftstate.Replica[state], n int) (expired int, err error) {
	before, start := r.Local().Expired, time.Now()
	trial, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var calls atomic.Int64
	var callers sync.WaitGroup
	for range min(n, 1024) {
		callers.Go(func() {
			for i := int(calls.Add(1) - 1); i < 4*n && trial.Err() == nil; i = int(calls.Add(1) - 1) {
				turn := start.Add(o.lease / 3 * time.Duration(i) / time.Duration(n))
				time.Sleep(time.Until(turn))
				if err := call(r, renew{key(i % n), o.lease}); err != nil {
					fail(err)
				} else if time.Since(turn) > o.lease/10 {
					fail(errLate)
				}
			}
		})
	}
	callers.Wait()
	err = call(r, closeSessions{int64(n)})
	return int(r.Local().Expired - before), cmp.Or(err, context.Cause(trial))
}

type renew struct {
	Session string
	For     time.Duration
}

func (c renew) Apply(_ *state, tx *raftstate.Tx) (struct{}, error) {
	tx.Lease(c.Session, c.For, expire{})
	return struct{}{}, nil
}

type expire struct{}

func (expire) Apply(s *state, _ *raftstate.Tx) (struct{}, error) {
	s.Expired++
	return struct{}{}, nil
}

type closeSessions struct{ Count int64 }

func (c closeSessions) Apply(_ *state, tx *raftstate.Tx) (struct{}, error) {
	for i := range int(c.Count) {
		tx.Cancel(key(i))
	}
	return struct{}{}, nil
}
