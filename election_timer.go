package raft

import "time"

// R34: The vote latency is the time that it takes to persist or obtain a vote. An election lasts
// one to two times d, where d is three times that latency, kept between one and five
// ElectionTimeouts. Once per term, a node that grants a pre-vote likewise waits three times the
// vote latency before it campaigns. No node campaigns while its own term or vote is still being
// written.

// electionTimer decides when a follower considers its leader dead, and when a candidate gives up an
// election.
type electionTimer struct {
	*stepInputs

	heard   time.Time     // the time of the last contact with the leader
	timeout time.Duration // the current randomized timeout for contact from the leader
	at      time.Time     // when a follower next checks for a timeout, or a candidate retries
	pause   time.Duration // the backoff after the last lost election; 0 once there is a leader

	// lostAt is when this node last ceased to lead or to know a leader. wasLeadingAlone is true if
	// it led until then beside a second voter that had never stored its addition.
	lostAt          time.Time
	wasLeadingAlone bool

	// voteDuration is a recent measure of the time to obtain or persist a vote; a new measurement
	// at most halves it.
	voteDuration time.Duration

	// delayedForTerm is the latest term in which this node has delayed its campaign to let another
	// candidate's election finish.
	delayedForTerm uint64

	trustedUntil time.Time // the failure detector does not start again before this time

	// campaignDeferred is true if this node has let others campaign first since the leader was
	// lost.
	campaignDeferred bool

	steppedAsideInTerm uint64 // the last term in which this node stepped down for the others (R45)
}

// noteContact records contact with a leader, or with a candidate that has this node's vote. The
// election timeout runs from then.
func (t *electionTimer) noteContact(at time.Time) { t.heard = at }

// checkAt sets when a follower next checks for a timeout, or a candidate retries.
func (t *electionTimer) checkAt(at time.Time) { t.at = at }

// restart sets the next check to one election timeout after the given time.
func (t *electionTimer) restart(from time.Time) { t.at = from.Add(t.timeout) }

// minElectionTime returns the minimum duration of an election, based on the measured vote latency
// (R34). With slow disks or links, candidates that gave up sooner would disrupt each other forever.
// The result is at most hungWriteTimeout (the time after which a write counts as hung), since a
// node with a slower disk grants no votes.
func (t *electionTimer) minElectionTime() time.Duration {
	return min(3*t.voteDuration, t.conf().hungWriteTimeout())
}

// postponeOwnCampaign puts off this node's own campaign while the others persist their votes for a
// term (R34). It does so once for each term, because a server may repeat a pre-vote for ever
// without starting an election.
func (t *electionTimer) postponeOwnCampaign(term uint64) {
	if until := t.now.Add(t.minElectionTime()); t.at.Before(until) && t.delayedForTerm != term {
		t.at, t.delayedForTerm = until, term
	}
}

// drawTimeout picks a follower's random timeout, from one to two HeartbeatTimeouts.
func (t *electionTimer) drawTimeout() { t.timeout = t.randomDuration(t.conf().HeartbeatTimeout) }

// retryAfter lets a candidate try again after one to two times d.
func (t *electionTimer) retryAfter(d time.Duration) { t.at = t.now.Add(t.randomDuration(d)) }

// changeRole sets the timer for a node that enters a role, or a new term in the same role.
func (t *electionTimer) changeRole(old, role RaftState) {
	t.trustedUntil = time.Time{}
	switch {
	case role == Follower && old != Follower:
		// A follower keeps its timer, or else a hopeless candidate could keep delaying the election
		// of a viable one.
		t.drawTimeout()
		t.restart(t.now)
	case role == Candidate:
		t.retryAfter(t.conf().ElectionTimeout)
	}
}

// changeLeader records that the known leader changes. Either may be zero.
func (t *electionTimer) changeLeader(old, leader serverRef, wasLeadingAlone bool) {
	if old != (serverRef{}) {
		t.lostAt, t.wasLeadingAlone = t.now, wasLeadingAlone
	}
	if leader != (serverRef{}) {
		t.pause = 0
	}
}

// hasLostLeaderWithin reports whether the node has ceased to lead, or to know a leader, so
// recently.
func (t *electionTimer) hasLostLeaderWithin(d time.Duration) bool {
	return !t.lostAt.IsZero() && t.now.Sub(t.lostAt) < d
}

// hearLeader records a request of the current leader.
func (t *electionTimer) hearLeader() { t.heard, t.campaignDeferred = t.now, false }

// overdueAt returns when the election timeout ends. Time in which a host was paused does not count
// (R37), and the timeout does not end during a lease promise (R20).
func (t *electionTimer) overdueAt(paused time.Duration, promisedUntil time.Time) time.Time {
	due := t.heard.Add(t.timeout).Add(paused)
	if promisedUntil.After(due) {
		due = promisedUntil
	}
	return due
}

// deferCampaign lets others campaign first, and reports whether it has. It does so only once for
// each lost leader, because the node may have the only log that can win.
func (t *electionTimer) deferCampaign(wait time.Duration) bool {
	if t.campaignDeferred {
		return false
	}
	t.campaignDeferred, t.at = true, t.now.Add(max(wait, t.conf().HeartbeatTimeout))
	return true
}

// measureVoteWrite and measureVoteAnswer take a sample of the vote latency.
func (t *electionTimer) measureVoteWrite(took time.Duration) {
	t.voteDuration = max(took, t.voteDuration/2)
}
func (t *electionTimer) measureVoteAnswer(took time.Duration) {
	t.voteDuration = max(t.voteDuration, took)
}

// awaitVotes starts the timeout of an election whose requests are sent now.
func (t *electionTimer) awaitVotes() {
	t.retryAfter(max(t.conf().ElectionTimeout, t.minElectionTime()))
}

// loseElection makes a candidate that cannot win retry early, because the vote may have been split.
// The random delay is at least twice the duration of the lost election, including the local fsync,
// so that a winner can make contact first. It doubles with each further election without a leader.
func (t *electionTimer) loseElection(began time.Time) {
	pause := 2 * max(t.pause, t.now.Sub(began)+firstQuestionWait)
	if again := t.now.Add(t.randomDuration(pause)); again.Before(t.at) {
		t.at, t.pause = again, pause
	}
}

// stepAside lets the others' election timeouts end before that of a leader that has stepped down
// for them. That server has the longest log, and would win again (R45).
func (t *electionTimer) stepAside(term uint64) {
	t.steppedAsideInTerm = term
	t.restart(t.now.Add(2 * t.conf().HeartbeatTimeout))
}

// campaignEarly ends the timeout of the former leader of a term, unless it has stepped aside.
func (t *electionTimer) campaignEarly(term uint64) {
	if soon := t.now.Add(firstQuestionWait); t.steppedAsideInTerm != term && soon.Before(t.at) {
		t.heard, t.at = time.Time{}, soon
	}
}

// maySuspect reports whether a failure detector may start.
func (t *electionTimer) maySuspect() bool { return !t.now.Before(t.trustedUntil) }

// trustLeader suppresses the failure detector for a HeartbeatTimeout. Otherwise a transport that
// opens a connection per request would trigger the detector constantly.
func (t *electionTimer) trustLeader() { t.trustedUntil = t.now.Add(t.conf().HeartbeatTimeout) }
