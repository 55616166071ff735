package raftadmin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/hostcall"
	"github.com/hashicorp/raft/internal/phrase"
)

// readyTimeout returns the limit of a readiness check. By default it is just under a second, after
// which most readiness probes give up. It grows in proportion to a raised HeartbeatTimeout.
//
// A healthy but distant follower can miss the limit when it opens another connection to the leader,
// and after a change of leader. At round trips near 350 ms, other reads can also delay the check
// too long.
func readyTimeout(r *raft.Raft) time.Duration {
	usual := raft.DefaultConfig().HeartbeatTimeout
	if r.Status().Group != "" {
		usual = hostcall.DefaultSilence
	}
	factor := max(1, float64(r.ReloadableConfig().HeartbeatTimeout)/float64(usual))
	return time.Duration(factor * float64(900*time.Millisecond))
}

// ready answers a readiness probe: with 200 if the server can serve clients, and else with 503 and
// the reason.
func (h *Handler) ready(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), readyTimeout(h.Raft))
	defer cancel()
	if err := checkReady(ctx, h.Raft); err != nil {
		serveError(w, phrase.RedactError(err), http.StatusServiceUnavailable)
		return
	}
	serveLine(w, "ready")
}

// checkReady returns nil if the server has applied every entry that was committed before the call.
// Comparing the applied index with the leader's commit index would not be enough, because a new
// leader's commit index may lag until that leader has committed an entry of its own term.
func checkReady(ctx context.Context, r *raft.Raft) error {
	own := r.Status()
	if err := checkCanServe(&own, shownByRead|health.Staging); err != nil {
		return err
	}
	index, err := r.ReadIndex(ctx)
	if err == nil { // a server learns that it is Staging only while it catches up
		own = r.Status()
		return checkCanServe(&own, shownByRead)
	}
	// The leader or the transport does not support forwarding.
	if errors.Is(err, raft.ErrNotLeader) {
		if index = r.Status().LeaderCommitIndex; index == 0 {
			return fmt.Errorf("this server has not yet received a committed entry from its leader, %s", own.Leader.ID)
		}
		err = r.WaitApplied(ctx, index)
	}
	if err == nil {
		return nil
	}
	own = r.Status()
	if index = max(index, own.CommitIndex); own.AppliedIndex < index {
		return fmt.Errorf("this server has applied entry %d, but its leader has committed entry %d", own.AppliedIndex, index)
	}
	return fmt.Errorf("no leader has confirmed that this server is up to date: %w", err)
}

// shownByRead are the conditions whose effect on clients the read of checkReady measures directly.
const shownByRead = health.OfFSM | health.DiskHangs | health.CannotForward | health.NoMajority

// checkCanServe returns an error if a server's conditions, other than the ignored ones, keep it
// from serving clients. That includes a server that is not a voter yet: an orchestrator would count
// on its vote, and might stop another server.
func checkCanServe(own *raft.Status, ignored health.Conditions) error {
	d := diagnoseOwnStatus(own)
	switch c := (d.conditions() &^ ignored).Against(health.Serve).Worst(); {
	case c == 0:
		return nil
	case c == health.Down, c == health.Removed:
		return fmt.Errorf("this server is %s", own.Role)
	case own.StoreError != "":
		return errors.New(own.StoreError)
	case c == health.Diverged:
		return errors.New("this server's state differs from that of a majority of the voters")
	case c == health.TooOld:
		return fmt.Errorf("this server has version %d, and the cluster requires %d", own.Version, own.RequiredVersion)
	case c == health.NoLeader && certificateOf(own).Refused:
		return fmt.Errorf("this server has no leader: %s", own.Certificate.Error)
	case c == health.Staging:
		return errors.New("this server is up to date, but is not a voter yet")
	case c.Has(health.OfFSM | health.DiskHangs | health.DiskFails | health.NoState): // these descriptions have a subject
		return fmt.Errorf("this server is not ready: %s", d[c])
	default:
		return fmt.Errorf("this server %s", d[c])
	}
}
