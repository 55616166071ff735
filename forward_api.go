package raft

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/protocol/undecided"
)

// This file is the caller's side of Propose and ReadIndex, which work on every server. The main
// loop executes such a call if this node leads, and otherwise forwards it to the leader
// (forward.go).

// Propose applies command to the state machines of the cluster, and returns the local FSM's
// response and the index of the command's entry. It works on every server. To see the command in a
// read on another server, call [Raft.WaitApplied] there with that index.
//
// Propose blocks until the local FSM has applied the command or ctx is done. While no leader is
// reachable, or leadership is being transferred, it waits for the next leader. If a new leader
// overwrites the entry, Propose retries. The command is applied at most once.
//
// An error that matches [ErrNoEffect] means that the command has not been applied and never will
// be:
//
//   - the error of ctx, if no leader had received the command by then;
//   - [ErrNotLeader] if the command cannot be forwarded, because the leader runs hashicorp/raft or
//     either server's transport lacks [WithForwarding];
//   - [ErrRemoved] if this server knows that it has been removed from the cluster;
//   - [ErrDiskFull] if there is no disk space for the command;
//   - [ErrEntryTooLarge], or [ErrRaftShutdown] before the command was sent.
//
// After any other error the outcome is unknown, and a retry must be idempotent. These are: the
// error of ctx while the command was in flight, [ErrLeadershipLost] if the leader died before it
// reported the command's index, [ErrAbortedByRestore], [ErrRaftShutdown], and an error saying that
// a snapshot has replaced that part of the log. If only the FSM's response is missing, the error
// says so.
//
// Use [Raft.Apply] instead to have many commands in flight from one goroutine, or if the command
// must fail unless this server leads throughout.
//
// command is copied, so the caller may reuse it.
func (r *Raft) Propose(ctx context.Context, command []byte) (response any, index uint64, err error) {
	r.countCall(callOfApply)
	defer func() { countOutcome(r.ownTotals(), err) }() // once, however many attempts it takes
	if len(command) > MaxEntrySize {
		return nil, 0, withoutEffect(ErrEntryTooLarge)
	}
	queue := r.toForward
	if r.status().state == Leader {
		queue = r.proposals
	}
	var refusal error // why the previous attempt was rejected
	for {
		if ctx.Err() != nil {
			return nil, 0, withoutEffect(r.explainTimeout(ctx.Err(), refusal))
		}
		f := newLogFuture(Log{Type: LogCommand, Data: cloneBytes(command)})
		f.claim.Store(claimable)
		before := refusal
		stop := context.AfterFunc(ctx, func() { f.giveUp(ctx.Err(), r.explainTimeout(ctx.Err(), before)) })
		queue.putUntil(ctx.Done(), f)
		err := f.Error()
		stop()
		if f.claim.Load() == givenUp {
			queue.remove(f)
		}
		switch {
		case err == nil:
			return f.response, f.log.Index, nil
		case err == errCantForward, err == errNotMemberHere, err == ErrDiskFull, ctx.Err() != nil && errors.Is(err, ctx.Err()):
			return nil, 0, err
		case hadNoEffect(err):
			refusal = err
			queue = r.toForward // this queue waits for the next leader, which may be this server
		case err == ErrRaftShutdown && f.claim.CompareAndSwap(claimable, givenUp):
			return nil, 0, withoutEffect(err)
		default:
			return nil, 0, err
		}
	}
}

// hadNoEffect reports whether err guarantees that a proposed command will never be applied, so that
// a retry is safe.
func hadNoEffect(err error) bool {
	return err == ErrNotLeader || err == ErrLeadershipTransferInProgress || errors.Is(err, ErrNoEffect)
}

