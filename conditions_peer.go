package raft

import (
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/failurelog"
	"github.com/hashicorp/raft/internal/health"
)

// This file finds the conditions of a leader's peers, and counts the voters that have an ability.
//
// A peer may answer heartbeats and yet take no entries. The evidence for that is always a failed
// request, and never a lack of progress: a slow line, a slow disk or a long restore keeps a healthy
// peer's match index still for minutes.

// peerHealth is the leader's evidence of a peer's conditions.
type peerHealth struct {
	reported   Capabilities // the flags of the peer's last heartbeat response
	reportedAt time.Time    // when that heartbeat was sent
	observed   health.Conditions
	lag        health.Lag

	refusedSince time.Time // when the first request failed since the peer last took entries; zero if none has
	doubtedUntil time.Time // until then, only an acknowledgement shows that the peer takes entries

	sent    int64     // how many bytes of the running snapshot transfer were sent at the last heartbeat
	movedAt time.Time // when that number last grew
}

// conditions returns the conditions that do not depend on the time since the last contact.
func (p *peer) conditions() health.Conditions {
	return p.observed | conditionsIn(p.reported) | health.If(p.lostLog, health.LostLog) | health.If(p.needsSnapshot, health.NoState)
}

// holdsUpFirstCommit reports whether this server has seen no commit for health.Late, even before it
// was elected, and the peer lacks the first entry of its term. The time spans terms, because peer.lag
// starts again with each leadership, and so never expires while leaders change quickly.
func (l *leadership) holdsUpFirstCommit(p *peer) bool {
	return l.commit < l.termStart && p.progress.Match < l.termStart && l.self.commitLag.IsLate()
}

// conditionsOf returns the conditions that a peer is in, as far as this leader knows. A peer that
// has not answered a new leader yet counts as up until a request fails or the lease runs out.
func (l *leadership) conditionsOf(p *peer) health.Conditions {
	hasMissed := p.silent && (!p.answered || p.contact.Before(p.missedAt)) || !p.answered && p.failures > 0
	return p.conditions() | health.If(hasMissed || l.isOverdue(p), health.Down)
}

// isOverdue reports whether a peer's last answer arrived more than a LeaderLeaseTimeout ago.
func (l *leadership) isOverdue(p *peer) bool {
	trip := p.roundTrip
	if !p.answered {
		trip = l.election.voteTook
	}
	return l.now.Sub(p.contact)-trip >= l.conf().LeaderLeaseTimeout
}

// can reports whether a peer has all of the given abilities.
func (l *leadership) can(p *peer, a health.Abilities) bool { return l.conditionsOf(p).Allow(a) }

// isInDoubt reports whether it is too early to tell if a peer takes entries: the peer has not
// answered yet, has just come back, or its latest requests have failed. A decision that cannot be
// undone waits.
func (l *leadership) isInDoubt(p *peer) bool {
	hasFailed := !p.refusedSince.IsZero() || l.now.Before(p.doubtedUntil)
	return !p.answered || p.silent || hasFailed && p.sending == nil && !p.restores
}

// lastingAfter is how long a peer must fail to take entries before it counts as down.
func (c *Config) lastingAfter() time.Duration { return max(failurelog.Lasting, c.hungAfter()) }

// isMajority reports whether this leader and the peers that count are a majority of the given voters.
func (l *leadership) isMajority(voters []ServerID, counts func(*peer) bool) bool {
	found := 0
	for _, id := range voters {
		if p := l.peer(id); id == l.localID || p != nil && counts(p) {
			found++
		}
	}
	return found >= quorumSize(len(voters))
}

// votersWithout returns the voters other than the given server.
func (l *leadership) votersWithout(id ServerID) []ServerID {
	return slices.DeleteFunc(slices.Clone(l.voters), func(voter ServerID) bool { return voter == id })
}

// lacksMajority reports whether this leader cannot commit because voters that answer take no entries.
func (l *leadership) lacksMajority() bool {
	takesNone := func(p *peer) bool { return !p.observed.Allow(health.Acknowledge) }
	return slices.ContainsFunc(l.peers, takesNone) && !l.isMajority(l.voters, func(p *peer) bool { return !takesNone(p) && !l.isOverdue(p) })
}

// refusedBy records that a request with entries or a snapshot has failed.
func (l *leadership) refusedBy(p *peer) {
	if p.refusedSince.IsZero() {
		p.refusedSince, p.doubtedUntil = l.now, l.now.Add(l.conf().lastingAfter())
	}
}

// welcomeBack records that a silent peer answers again. Its failures while it was away say nothing
// about what it will do now.
func (l *leadership) welcomeBack(p *peer) {
	p.refusedSince, p.doubtedUntil = time.Time{}, l.now.Add(l.conf().lastingAfter())
}

// forgive ends all doubt about a peer, because the peer has taken entries or needs none.
func (p *peer) forgive() {
	p.refusedSince, p.doubtedUntil, p.observed = time.Time{}, time.Time{}, p.observed&^health.NoEntries
}

// examinePeer updates a peer's conditions from its response to the heartbeat sent at the given time.
func (l *leadership) examinePeer(p *peer, resp *AppendEntriesResponse, sent time.Time) {
	p.reported, p.reportedAt = resp.Capabilities, sent
	if p.lag.Observe(l.now, p.progress.Match, l.log.last.index); p.progress.Match == l.log.last.index {
		p.forgive()
	}
	isRefusing := !p.refusedSince.IsZero() && l.now.Sub(p.refusedSince) >= l.conf().lastingAfter()
	p.observed = health.If(!l.takesSnapshot(p) && isRefusing, health.NoEntries) |
		health.If(resp.Version < l.versions.required.Load(), health.TooOld) |
		health.If(p.lag.IsLate(), health.CatchingUp) |
		health.If(p.server.Suffrage == Staging && p.failureLogs.callBack.Lasts(), health.CannotForward)
}

// takesSnapshot reports whether a peer is receiving or restoring a snapshot. The bytes that are sent
// at the start of a transfer prove nothing, because they may only have filled a buffer.
func (l *leadership) takesSnapshot(p *peer) bool {
	if p.restores || p.sending == nil {
		return p.restores
	}
	data := p.sending.data.Load()
	if data == nil {
		return true // the transfer waits for its turn
	}
	if sent := data.Count(); sent != p.sent {
		if p.sent = sent; l.now.Sub(p.sending.sent) > l.conf().HeartbeatTimeout {
			p.movedAt = l.now
		}
	}
	return l.now.Sub(p.movedAt) < l.conf().lastingAfter()
}
