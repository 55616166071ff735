package raft

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft/internal/vfs"
)

// This file is the main loop's side of the state machine: it gives the FSM runner the tasks that
// fsmWork chooses, and handles their results.

// checkFSM does the timed work for the FSM: it logs a call that hangs, and retries what has failed.
func (n *node) checkFSM() {
	w := &n.fsmWork
	if hasMoved, hung := w.checkHang(n.appliedIndex()); hasMoved {
		n.telemetry.fsmGoesOn()
	} else if hung > 0 {
		n.telemetry.fsmHangs(w.hangCheck.applied, hung)
	}
	if outdated := w.retryIfDue(&n.log); outdated != nil {
		n.goBack(fsmDoneEvent{restore: outdated, err: errSuperseded})
	}
	w.resumeApplying()
}

// applyRange is the task of applying the entries lo to hi, inclusive. If entries is empty, the
// runner reads them from the log store.
type applyRange struct {
	lo, hi   uint64
	entries  []*Log
	maxBytes int // limits the size of the entries that the runner reads at a time

	// given is true if nothing else uses the entries, so they can be passed to the FSM without
	// copying.
	given bool

	futures []*logFuture // the futures of callers that wait for these entries, in log order
}

// takeSnapshot is the task of calling FSM.Snapshot.
type takeSnapshot struct{}

// askDurable is the task of calling DurableFSM.LastDurable.
type askDurable struct{}

// fsmDoneEvent reports that the FSM has finished applying entries or restoring a snapshot, and the
// result.
type fsmDoneEvent struct {
	restore *restoreJob // the restore that has finished; nil after another task
	err     error
	undone  bool // the restore failed, but the FSM has its previous state
}

// fsmSnapshotEvent carries the result of FSM.Snapshot to the main loop.
type fsmSnapshotEvent struct {
	state FSMSnapshot
	id    entryID // the last entry that state includes
	err   error
}

// flushFSM hands an idle FSM runner its next task.
func (n *node) flushFSM() {
	w := &n.fsmWork
	if !w.isBusy() && w.lostEntries != nil {
		n.seekLostEntries()
	}
	n.fsm.waiters.Hide(n.hidesState()) // must happen before a restore begins
	// After a fatal error, start no task: it would skip the entries that failed to apply.
	if w.isBusy() || n.state == Shutdown {
		return
	}
	limit := n.commitment.applicable()
	switch task := w.next(limit, n.pausesApplying()); task {
	case applyTask:
		t := w.nextRange(&n.log, limit, n.group.applyBytes(), n.leadership == nil && !n.writer.storeEditsEntries)
		t.futures = n.committedCalls.takeThrough(t.hi)
		w.begin(task, n.appliedIndex())
		n.fsm.give(t)
	case durableTask:
		w.begin(task, n.appliedIndex())
		n.fsm.give(askDurable{})
	case restoreTask:
		w.begin(task, n.appliedIndex())
		n.fsm.give(w.restore)
	case snapshotTask:
		if !n.prepareSnapshot() {
			n.flushFSM()
			return
		}
		w.begin(task, n.appliedIndex())
		n.fsm.give(takeSnapshot{})
	}
}

// handleFSMDone updates the node after the FSM has finished applying entries or restoring a
// snapshot.
func (n *node) handleFSMDone(e fsmDoneEvent) {
	w, task := &n.fsmWork, n.fsmWork.task
	w.finish()
	n.telemetry.fsmGoesOn()
	if task == durableTask {
		return
	}
	if e.restore == nil {
		if n.fsm.durable == nil { // a DurableFSM replays nothing at a start
			n.snapshotSchedule.noteApplied(n.fsm.took)
		}
		n.handleApplied(e.err)
		return
	}
	if isPending, isStalled := w.reopen(e.restore, e.err); isPending {
		if isStalled {
			n.telemetry.restoreFailed(e.restore.id, e.err)
			e.restore.done(e.err)
		}
		return
	}
	if n.isRestoringUserSnapshot && e.restore.again && w.restore == e.restore && errors.As(e.err, new(withheldError)) {
		w.putOffRestore() // the rollback waits until the system lets it read the previous state
		n.telemetry.restoreFailed(e.restore.id, e.err)
		n.stepDownForRollback(e.err)
		return
	}
	if e.err != nil {
		n.base.recordRefused(e.restore.snapshot)
	}
	w.finishRestore(e)
	if e.err == nil {
		n.snapshotSchedule.noteRestored(e.restore.size)
	}
	e.restore.done(e.err)
	if e.err == nil {
		if w.lostEntries != nil {
			n.endLoss()
		}
		n.telemetry.fsmRestored()
		n.compactLog()
		return
	}
	n.telemetry.restoreFailed(e.restore.id, e.err)
	// If a user's Restore has broken the FSM, rollBack stops the node.
	if w.restore == nil && n.state != Shutdown && !(n.isRestoringUserSnapshot && w.isStateUnknown()) {
		n.goBack(e)
	}
}