// explainTimeout adds to a context's error the reason why the call made no progress: the last
// rejection, if any, or the lack of a leader.
func (r *Raft) explainTimeout(err, refusal error) error {
	leader, awaited := r.status().leader, r.awaited.Load()
	switch {
	case refusal != nil:
		return fmt.Errorf("%w; the last attempt failed with: %v", err, refusal)
	case awaited != nil && r.status().last.index == 0:
		return fmt.Errorf("%w: no leader is known: this server has no log yet, and waits for %s", err, *awaited)
	case leader.ID == "":
		return fmt.Errorf("%w: no leader is known: %s", err, leader.Reason)
	default:
		return err
	}
}

// These constants say who owns a command passed to Propose: the caller or the main loop. Until the
// main loop takes the command in order to append or forward it, the caller can withdraw the command
// and be sure that it has no effect.
const (
	claimable = 1 + iota
	taken
	givenUp
)

// take claims a command for the main loop. It returns false if the caller has withdrawn the
// command.
func (f *logFuture) take() bool {
	return f.claim.Load() == 0 || f.claim.CompareAndSwap(claimable, taken)
}

// isFromPropose reports whether the future belongs to a Propose call, which keeps waiting after a
// loss of leadership.
func (f *logFuture) isFromPropose() bool { return f.claim.Load() != 0 }

// giveUp fails a Propose call whose context is done. If the command can still be withdrawn, the
// call's error wraps the argument `untaken` and matches ErrNoEffect. Otherwise the call's error
// wraps err and says that the outcome is unknown.
func (f *logFuture) giveUp(err, untaken error) {
	if f.claim.CompareAndSwap(claimable, givenUp) {
		f.respond(withoutEffect(untaken))
		return
	}
	f.respond(fmt.Errorf("%w while the command was in flight: the outcome is unknown", err))
}

// ReadIndex makes a subsequent read of the local FSM linearizable, on any server. It waits until
// the leader has confirmed its leadership with a majority of the voters, and the local FSM has
// caught up. The FSM then has every entry that any server had applied, or that any call had
// acknowledged, before this call began. A read on a follower need not wait for commands that the
// leader is still writing to its own disk. ReadIndex returns an index that covers what it has waited
// for. To make a read on another server linearizable too, first call [Raft.WaitApplied] there with
// that index.
//
// ReadIndex keeps waiting while there is no leader, until ctx is done. Its other errors are
// [ErrRaftShutdown], [ErrRemoved], and one that matches [ErrNotLeader] if the call cannot be
// forwarded to the leader, see [Raft.Propose]. With Config.LeaseReads, a leader with a valid lease
// needs no confirmation, and returns at once unless its FSM is behind. (§6.4 and §6.4.1 of the
// dissertation.) On the leader, a cancellation of ctx may be noticed 10 ms late.
func (r *Raft) ReadIndex(ctx context.Context) (uint64, error) {
	if index, ok := r.leasedIndex(time.Now); ok {
		return index, r.WaitApplied(ctx, index)
	}
	if r.status().state == Leader {
		if end, isTimed := ctx.Deadline(); ctx.Err() == nil && (!isTimed || time.Until(end) > loneReadPatience) {
			if alone := r.readers.lone.begin(nil); alone.confirm() {
				return alone.index, nil
			}
		}
		c := &readIndexCall{result: make(chan readIndexResult, 1)}
		r.readers.put(c)
		select {
		case res := <-c.result:
			if !isDeposed(res.err) {
				return res.index, res.err
			}
		case <-ctx.Done():
			c.left.Store(true)
			return 0, r.explainTimeout(ctx.Err(), nil)
		}
	}
	for {
		round := r.toAsk.join()
		select {
		case <-round.over:
		case <-ctx.Done():
			return 0, r.explainTimeout(ctx.Err(), nil)
		}
		if round.err == nil {
			return round.index, r.versions.explainWait(r.localID, r.WaitApplied(ctx, round.index))
		}
		if !isDeposed(round.err) {
			return 0, round.err
		}
	}
}

// isDeposed reports whether a read failed only because this server is not the leader, or has
// stopped leading.
func isDeposed(err error) bool { return err == ErrNotLeader || err == ErrLeadershipLost }

