package raftstate

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// Local returns a private copy of the state that this server has. It never blocks, and also works
// without a majority, after a halt or a shutdown, and on a server whose state has diverged.
//
// The state may be stale, and after a start it may be empty until a leader is known. It is never
// that of a restore which is not committed: Local then returns the state from before the restore.
func (r *Replica[S]) Local() S {
	v := r.fsm.published.Load()
	// The last restore may have been committed by now. Check, with a cancelled context so as not to
	// wait.
	if v.lastRestore.previousStateIfUncommitted() != nil {
		cancelled, cancel := context.WithCancel(context.Background())
		cancel()
		r.awaitRestoreCommit(cancelled, v.lastRestore)
	}
	return deepCopy(r.fsm.machine.stateCodec, *v.committedState())
}

// A restoreStatus tracks whether the snapshot of one call of FSM.Restore is committed. The snapshot
// may be a backup that no majority has yet, and Local must not show it until then.
type restoreStatus[S any] struct {
	// previousState is the last committed state. It becomes nil once the snapshot is known to be
	// committed.
	previousState atomic.Pointer[S]
}

// previousStateIfUncommitted returns the state from before the restore while the restored snapshot
// is not known to be committed. Afterwards, and for a nil receiver, it returns nil.
func (r *restoreStatus[S]) previousStateIfUncommitted() *S {
	if r == nil {
		return nil
	}
	return r.previousState.Load()
}

// markCommitted records that the restored snapshot is committed, and frees the state from before
// the restore. The receiver may be nil.
func (r *restoreStatus[S]) markCommitted() {
	if r.previousStateIfUncommitted() != nil {
		r.previousState.Store(nil)
	}
}

// committedState returns the state in v, unless that comes from a restored snapshot which is not
// yet known to be committed. It then returns the state from before the restore.
func (v *view[S]) committedState() *S {
	return cmp.Or(v.lastRestore.previousStateIfUncommitted(), &v.State)
}

// awaitRestoreCommit waits until the snapshot that FSM.Restore has loaded is committed, or ctx is
// done. If it is committed, and no other restore has followed, Local returns the restored state
// from then on, in place of the state from before the restore.
func (r *Replica[S]) awaitRestoreCommit(ctx context.Context, restore *restoreStatus[S]) {
	// WaitApplied blocks, whatever the index, while the FSM may hold an uncommitted state.
	const anyIndex = 1
	err := r.Node.WaitApplied(ctx, anyIndex)
	if (err == nil || errors.Is(err, raft.ErrDiverged)) && r.fsm.published.Load().lastRestore == restore {
		restore.markCommitted()
	}
}

// watchRestoreCommits starts a goroutine after each FSM.Restore, including one that has happened
// already, to wait until the snapshot is committed. Until then the state from before the restore
// stays in memory for Replica.Local, and the goroutine frees it as soon as possible.
func (r *Replica[S]) watchRestoreCommits() {
	watchLastRestore := func() {
		if restore := r.fsm.published.Load().lastRestore; restore.previousStateIfUncommitted() != nil {
			go r.awaitRestoreCommit(context.Background(), restore)
		}
	}
	r.fsm.afterRestore.Store(&watchLastRestore)
	watchLastRestore()
}
