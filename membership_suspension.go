package raft

import (
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/protocol/health"
	"github.com/hashicorp/raft/internal/protocol/progress"
)

// This file keeps a voter with a new disk from counting before that is safe (R30).
//
// A voter that has lost entries which it acknowledged to this leader may also have forgotten a
// vote, for a later leader or for a candidate that has yet to win. With its answers a deposed
// leader could commit. So the leader suspends that voter, and sends it nothing, until it has one of
// two proofs that no such vote matters:
//
//   - All other voters answer a new heartbeat. A candidate stores its term before it asks for
//     votes, so none of them had stood in a later term.
//   - A majority of the other voters stores a new entry, and so refuses every earlier candidate.
//
// Any new entry will do for the second proof. The leader appends one only if a voter does not
// answer and nobody writes, because no FSM sees a no-op, while services wait for their FSM to reach
// the commit index.
//
// If neither proof can come, the leader accepts the risk, because to halt the cluster would be
// worse. If too few of the others store entries in time, the heartbeats of their majority suffice:
// they rule out a later leader, though not a candidate. If too few have answered lately, the voter
// is not suspended at all.

// suspension records when a leader has stopped counting a voter that has lost its log. The
// voter counts again once the other voters have answered a later heartbeat, or stored a later
// entry. The zero value is that of a voter that counts.
type suspension struct {
	firstRound      uint64    // the first round of heartbeats after the loss was noticed
	leaderLastIndex uint64    // the leader's last index at that time
	since           time.Time // when the loss was noticed
}

// isSuspended reports whether the peer is a voter that has lost its log, and that the leader
// neither counts nor sends anything to for now.
func (p *peer) isSuspended() bool { return p.suspension.firstRound > 0 }

// noteLostEntries records that a peer has lost entries if last < had, and reports whether the loss
// is news. A voter is also suspended: the leader neither counts it nor sends it anything for now.
// last is the last log index in the peer's rejection of a request, or in its answer to a heartbeat.
// had is the index that the peer had acknowledged before that request was sent.
func (l *leadership) noteLostEntries(p *peer, had, last uint64) (lost bool) {
	// A leader that is configured for a legacy protocol version, below 3, tracks no such loss.
	if last >= had || p.hasLostLog || l.protocol < 3 {
		return false
	}
	// The peer must catch up anew before it can be promoted to a voter.
	p.hasLostLog, p.catchUp = true, progress.CatchUp{}
	if p.server.Suffrage == Voter {
		l.telemetry.voterLostLog(p, had, last)
		l.suspend(p)
	}
	return true
}

// minExpectedLastIndex returns the lowest last index with which a peer can answer a heartbeat if it
// still has the entries up to match. A lower answer shows that the peer has lost entries. The
// result is 0 until the peer has answered some heartbeat with an index, because a transport may
// omit the index there, even if it carries the one in acknowledgements.
func (p *peer) minExpectedLastIndex(match uint64) uint64 {
	if p.reportedLastIndex == 0 {
		return 0
	}
	return match
}

// noteMatch raises highestAcknowledged to the peer's current match index. A peer that had lost
// entries counts as recovered once it reaches that index again.
func (p *peer) noteMatch() {
	if p.progress.Match >= p.highestAcknowledged {
		p.highestAcknowledged, p.hasLostLog = p.progress.Match, false
	}
}

// suspend stops counting a voter that has lost its log, and starts the round of heartbeats that can
// end the suspension. It does nothing unless a majority of the other voters has answered lately,
// since the cluster would halt. A failed request to one of them is no reason to skip the
// suspension: the voter that does not answer may be the next leader.
func (l *leadership) suspend(p *peer) {
	hasAnsweredLately := func(o *peer) bool {
		return o.hasAnswered && !o.isSuspended() && l.now.Sub(o.lastContact) < l.conf().HeartbeatTimeout
	}
	if l.isMajority(l.votersWithout(p.server.ID), hasAnsweredLately) {
		// The next round of heartbeats is the first after the loss.
		p.suspension = suspension{firstRound: l.reads.round + 1, leaderLastIndex: l.log.last.index, since: l.now}
		l.sendHeartbeats()
	}
}