// readIndexCall is a pending ReadIndex call on the leader.
type readIndexCall struct {
	result chan readIndexResult // capacity 1, so that sending the result never blocks
	left   atomic.Bool          // the caller's context is done, so the read can be dropped
}

type readIndexResult struct {
	index uint64
	err   error
}

func (c *readIndexCall) done(index uint64, err error) { c.result <- readIndexResult{index, err} }

func (*readIndexCall) asker() ServerID { return "" }

// readRound is one read index request to the leader, shared by all ReadIndex calls made before it
// was sent (R23).
type readRound struct {
	over  chan struct{} // closed when index and err are set
	index uint64
	err   error
}

// done delivers a read index, or an error, to all ReadIndex calls that share this request. It
// implements the reader interface, so that this server can serve the request itself if it becomes
// the leader.
func (r *readRound) done(index uint64, err error) {
	r.index, r.err = index, err
	close(r.over)
}

func (*readRound) asker() ServerID { return "" }

// askQueue collects ReadIndex calls until the main loop can forward them to the leader as one
// request.
type askQueue struct {
	wake func() // wakes the main loop when a new round is waiting

	mu     sync.Mutex
	next   *readRound // the round that new calls join; nil if no call is waiting
	closed error      // not nil once the node has shut down
}

// join returns the read index request that will be sent to the leader next, and creates it if
// necessary. All waiting reads share that request.
func (q *askQueue) join() *readRound {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.next != nil {
		return q.next
	}
	r := &readRound{over: make(chan struct{})}
	if q.closed != nil {
		r.done(0, q.closed)
		return r
	}
	q.next = r
	q.wake()
	return r
}

// take removes and returns the read index request that waits to be sent to the leader, or nil if
// there is none.
func (q *askQueue) take() *readRound {
	q.mu.Lock()
	defer q.mu.Unlock()
	r := q.next
	q.next = nil
	return r
}

// waiting reports whether any read is waiting to be forwarded to the leader.
func (q *askQueue) waiting() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.next != nil
}

// close fails the reads that wait to be forwarded to the leader, and all later ones, with err.
func (q *askQueue) close(err error) {
	q.mu.Lock()
	q.closed = err
	q.mu.Unlock()
	if r := q.take(); r != nil {
		r.done(0, err)
	}
}

// awaitedEntries holds the Propose calls whose entries have a known index and term but will be
// committed by another server. Each call learns its outcome from the entries that the local FSM
// applies (R22).
type awaitedEntries struct{ undecided.Tracker }

// appliedEntry is the FSM's result for one entry.
type appliedEntry struct {
	id       entryID
	response any
	err      error
}

// awaitedCommand adapts the future of a Propose call to the undecided.Command interface.
type awaitedCommand struct{ *logFuture }

var errOverwritten = withoutEffect(undecided.ErrOverwritten)

func (c awaitedCommand) Position() (index, term uint64) { return c.log.Index, c.log.Term }

func (c awaitedCommand) IsComplete() bool { return c.set.Load() }

func (c awaitedCommand) Complete(response any, err error) {
	if err == undecided.ErrOverwritten {
		err = errOverwritten
	}
	c.applied(response, err)
}

// await registers a command's future, to be completed when the FSM has applied the entry at its
// index.
func (w *awaitedEntries) await(f *logFuture) { w.Await(awaitedCommand{f}) }

// applied passes the FSM's result for an entry to the Propose calls that wait for it.
func (w *awaitedEntries) applied(e appliedEntry) {
	w.Applied(undecided.Result{Index: e.id.index, Term: e.id.term, Response: e.response, Err: e.err})
}

// leave handles the future of a pending entry after this node has lost leadership. A Propose call
// keeps waiting for the local FSM; any other call fails with ErrLeadershipLost.
func (w *awaitedEntries) leave(f *logFuture) {
	if f.isFromPropose() {
		w.await(f)
	} else {
		f.respond(ErrLeadershipLost)
	}
}
