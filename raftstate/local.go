package raftstate

import (
	"cmp"
	"context"
	"sync/atomic"
)

// Local returns a private copy of the state that this server has. It never blocks, and also works
// without a majority, after a halt and after a shutdown.
//
// The state may be stale, and after a start it may be empty until a leader is known. It is never
// that of a restore which is not committed: Local then returns the state from before the restore.
func (r *Replica[S]) Local() S {
	v := r.fsm.current.Load()
	// A fallback, the state from before the last restore, exists until that restore is known to be
	// committed. Check again, with a cancelled context so as not to wait.
	if v.restoration.fallback() != nil {
		ended, cancel := context.WithCancel(context.Background())
		cancel()
		r.confirm(ended, v.restoration)
	}
	return copyOf(r.fsm.machine.state, *v.committed())
}

// A restoration tracks whether the snapshot of one call of FSM.Restore is committed. The snapshot
// may be a backup that no majority has yet, and Local must not show it until then.
type restoration[S any] struct {
	// before is the last committed state; nil once the snapshot is known to be committed.
	before atomic.Pointer[S]
}

// fallback returns the state from before the restore while the restored snapshot is not known to be
// committed. Afterwards, and for a nil receiver, it returns nil.
func (r *restoration[S]) fallback() *S {
	if r == nil {
		return nil
	}
	return r.before.Load()
}

// commit records that the restored snapshot is committed, and frees the state from before the
// restore. The receiver may be nil.
func (r *restoration[S]) commit() {
	if r.fallback() != nil {
		r.before.Store(nil)
	}
}

// committed returns the state in v, unless that comes from a restored snapshot which is not yet
// known to be committed. It then returns the state from before the restore.
func (v *view[S]) committed() *S { return cmp.Or(v.restoration.fallback(), &v.State) }

// confirm waits until the snapshot that FSM.Restore has loaded is committed, or ctx is done. If it
// is committed, and no other restore has followed, Local returns the restored state from then on,
// in place of the state from before the restore.
func (r *Replica[S]) confirm(ctx context.Context, restored *restoration[S]) {
	// WaitApplied blocks, whatever the index, while the FSM may hold an uncommitted state.
	if r.Node.WaitApplied(ctx, 1) == nil && r.fsm.current.Load().restoration == restored {
		restored.commit()
	}
}

// confirmRestores starts a goroutine after each FSM.Restore, including one that has happened
// already, to wait until the snapshot is committed. The state from before the restore, which Local
// shows meanwhile, is thus freed as soon as possible.
func (r *Replica[S]) confirmRestores() {
	confirmLast := func() {
		if restored := r.fsm.current.Load().restoration; restored.fallback() != nil {
			go r.confirm(context.Background(), restored)
		}
	}
	r.fsm.afterRestore.Store(&confirmLast)
	confirmLast()
}
