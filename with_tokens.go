package raft

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/handoff"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/logbase"
	"github.com/hashicorp/raft/internal/pacing"
	"github.com/hashicorp/raft/internal/progress"
)

// This file raises the indexes after a recovery without an FSM. The lost servers may have used
// later indexes than the survivor has, and services hand indexes out as fencing tokens.
//
// Only a snapshot leads across skipped indexes. So the leader applies its whole log, and stores its
// FSM's snapshot under the index that a restore would choose. From then on all is as after a
// restore, except that this FSM has the state already.
//
//	holding ──► FSM.Snapshot ──► storing ──► the log continues from the snapshot, with a no-op
//	   └─────────────┴──────────────┴──► failed: the leader serves on the old indexes, and tries again
//
// The log itself shows that a raise is owed, because it has the recovery's entry after its base. No
// crash can lose that, and any member that leads sees it. An ordinary snapshot would hide the
// entry, so each snapshot of such a leader is an attempt. The first one precedes its commands and
// jobs.
//
// A start goes on from a raised snapshot if it finds one. So while that is being stored, the node
// takes no part, as under isRestoringUserSnapshot. If the node gives the snapshot up, it records it
// as a dropped stray before its next entry (package logbase).

// indexRaise is the state of a node's attempts to raise its indexes.
type indexRaise struct {
	recoveredAt uint64 // the index of the recovery's entry, if this leader has found one in its log
	isFirst     bool   // no attempt of this leader has ended yet

	// heldSince is when the leader stopped appending, or began to store the snapshot. It is zero
	// between attempts.
	heldSince time.Time
	restores  []*restoreCall // the calls of Restore that wait for the attempt

	storing  entryID       // the last entry of the snapshot that is being stored, or zero
	patience time.Duration // how long that may take, if longer than snapshotWarnAfter

	err     error // why the last attempt has failed
	retryAt time.Time
	backoff pacing.Backoff

	isFutile bool // no snapshot can stand in for the log, so that must stay
}

// raiseCommitPatience is how long an attempt waits for the leader's last entries to commit.
const raiseCommitPatience = 10 * time.Second

var (
	errRaiseUncommitted = errors.New("the last entries do not commit")
	errSnapshotNotKept  = errors.New("the snapshot can't replace the log")
)

// lastRecovery returns the index of the last entry after the log's base that recoverInLog has
// written, or 0. No other configuration begins a term, least of all after such a jump.
func lastRecovery(log *raftLog, configs *configurations) uint64 {
	for _, c := range slices.Backward(configs.list) {
		if c.index <= log.snapshotEnd.index {
			break
		}
		before, _ := log.term(c.index - 1)
		if term, _ := log.term(c.index); term >= before+recoveryTermJump {
			return c.index
		}
	}
	return 0
}

// beginRaise lets a new leader hold its commands and jobs back if it owes a raise.
func (n *node) beginRaise() {
	r := &n.raise
	r.recoveredAt = lastRecovery(&n.log, &n.configs)
	if n.owesRaise() {
		r.isFirst, r.heldSince = true, n.now
	} else if r.recoveredAt > 0 {
		n.logger.Warn("serving on indexes that may have been used before the recovery, because snapshots are off or can't replace the log")
	}
}

// endRaise ends a former leader's attempt, unless its snapshot is being stored.
func (n *node) endRaise() {
	r := &n.raise
	for _, call := range r.restores {
		call.future.respond(ErrNotLeader)
	}
	r.recoveredAt, r.isFirst, r.restores, r.retryAt = 0, false, nil, time.Time{}
	if !r.isStoring() {
		r.heldSince = time.Time{}
	}
}

// owesRaise reports whether this node leads on indexes that lost servers may have used.
func (n *node) owesRaise() bool {
	return n.raise.recoveredAt > n.log.snapshotEnd.index && !n.raise.isFutile && !n.mustKeepLog()
}

// mustKeepLog reports whether the settings or the stores rule a raise out, which deletes the log.
func (n *node) mustKeepLog() bool {
	_, areSnapshotsInMemory := n.snaps.(*InmemSnapshotStore)
	conf := n.conf()
	areOff := conf.SnapshotThreshold >= offSnapshotThreshold || conf.SnapshotInterval >= offSnapshotInterval
	return areSnapshotsInMemory && !n.isLogInMemory() || areOff && n.mayHaveStubSnapshot()
}

// With either of these settings, a service has turned its snapshots off in practice.
const (
	offSnapshotThreshold = 1_000_000
	offSnapshotInterval  = 30 * 24 * time.Hour
)

// mayHaveStubSnapshot reports whether the service has never depended on a snapshot.
func (n *node) mayHaveStubSnapshot() bool {
	return n.historyGuard.persistent.hasNoDataAt(n.log.snapshotEnd)
}

func (s *shared) isLogInMemory() bool {
	_, ok := s.logs.(*InmemStore)
	return ok
}

// lastingState refuses a sink in memory, which shows what a wrapper of the store hides.
type lastingState struct{ FSMSnapshot }

