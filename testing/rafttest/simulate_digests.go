package rafttest

import (
	"context"
	"encoding/json"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// This file checks the results when the servers of a simulation compare the digests of their states.

// The values of Violation.Property for the comparisons of a raft.ComparableFSM.
const (
	restoredWhileSumming = "Restore called while a digest is computed"
)

// simDigests adds the method of raft.ComparableFSM to a simFSM.
type simDigests struct {
	fsm  *simFSM
	user raft.ComparableFSM
}

// Digest calls the user's FSM. The returned sum function has the same injected delay as the
// server's snapshots.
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

// checkVerdict inspects a request that tells a member the result of a comparison of state digests, and fails the
// simulation if the states differ. Any goroutine may call it.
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
