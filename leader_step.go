package raft

// This file is the leader's step. A write passes four stages:
//
//  1. Append: the queued commands get their indexes, as one batch.
//  2. Replicate: the batch goes to the leader's disk and to the followers at the same time.
//  3. Commit: a majority has reported that it has stored the batch.
//  4. Apply: the FSM gets the entries, and completes their futures.
//
// The step of a proposal does stages 1 and 2, and the step of the deciding report does 3 and 4.
// Events only record what has happened. The stages run at the end of every step, so that one pass
// serves all the writes that are under way.

// stepLeader records one event.
func (n *node) stepLeader(e any) {
	l := n.leadership
	switch e := e.(type) {
	case proposalsEvent, readsEvent: // they wait in their queues
	case timeoutEvent:
		n.handleDeadlines()
		l.handleLeaderDeadlines()
	case heartbeatsEvent:
		l.sendHeartbeats()
	case *membershipCall:
		l.changes.submit(e)
	case *joinCall:
		l.joins.begin(e, n.configs.latest())
	case askedEvent:
		l.handleAsked(e)
	case unlistedProbedEvent:
		e.voter.endProbe(&n.stepInputs, e.hasAnswered)
	case joinEndedEvent:
		l.handleJoinEnded(e)
	case transferCall:
		l.startTransfer(e)
	case timeoutNowAnsweredEvent:
		l.transfer.handleAnswer(e)
	case *restoreCall:
		l.beginRestore(e)
	case *versionCall:
		l.versionCalls.submit(e)
	default:
		n.handle(e) // also the reports of the disk and of the followers
	}
}

// flushLeader moves the writes on. The older ones commit first, because that makes room for the
// next batch, whose requests then carry the new commit index. node.flush applies them last, once it
// has published that index for their callers.
func (l *leadership) flushLeader() {
	// Commit. A membership change begins before, so that the whole step uses one configuration.
	l.takeChanges()
	l.advanceCommit()
	if l.isOver() {
		return // the leader has committed its own removal
	}

	// Append. Nothing from here on may end the leadership.
	l.advanceAgreements()
	l.pace.Network = l.majorityTrip()
	l.takeCalls()
	l.takeProposals()
	l.advanceInterruptions()

	// Replicate. The disk write starts first, so that it overlaps with the sending.
	l.confirmReads()
	l.writer.flush(l.now, l.historyGuard.confirmedCommit())
	for _, p := range l.members.peers {
		l.flushPeer(p)
	}
	l.members.dropRemoved(l.closePeer)
}

// advanceAgreements does the rare work on what the members must agree on: the cluster ID, the
// required version, and their states. The requests of this step carry the results.
func (l *leadership) advanceAgreements() {
	l.agreeOnClusterID()
	l.versionCalls.advance(l)
	l.comparisons.advance(l)
}

// advanceInterruptions does the rare work that holds writes up. It depends on where the log ends,
// so it follows the append.
func (l *leadership) advanceInterruptions() {
	l.advanceSuspensions()
	l.advanceAutoTransfer()
	l.advanceTransfer()
	l.advanceRestore()
}