func (s lastingState) Persist(sink SnapshotSink) error {
	if _, ok := sink.(*InmemSnapshotSink); ok {
		return fmt.Errorf("%w: it would be kept in memory only", errSnapshotNotKept)
	}
	return s.FSMSnapshot.Persist(sink)
}

func (r *indexRaise) holds() bool     { return !r.heldSince.IsZero() }
func (r *indexRaise) isStoring() bool { return r.storing != entryID{} }

// isSettled reports whether an entry of this term and the latest configuration are committed.
func (l *leadership) isSettled() bool {
	return l.node.commit >= l.firstIndexOfTerm && l.node.configs.latest().index <= l.node.commit
}

// isHeldForSnapshot reports whether the leader appends nothing, because a snapshot is about to
// replace its log.
func (l *leadership) isHeldForSnapshot() bool { return l.isRestoreReady() || l.node.raise.holds() }

// isReadyToRaise reports whether a snapshot of the FSM would now be the raised one.
func (n *node) isReadyToRaise() bool {
	return n.owesRaise() && n.raise.holds() && n.appliedIndex() == n.log.last.index
}

// putsOffSnapshot reports whether a wanted snapshot must wait for the next attempt. A leader that
// has yet to settle may need an ordinary one for the peer that completes its majority.
func (n *node) putsOffSnapshot() bool {
	return n.owesRaise() && n.leadership.isSettled() && !n.isReadyToRaise()
}

// advanceRaise begins an attempt that is due, and has its snapshot taken once the log is applied.
func (l *leadership) advanceRaise() {
	n := l.node
	r, schedule := &n.raise, &n.snapshotSchedule
	if r.isStoring() {
		return
	}
	if !n.owesRaise() {
		if r.holds() { // an ordinary snapshot has come first
			n.releaseRaise()
		}
		return
	}
	isFree := l.isSettled() && l.restore == nil && !l.transfer.isRunning() && !schedule.isTaking
	if !r.holds() && isFree && schedule.isWanted() {
		r.heldSince = n.now
	}
	switch {
	case !r.holds():
	case n.fsmWork.isStateUnknown():
		n.skipRaise(n.fsmWork.unusableErr)
	case len(l.members.peers) > 0 && n.conditions().Has(health.Diverged|health.StatesDiffer):
		n.skipRaise(ErrDiverged) // the peers would restore this state
	case n.isReadyToRaise() && !schedule.isTaking:
		n.snapshotTaker.take()
	}
}

// skipRaise fails an attempt that has not asked the FSM for a snapshot, and the calls that wait for
// one.
func (n *node) skipRaise(err error) {
	if n.snapshotSchedule.isTaking {
		n.failRaise(err)
		return
	}
	n.snapshotSchedule.take()
	n.handleSnapshotTaken(snapshotTakenEvent{err: err})
}

// raiseSnapshot returns the entry under which the FSM's state at end is to be stored, and until
// when the clock is behind that. Unless this is an attempt's snapshot, the entry is end itself.
func (n *node) raiseSnapshot(end entryID) (id entryID, dueAt time.Time) {
	if !n.isReadyToRaise() || end != n.log.last {
		return end, time.Time{}
	}
	r := &n.raise
	id.index, dueAt = progress.RestoreIndex(end.index, n.now)
	id.term = n.leadership.term
	r.storing, r.heldSince, n.isRestoringUserSnapshot = id, n.now, true
	n.leadership.updateReadLease()
	return id, dueAt
}

// checkRaised completes the result of a worker that has tried to store a raised snapshot. The log
// is about to be deleted, so the store must really have it.
func (s *shared) checkRaised(e *snapshotTakenEvent, dueAt time.Time) {
	listed, err := listWithRetries(s.snaps, s.stopping)
	found := snapshotsEndingAt(listed, e.id)
	e.mayBeStored = len(found) > 0 || err != nil || e.err == nil
	// A store may hide a snapshot while it merges it, and need not list its size.
	if e.err == nil && (len(found) == 0 || found[0].Size == 0) {
		if _, state, openErr := openSnapshot(s.snaps, e.snapshot); openErr == nil {
			_, readErr := io.ReadFull(state, make([]byte, 1))
			e.isEmpty = readErr == io.EOF
			_ = state.Close() // a store may complain of the unread rest
		} else if len(found) == 0 && err == nil {
			e.err = fmt.Errorf("%w, because the store has not kept it: %w", errSnapshotNotKept, openErr)
		}
	}
	if e.err == nil {
		_ = sleepUnlessClosed(time.Until(dueAt), nil, s.stopping) // the snapshot counts after a stop too
	}
}

