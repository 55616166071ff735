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
	if v.restoration.fallback() != nil {
		ended, cancel := context.WithCancel(context.Background())
		cancel()
		r.confirm(ended, v.restoration)
	}
	return copyOf(r.fsm.machine.state, *v.committed())
}

// A restoration is one call of Restore. The snapshot may be a backup that no majority has yet.
type restoration[S any] struct {
	// before is the last committed state; nil once the snapshot is known to be committed.
	before atomic.Pointer[S]
}

// fallback returns the state to show in place of the restored one, or nil if there is no need.
func (r *restoration[S]) fallback() *S {
	if r == nil {
		return nil
	}
	return r.before.Load()
}

func (r *restoration[S]) commit() {
	if r.fallback() != nil {
		r.before.Store(nil)
	}
}

// committed returns the view's state if that is known to be committed, and else an earlier one.
func (v *view[S]) committed() *S { return cmp.Or(v.restoration.fallback(), &v.State) }

// confirm waits until the node shows a committed state, and notes that in the restoration, unless
// another restore has followed.
func (r *Replica[S]) confirm(ctx context.Context, restored *restoration[S]) {
	if r.Node.WaitApplied(ctx, 1) == nil && r.fsm.current.Load().restoration == restored {
		restored.commit()
	}
}

// confirmRestores has each restore confirmed as soon as possible, which frees the earlier state.
func (r *Replica[S]) confirmRestores() {
	confirmLast := func() {
		if restored := r.fsm.current.Load().restoration; restored.fallback() != nil {
			go r.confirm(context.Background(), restored)
		}
	}
	r.fsm.afterRestore.Store(&confirmLast)
	confirmLast()
}
