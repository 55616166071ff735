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
// Any entry will do. The leader appends one only if a voter does not answer and nobody writes,
// because no FSM sees a no-op, while services wait for their FSM to reach the commit index.
//
// If neither proof can come, to halt the cluster would be worse. If too few of the others store
// entries in time, the heartbeats of their majority suffice: they rule out a later leader, though
// not a candidate. If too few have answered lately, the voter is not suspended at all.

// suspension says what ends a voter's suspension. The zero value is that of a voter that counts.
type suspension struct {
	round uint64 // the first round of heartbeats after the loss was noticed
	last  uint64 // the leader's last index at that time
	since time.Time
}

func (p *peer) isSuspended() bool { return p.suspension.round > 0 }

// noteLoss marks a peer as having lost entries if last < had, and reports whether the mark is new.
// last is the last log index in the peer's rejection of a request, or in its answer to a heartbeat.
// had is the index that the peer had acknowledged before that request was sent.
func (l *leadership) noteLoss(p *peer, had, last uint64) (lost bool) {
	if last >= had || p.lostLog || l.protocol < 3 {
		return false
	}
	p.lostLog, p.catchUp = true, progress.CatchUp{}
	if p.server.Suffrage == Voter {
		l.note.voterLostLog(p, had, last)
		l.suspend(p)
	}
	return true
}

// leastReport returns the lowest last index with which a peer can answer a heartbeat if it still
// has the entries up to match. That is 0 until a heartbeat's answer has had an index: a transport
// may omit it there, even if acknowledgements have it.
func (p *peer) leastReport(match uint64) uint64 {
	if p.reportedLast == 0 {
		return 0
	}
	return match
}

// noteMatch raises the highest index that the peer has ever acknowledged to its current match
// index. A peer that had lost entries counts as recovered once it reaches that index again.
func (p *peer) noteMatch() {
	if p.progress.Match >= p.acknowledged {
		p.acknowledged, p.lostLog = p.progress.Match, false
	}
}

// suspend begins a voter's suspension, if a majority of the others has answered lately. A failed
// request is no reason to do without it, since the voter that does not answer may be the next
// leader.
func (l *leadership) suspend(p *peer) {
	hasAnswered := func(o *peer) bool {
		return o.answered && !o.isSuspended() && l.now.Sub(o.contact) < l.conf().HeartbeatTimeout
	}
	if l.isMajority(l.votersWithout(p.server.ID), hasAnswered) {
		p.suspension = suspension{round: l.reads.round + 1, last: l.log.last.index, since: l.now}
		l.sendHeartbeats()
	}
}

// advanceSuspensions ends each suspension that has its proof, or appends the entry for one. If a
// majority of the others never answers, the leader lacks a quorum and steps down.
func (l *leadership) advanceSuspensions() {
	for _, p := range l.peers {
		if !p.isSuspended() {
			continue
		}
		l.vouchFor(p)
		switch {
		case l.mayCountAgain(p):
			p.suspension = suspension{}
		case l.needsEntryFor(p):
			l.appendLocal([]*logFuture{newLogFuture(Log{Type: LogNoop})})
		}
	}
}

// vouchFor keeps a suspended voter, which is sent nothing, in contact for as long as a majority of
// the others is. Otherwise the wait for a proof could depose this leader, whose successor would not
// know of the loss. Contact confirms no read, and commits nothing.
func (l *leadership) vouchFor(p *peer) {
	others := l.votersWithout(p.server.ID)
	if len(others) == 0 {
		return
	}
	if at := l.lastContactWith(others); at.After(p.contact) {
		p.contact = sooner(at, l.now)
	}
}

// mayCountAgain reports whether a voter's suspension has its proof, or can get none.
func (l *leadership) mayCountAgain(p *peer) bool {
	others := l.votersWithout(p.server.ID)
	if len(others) == len(l.voters) || len(l.unheardFor(p)) == 0 || quorumValue(others, l.matchOf) > p.suspension.last {
		return true
	}
	confirms := func(o *peer) bool { return o.answeredRound >= p.suspension.round && !l.isOverdue(o) }
	mayStore := func(o *peer) bool {
		return !o.isSuspended() && !l.isOverdue(o) && !o.takesNoEntries() && l.now.Sub(p.suspension.since) < health.Late
	}
	return l.isMajority(others, confirms) && !l.isMajority(others, mayStore)
}

// unheardFor returns the other voters that have not answered since a voter's suspension began.
func (l *leadership) unheardFor(p *peer) []*peer {
	return l.votersWhere(func(o *peer) bool { return o != p && o.answeredRound < p.suspension.round })
}

// needsEntryFor reports whether only a new entry can end a voter's suspension. A voter whose
// answer is half a lease late counts as missing.
func (l *leadership) needsEntryFor(p *peer) bool {
	s := p.suspension
	if l.log.last.index > s.last || l.transfer != nil || l.restoreIsReady() {
		return false
	}
	isMissing := func(o *peer) bool {
		return o.isSuspended() || l.isOverdue(o) || l.now.Sub(s.since)-o.roundTrip >= l.conf().LeaderLeaseTimeout/2
	}
	return slices.ContainsFunc(l.unheardFor(p), isMissing) &&
		l.isMajority(l.votersWithout(p.server.ID), func(o *peer) bool { return o.answeredRound >= s.round })
}