// goBack starts returning the FSM to the state that it had before a failed restore, so that entries
// can be applied again. While the state is unknown, the node also asks the leader for a snapshot.
func (n *node) goBack(e fsmDoneEvent) {
	w := &n.fsmWork
	if e.restore.id == n.log.snapshotEnd && w.noteBaseRefused() {
		n.logger.Error("the FSM has refused a snapshot, and then the state that it had; that is tried again", "error", e.err,
			"hint", "the FSM could restore neither the new snapshot nor the previous one; the node keeps retrying")
	}
	switch {
	case e.undone || n.historyGuard.keepsUnknownState():
		w.keepState(n.appliedIndex())
		n.historyGuard.abandonStateIfDue()
	case n.log.snapshotEnd.index == 0 && n.fsm.durable != nil:
		n.stopWith(fmt.Errorf("the FSM has refused a snapshot and lost its state; restart this server to rebuild the state from the log: %w", e.err))
	case n.log.snapshotEnd.index == 0:
		w.setStranded(n.logger)
	default:
		w.goBackTo(n.baseRestoreJob(), e.restore, func(r *restoreJob) bool { return n.wantsSnapshot(r.id) && n.log.mayGiveWayTo(r.id, r.sentIn) })
	}
}

// baseRestoreJob returns a job that restores the FSM from the snapshot that the log continues.
func (n *node) baseRestoreJob() *restoreJob {
	return &restoreJob{snapshot: n.base.id, id: n.log.snapshotEnd, config: n.configs.at(n.log.snapshotEnd.index), done: func(error) {}, again: true}
}

// leavesLeadToReaders reports whether this node must not lead, because the system has long refused to
// read its log. It could neither apply entries nor send them.
func (n *node) leavesLeadToReaders() bool {
	return n.fsmWork.isLogWithheld(n.appliedIndex()) && len(n.otherVoters()) > 0
}

// handleApplied updates the node after the FSM has applied a range of entries, or failed to. A
// missing entry stops the node, unless a pending restore replaces it. A failed read is retried
// until applyTimeout has passed, or without end if the system has refused it.
func (n *node) handleApplied(err error) {
	w := &n.fsmWork
	switch _, isHalt := err.(*haltError); {
	case isHalt: // checked first, since a halt may wrap any of the errors below
		n.stopWith(err)
	case err == nil:
		w.logIsReadable()
		n.telemetry.readable()
		if n.shutdownAtIndex > 0 && n.appliedIndex() >= n.shutdownAtIndex {
			n.failure = ErrRemoved
			n.become(Shutdown, n.hardState.term, fmt.Sprintf("%s was removed from the cluster", n.localID))
		}
	case err == ErrRaftShutdown:
	case isNotFound(err) && w.restore != nil:
	case isUnreadable(err) && w.retryRead(n.appliedIndex(), vfs.IsUnreadable(err)):
		n.telemetry.unreadable(err)
		if n.state == Leader && n.leavesLeadToReaders() { // a transfer needs entries that it can't read
			n.become(Follower, n.hardState.term, fmt.Sprintf("%s could not read its log", n.localID))
		}
	default:
		n.stopWith(err)
	}
}

// isUnreadable reports whether err is a failed read from the log store that may succeed when
// retried.
func isUnreadable(err error) bool {
	var failure *StoreError
	return errors.As(err, &failure) && !isNotFound(err) && !vfs.IsBroken(err)
}
