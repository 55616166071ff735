package raft

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft/internal/protocol/health"
)

// This file keeps a diverged server from answering from its FSM (R41). A call is checked before it
// begins, so that a refused command has no effect, and again before it answers.
//
// The server still votes and takes part in comparisons. As a leader it serves forwarded calls,
// whose answers come from the sender's FSM. A verdict that marks a server clears a majority, so a
// faulty Digest cannot make all servers refuse.

const divergedAdvice = "ask another server, and repair this one as docs/guides/divergence.md says"

var (
	errRefusedAsDiverged = withoutEffect(fmt.Errorf("%w: %s", ErrDiverged, divergedAdvice))
	errResponseWithheld  = fmt.Errorf("the command is committed, but its response is withheld, because %w: %s", ErrDiverged, divergedAdvice)
)

// verdictPatience is how long a call waits for the verdict on a new state.
const verdictPatience = time.Minute

// distrustsState reports whether this server must give no answer from its FSM. It is false for nil.
func (s *shared) distrustsState() bool { return s != nil && s.isDiverged() && !s.isOnlyMember() }

// isOnlyMember reports whether there is no other state to differ from, as after a recovery. Such a
// server counts as diverged until its first commit.
func (s *shared) isOnlyMember() bool {
	servers := s.status().latest.config.Servers
	return len(servers) == 1 && servers[0].ID == s.localID
}

// refusesAsLeader reports whether a call that needs the leader must fail with ErrDiverged. On a
// follower it fails with ErrNotLeader, by which services decide to forward.
func (s *shared) refusesAsLeader() bool {
	if !s.distrustsState() || s.status().state != Leader {
		return false
	}
	s.askForComparison()
	return true
}

// checkState returns an error if this server must give no answer from its FSM. If a start or a
// restore may have repaired the state, it first waits for the new verdict: a service that exits
// when its first read fails would never get that.
func (s *shared) checkState(ctx context.Context) error {
	if !s.distrustsState() {
		return nil
	}
	s.askForComparison()
	if verdict := s.comparisons.awaitedVerdict.Load(); verdict != nil && s.compareInterval(s.config.Load()) > 0 {
		s.awaitVerdict(ctx, *verdict)
	}
	// A caller may repeat its calls until it learns of a removal or a shutdown.
	switch {
	case !s.distrustsState():
		return nil
	case s.status().removed:
		return fmt.Errorf("%w; also, %w", errNotMemberHere, ErrDiverged)
	case s.isStopping():
		return withoutEffect(fmt.Errorf("%w; also, %w", ErrRaftShutdown, ErrDiverged))
	default:
		return errRefusedAsDiverged
	}
}

// awaitVerdict blocks until verdict is closed, or verdictPatience has passed. The time of a replay
// does not count, because no comparison can include the server before its end.
func (s *shared) awaitVerdict(ctx context.Context, verdict <-chan struct{}) {
	for left := verdictPatience; left > 0 && !s.status().removed; {
		select {
		case <-time.After(time.Second):
		case <-verdict:
			return
		case <-ctx.Done():
			return
		case <-s.stopping:
			return
		}
		if !s.status().conditions.flags().Has(health.Replaying) {
			left -= time.Second
		}
	}
}

// askForComparison gives a refusing server another chance, at most once in an interval. Its
// refusals may keep the cluster idle, and an idle cluster compares only on request.
func (s *shared) askForComparison() {
	interval, endedAt := s.compareInterval(s.config.Load()), s.comparisons.endedAt.Load()
	if interval > 0 && endedAt != nil && time.Since(*endedAt) >= interval {
		s.fsm.digests.AskAgain()
	}
}

// answer returns what the future of an applied entry tells its caller. Comparisons, restores and
// membership changes are the ways to a repair, so they succeed on a diverged server.
func (f *fsmRunner) answer(to *logFuture, e appliedEntry) (any, error) {
	if f.distrustsState != nil && f.distrustsState() {
		switch to.log.Type {
		case LogCommand:
			return nil, errResponseWithheld
		case LogBarrier:
			return nil, errRefusedAsDiverged
		}
	}
	return e.response, e.err
}

// trustedState reads a snapshot for a backup, and fails once the server distrusts its state.
type trustedState struct {
	io.ReadCloser
	server *shared
}

func (t trustedState) Read(p []byte) (int, error) {
	if t.server.distrustsState() {
		return 0, errRefusedAsDiverged
	}
	return t.ReadCloser.Read(p)
}