// handleRaised takes the result of storing a raised snapshot.
func (n *node) handleRaised(e snapshotTakenEvent) {
	r := &n.raise
	isStub := e.isEmpty && n.mayHaveStubSnapshot()
	if s, ok := n.snaps.(snapshotRemover); ok && e.err == nil && (isStub || r.storing != e.id) {
		n.spawnCall(handoff.CallSnapshotWrite, func() { _ = s.remove(e.snapshot) }) // the store logs a failure
	}
	if isStub {
		e.err = fmt.Errorf("%w: it is empty, so the FSM's Persist may be a stub", errSnapshotNotKept)
	}
	switch {
	case r.storing != e.id: // it was given up, and is recorded as dropped
		r.patience = 2 * n.now.Sub(n.snapshotSchedule.startedAt)
		e.err = errSnapshotHangs
		n.handleSnapshotTaken(e)
	case e.err != nil:
		if e.mayBeStored || e.kept != "" {
			n.base.dropRaised(e.id)
		}
		r.isFutile = errors.Is(e.err, errSnapshotNotKept)
		n.stopStoringRaise()
		n.handleSnapshotTaken(e)
	default:
		config := n.configs.latest()
		n.fsmWork.queueRestore(&restoreJob{snapshot: e.snapshot, id: e.id, config: config, size: e.size, isOwnState: true, done: func(err error) {
			if err == nil { // otherwise the node has stopped
				n.finishRaise(e, config)
			}
		}})
	}
}

// dropRaised records that the server goes on without a raised snapshot that the store may list.
func (b *logBase) dropRaised(id entryID) {
	if stray := (logbase.Stray{State: logbase.Dropped, End: id.entry()}); !slices.Contains(b.record.Strays, stray) {
		b.record.Add(stray)
		b.save()
	}
}

// stopStoringRaise lets the node take part again.
func (n *node) stopStoringRaise() { n.raise.storing, n.isRestoringUserSnapshot = entryID{}, false }

// finishRaise continues the log from the raised snapshot, and gives the jobs new tokens.
func (n *node) finishRaise(e snapshotTakenEvent, config configEntry) {
	n.stopStoringRaise()
	n.logger.Info("the indexes continue above those from before the recovery", "from", n.log.last.index, "to", e.id.index)
	if m := n.historyGuard.persistent; n.recoveryGuard.hasNoData() {
		m.noDataSnapshot = e.id // R48
		n.historyGuard.setPersistent(m)
	}
	n.continueLogFromSnapshot(e.id, e.snapshot, config)
	if l := n.leadership; l != nil { // otherwise the next leader's state replaces the snapshot
		l.spreadSnapshot()
	}
	n.raise.err, n.raise.backoff = nil, pacing.Backoff{}
	n.jobPeriods.End()
	n.releaseRaise()
	n.handleSnapshotTaken(e)
}

// failRaise ends an attempt, if there is one, and sets the time of the next. An attempt holds the
// writes up, so the pause is also ten times as long as that.
func (n *node) failRaise(err error) {
	r := &n.raise
	if r.isStoring() || !r.holds() && !n.owesRaise() {
		return
	}
	if r.err == nil {
		n.logger.Warn("serving on indexes that may have been used before the recovery, because its snapshot has failed", "error", err)
	}
	r.err = fmt.Errorf("the indexes have not been raised since the recovery, so fencing tokens may have gone back: %w", err)
	pause := r.backoff.Delay(firstReplacement, maxTakePause)
	if r.holds() {
		pause = max(pause, min(10*n.now.Sub(r.heldSince), snapshotWarnAfter))
	}
	r.backoff.Fail()
	n.releaseRaise()
	r.retryAt = n.now.Add(pause)
}

// releaseRaise lets the commands, jobs and restores go on that have waited for an attempt.
func (n *node) releaseRaise() {
	r := &n.raise
	restores := r.restores
	r.heldSince, r.isFirst, r.restores, r.retryAt = time.Time{}, false, nil, time.Time{}
	n.updateJobs()
	for _, call := range restores {
		call.chooseIndex(n.log.last.index, n.now)
		n.leadership.beginRestore(call)
	}
}

// raiseDeadline returns when the next attempt is due, or the present one is given up.
func (n *node) raiseDeadline() time.Time {
	switch r := &n.raise; {
	case r.isStoring() && n.fsmWork.restore == nil:
		return r.heldSince.Add(max(r.patience, snapshotWarnAfter))
	case !r.holds():
		return r.retryAt
	case n.leadership != nil && n.leadership.isSettled() && n.commit < n.log.last.index:
		return r.heldSince.Add(raiseCommitPatience)
	case n.snapshotSchedule.isTaking && !n.fsmWork.isBusy() && !r.isStoring(): // an earlier snapshot hangs
		return r.heldSince.Add(snapshotWarnAfter)
	default:
		return time.Time{}
	}
}

// checkRaise asks for the next attempt when it is due, and gives up one that hangs.
func (n *node) checkRaise() {
	r := &n.raise
	switch at := n.raiseDeadline(); {
	case at.IsZero() || n.now.Before(at):
	case r.isStoring():
		n.base.dropRaised(r.storing)
		n.stopStoringRaise()
		n.failRaise(errSnapshotHangs)
	case r.holds() && n.commit < n.log.last.index:
		n.skipRaise(errRaiseUncommitted)
	case r.holds():
		n.failRaise(errSnapshotHangs)
	case !n.owesRaise() || n.snapshotSchedule.requestEarly():
		r.retryAt = time.Time{}
	default:
		r.retryAt = n.now.Add(maxTakePause)
	}
}
