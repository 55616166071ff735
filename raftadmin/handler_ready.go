package raftadmin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// readyTimeout limits a readiness check. It is short because most readiness probes give up after one second.
const readyTimeout = 500 * time.Millisecond

func (h *Handler) ready(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), readyTimeout)
	defer cancel()
	if err := checkReady(ctx, h.Raft); err != nil {
		serveError(w, err, http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ready")
}

// checkReady returns nil if the server has applied every entry that was committed before the call. Comparing the applied
// index with the leader's commit index would not be enough, because a new leader's commit index may lag until that leader
// has committed an entry of its own term.
func checkReady(ctx context.Context, r *raft.Raft) error {
	own := r.Status()
	switch {
	case own.Role == raft.RoleStopped, own.Role == raft.RoleRemoved:
		return fmt.Errorf("this server is %s", own.Role)
	case own.StoreError != "":
		return errors.New(own.StoreError)
	case own.Diverged:
		return errors.New("this server's state differs from that of a majority of the voters")
	case isTooOld(&own):
		return fmt.Errorf("this server has version %d, and the cluster requires %d", own.Version, own.RequiredVersion)
	case own.Leader.ID == "" && certificateOf(&own).Refused:
		return fmt.Errorf("this server has no leader: %s", own.Certificate.Error)
	case own.Leader.ID == "":
		return errors.New("this server has no leader")
	}
	index, err := r.ReadIndex(ctx)
	// A server that is not a voter yet must not report ready. An orchestrator would count on its vote, and might stop
	// another server.
	if err == nil && isStaging(r.Status()) {
		return errors.New("this server is up to date, but is not a voter yet")
	}
	if errors.Is(err, raft.ErrNotLeader) { // the leader or the transport does not support forwarding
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

func isStaging(s raft.Status) bool {
	return slices.ContainsFunc(s.Members, func(m raft.Member) bool { return m.ID == s.ID && m.Staging })
}