// advanceSuspensions lets each voter that has lost its log count again once that is safe.
// That is so once the others have shown that this leader is still the current one; if only a new
// entry on their disks can show that, advanceSuspensions appends a no-op. If a majority of the
// other voters never answers, the leader lacks a quorum and steps down.
func (l *leadership) advanceSuspensions() {
	for _, p := range l.peers {
		if !p.isSuspended() {
			continue
		}
		// The suspended voter is sent nothing, so its silence must not depose the leader.
		l.extendContactOfSuspended(p)
		switch {
		case l.mayEndSuspension(p):
			p.suspension = suspension{}
		case l.suspensionNeedsEntry(p):
			l.appendLocal([]*logFuture{newLogFuture(Log{Type: LogNoop})})
		}
	}
}

// extendContactOfSuspended advances the time of the last contact with p to that of a majority of
// the other voters. p is a voter that has lost its log, and for now is sent nothing that it could
// answer. Without this, the quorum check could depose the leader, whose successor would not
// know of the loss. The time of contact confirms no read, and commits nothing.
func (l *leadership) extendContactOfSuspended(p *peer) {
	others := l.votersWithout(p.server.ID)
	if len(others) == 0 {
		return
	}
	if at := l.lastContactWith(others); at.After(p.lastContact) {
		p.lastContact = earlierDeadline(at, l.now)
	}
}

// mayEndSuspension reports whether the suspension of a voter that has lost its log may end. It may
// if the peer is no longer a voter, if all other voters have answered a new heartbeat, or if a
// majority of them has stored a new entry. If too few of them can store entries in time, the
// heartbeats of a majority suffice.
func (l *leadership) mayEndSuspension(p *peer) bool {
	others := l.votersWithout(p.server.ID)
	if len(others) == len(l.voters) || len(l.votersYetToConfirm(p)) == 0 || quorumValue(others, l.matchOf) > p.suspension.leaderLastIndex {
		return true
	}
	confirms := func(o *peer) bool { return o.answeredRound >= p.suspension.firstRound && !l.isAnswerOverdue(o) }
	mayStore := func(o *peer) bool {
		return !o.isSuspended() && !l.isAnswerOverdue(o) && !o.takesNoEntries() && l.now.Sub(p.suspension.since) < health.Late
	}
	return l.isMajority(others, confirms) && !l.isMajority(others, mayStore)
}

// votersYetToConfirm returns the voters other than p that have answered no heartbeat sent since the
// leader stopped counting p for the loss of its log.
func (l *leadership) votersYetToConfirm(p *peer) []*peer {
	return l.votersWhere(func(o *peer) bool { return o != p && o.answeredRound < p.suspension.firstRound })
}

// suspensionNeedsEntry reports whether the leader must append an entry to end the suspension of a
// voter that has lost its log. That is so if a majority of the other voters has answered a
// new heartbeat, but one of them is missing, and no entry has been appended since the suspension
// began. A voter whose answer is half a LeaderLeaseTimeout late counts as missing.
func (l *leadership) suspensionNeedsEntry(p *peer) bool {
	s := p.suspension
	// A leader appends nothing during a leadership transfer, or just before a Restore replaces the
	// log.
	if l.log.last.index > s.leaderLastIndex || l.transfer != nil || l.isRestoreReady() {
		return false
	}
	isMissing := func(o *peer) bool {
		return o.isSuspended() || l.isAnswerOverdue(o) || l.now.Sub(s.since)-o.roundTrip >= l.conf().LeaderLeaseTimeout/2
	}
	return slices.ContainsFunc(l.votersYetToConfirm(p), isMissing) &&
		l.isMajority(l.votersWithout(p.server.ID), func(o *peer) bool { return o.answeredRound >= s.firstRound })
}
