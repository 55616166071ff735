package rafttest

import (
	"context"
	"encoding/json"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// This file checks the results of the state digest comparisons that the servers make during a
// simulation.

// The values of Violation.Property for the comparisons of a raft.ComparableFSM.
const (
	restoredWhileSumming = "Restore called while a digest is computed"
)

// simDigests adds Digest to a simFSM, so that the wrapper implements raft.ComparableFSM.
type simDigests struct {
	fsm  *simFSM
	user raft.ComparableFSM
}

// Digest calls Digest on the user's FSM. If a fault slows down the server's snapshots, the returned
// function that computes the digest is delayed by the same time.
func (d simDigests) Digest() (string, func(context.Context) ([]byte, error)) {
	f := d.fsm
	f.checkNotHalted("Digest")
	defer f.panicked("Digest")
	scheme, sum := d.user.Digest()
	if sum == nil {
		return scheme, nil
	}
	f.summing.Add(1)
	return scheme, func(ctx context.Context) ([]byte, error) {
		defer f.summing.Add(-1)
		if delay := f.troubles().persist; delay > 0 {
			select {
			case <-time.After(delay):
			case <-ctx.Done():
			}
		}
		defer f.panicked("the sum of Digest")
		return sum(ctx)
	}
}

// checkVerdict fails the simulation if req reports that the servers' states differ. req is the
// request that tells a member the result of a comparison of state digests. Any goroutine may call
// checkVerdict.
func (s *simulation) checkVerdict(req *raft.ForwardRequest) {
	var c raft.Comparison
	s.check(json.Unmarshal(req.Commands[0], &c))
	if _, isKnown := s.verdicts.LoadOrStore(c.Index, true); isKnown {
		return
	}
	switch {
	case len(c.Equal) > 1:
		s.fail(violation(sim.DifferentDigests, "at entry %d the servers fall into the sets %v: their states differ, or Digest gives equal states different sums\n%s",
			c.Index, c.Equal, usualCauses))
	case len(c.Equal) == 1 && len(c.Equal[0]) > 1:
		s.counts.add(&s.counts.n.Comparisons)
	}
}
