package raftstate

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
)

// Read returns a private copy of the state. The read is linearizable: the state has the effect of
// every call that had returned, on any server, before Read was called. The cost does not depend on
// the size of the state's Maps.
//
// Read waits while there is no leader, until ctx is done. Its errors are those of
// [raft.Raft.ReadIndex].
func (r *Replica[S]) Read(ctx context.Context) (state S, err error) {
	index, err := r.Node.ReadIndex(ctx)
	if err != nil {
		return state, err
	}
	return r.awaitCommittedState(ctx, index)
}

// Wait is like [Replica.Read], but blocks until done returns true for a state, and returns that
// state. It calls done on the caller's goroutine, with the current state and then after changes.
//
// To follow the rows of a Map, use [Replica.Watch], which is quicker for many callers.
//
// Wait may skip states, so wait for a condition that lasts, such as a revision other than a known
// one. The restore of a backup takes the state's revisions back, so a wait for a higher one can
// miss writes. A counter then also repeats its values, so take revisions from [Tx].Index.
//
// Each concurrent call of Wait delays the wakeups of all by 20 µs, up to a second. A server that is
// cut off from the leader sees no changes, so give ctx a deadline. When ctx ends, Wait returns its
// error and no state. A long poll can then call Read with a new context, to tell an unchanged state
// from a lost leader. Wait also ends when the server stops, or learns that it is removed or has
// diverged.
func (r *Replica[S]) Wait(ctx context.Context, done func(S) bool) (none S, err error) {
	notifier := &r.fsm.notifier
	notifier.numWaiters.Add(1)
	defer notifier.numWaiters.Add(-1)
	refused := private.NodeOf(r.Node.Raft).NextRefusal()
	index, err := r.Node.ReadIndex(ctx)
	for err == nil {
		changed := notifier.nextChange()
		if state, err := r.awaitCommittedState(ctx, index); err != nil || done(state) {
			return state, err
		}
		err = r.awaitChange(ctx, changed, &refused)
	}
	return none, err
}

// awaitChange waits until changed is closed, or the node may have begun to refuse reads. It renews
// *refused, the channel for the latter.
func (r *Replica[S]) awaitChange(ctx context.Context, changed <-chan struct{}, refused *<-chan struct{}) (err error) {
	select {
	case <-changed:
	case <-*refused:
		*refused = private.NodeOf(r.Node.Raft).NextRefusal()
		_, err = r.Node.ReadIndex(ctx)
	case <-ctx.Done():
		err = ctx.Err()
	case <-r.Node.Done():
		err = raft.ErrRaftShutdown
	}
	return err
}

// awaitCommittedState waits until the entry at index is applied, and returns a copy of the state.
func (r *Replica[S]) awaitCommittedState(ctx context.Context, index uint64) (none S, err error) {
	v, _, err := r.awaitCommittedView(ctx, index)
	if err != nil {
		return none, err
	}
	return deepCopy(r.fsm.machine.stateCodec, v.State), nil
}

// awaitCommittedView waits until the entry at index is applied, and returns the view and a log index
// that it reflects. It never returns a restored backup that is not committed yet.
func (r *Replica[S]) awaitCommittedView(ctx context.Context, index uint64) (_ *view[S], reached uint64, _ error) {
	for {
		restore := r.fsm.published.Load().lastRestore
		if err := r.Node.WaitApplied(ctx, index); err != nil {
			return nil, 0, err
		}
		applied := r.Node.AppliedIndex() // A backup has the index of its own last command.
		// WaitApplied blocks while a restore is uncommitted, but one can begin just after it has
		// returned. Start over in that case.
		if v := r.fsm.published.Load(); v.lastRestore == restore {
			return v, max(v.Index, applied), nil
		}
	}
}

// Wakeups are delayed in proportion to the number of waiters. That bounds the share of the CPU that
// waiters take from writes.
const (
	delayPerWaiter = 20 * time.Microsecond
	maxWakeupDelay = time.Second
)

// A changeNotifier wakes the callers of Wait, on a goroutine other than that of Apply.
type changeNotifier struct {
	// numWaiters is the number of running calls of Wait. The delay of a wakeup grows with it.
	numWaiters atomic.Int64

	mu                sync.Mutex
	changed           chan struct{} // A wakeup closes the channel, and nextChange makes a new one.
	isWakeupScheduled bool
}

// nextChange returns a channel that is closed soon after the next change of the state. A wakeup
// that is still pending for an earlier change closes it too.
func (n *changeNotifier) nextChange() <-chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.changed == nil {
		n.changed = make(chan struct{})
	}
	return n.changed
}

// notify schedules a wakeup for a change that has been published. The delay grows with the number
// of callers of Wait, which bounds the CPU time that they take from writes.
func (n *changeNotifier) notify() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.changed != nil && !n.isWakeupScheduled {
		n.isWakeupScheduled = true
		time.AfterFunc(min(time.Duration(n.numWaiters.Load())*delayPerWaiter, maxWakeupDelay), n.wake)
	}
}

// wake wakes all callers of Wait that wait for a change.
func (n *changeNotifier) wake() {
	n.mu.Lock()
	changed := n.changed
	n.changed, n.isWakeupScheduled = nil, false
	n.mu.Unlock()
	close(changed)
}
