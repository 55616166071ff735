package raft

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/node/pauses"
	"github.com/hashicorp/raft/internal/protocol/health"
)

// members is a leader's view of the other servers, and counts their majorities (R13).
type members struct {
	*stepInputs

	// Parts of the node, which are only read.
	self         ServerID
	log          *raftLog
	configs      *configurations
	voteDuration *time.Duration

	voters []ServerID // the voters in the latest configuration
	peers  []*peer    // the other servers, in the order of the configuration

	// soleVoterChange is the index of the last membership change that this leader made as the only
	// voter, or 0 (R24). The new voter has until soleVoterWaitsUntil to respond before the commit.
	soleVoterChange     uint64
	soleVoterWaitsUntil time.Time
}

// peer returns the member with the given ID, or nil.
func (m *members) peer(id ServerID) *peer {
	i := slices.IndexFunc(m.peers, func(p *peer) bool { return p.server.ID == id && !p.isRemoved() })
	if i < 0 {
		return nil
	}
	return m.peers[i]
}

// reconfigure takes the voters from the latest configuration, and returns the peers that it
// removes.
func (m *members) reconfigure() (removed []*peer) {
	latest := m.configs.latest()
	wasAlone := len(m.voters) == 1 && m.voters[0] == m.self
	if m.voters = latest.config.voters(); wasAlone && len(m.voters) > 1 {
		m.soleVoterChange, m.soleVoterWaitsUntil = latest.index, m.now.Add(m.conf().HeartbeatTimeout)
	}
	for _, p := range m.peers {
		p.reportedConfig.forget()
		if _, ok := latest.config.find(p.server.ID); !ok && !p.isRemoved() {
			p.remove(latest.index, m.now.Add(4*m.conf().ElectionTimeout))
			removed = append(removed, p)
		}
	}
	return removed
}

// add appends a new peer. If that server was removed before, its old state is closed and dropped,
// so that responses to earlier requests are ignored (R6).
func (m *members) add(p *peer, closePeer func(*peer)) {
	m.drop(func(old *peer) bool { return old.server.ID == p.server.ID }, closePeer)
	m.peers = append(m.peers, p)
}

// dropRemoved closes and drops the removed peers that have learned of their removal, or whose grace
// period has expired.
func (m *members) dropRemoved(closePeer func(*peer)) {
	m.drop(func(p *peer) bool {
		told := p.progress.Inflight == 0 && min(p.progress.SentCommit, p.progress.Match) >= p.removal.index
		return p.isRemoved() && (told || !m.now.Before(p.removal.until))
	}, closePeer)
}

func (m *members) drop(is func(*peer) bool, closePeer func(*peer)) {
	for i := slices.IndexFunc(m.peers, is); i >= 0; i = slices.IndexFunc(m.peers, is) {
		closePeer(m.peers[i])
		m.peers = slices.Delete(m.peers, i, i+1)
	}
}

// votersWhere returns the voters, other than the leader, that satisfy the given predicate.
func (m *members) votersWhere(is func(*peer) bool) (found []*peer) {
	for _, p := range m.peers {
		if p.isVoter() && is(p) {
			found = append(found, p)
		}
	}
	return found
}

// votersWithout returns the voters other than the given server.
func (m *members) votersWithout(id ServerID) []ServerID {
	return slices.DeleteFunc(slices.Clone(m.voters), func(voter ServerID) bool { return voter == id })
}

// isMajority reports whether this leader and the peers for which counts is true are a majority of
// the given voters.
func (m *members) isMajority(voters []ServerID, counts func(*peer) bool) bool {
	found := 0
	for _, id := range voters {
		if p := m.peer(id); id == m.self || p != nil && counts(p) {
			found++
		}
	}
	return found >= quorumSize(len(voters))
}

// majorityValue returns the highest value that a majority of the given voters has reached. own is
// the leader's value, and unknown is that of a voter without a peer.
func majorityValue[T cmp.Ordered](m *members, voters []ServerID, own, unknown T, of func(*peer) T) T {
	return quorumValue(voters, func(id ServerID) T {
		if id == m.self {
			return own
		}
		if p := m.peer(id); p != nil {
			return of(p)
		}
		return unknown
	})
}

// matchOf returns the index up to which a server is known to have stored the leader's log, or 0 for
// an unknown server.
func (m *members) matchOf(id ServerID) uint64 {
	if id == m.self {
		return m.log.durable
	}
	if p := m.peer(id); p != nil {
		return p.progress.Match
	}
	return 0
}

// highestMatch returns the highest log index that the leader knows any peer to have stored.
func (m *members) highestMatch() (highest uint64) {
	for _, p := range m.peers {
		highest = max(highest, p.progress.Match)
	}
	return highest
}

// tripTo returns the round trip to a peer. Until the peer's first answer, the time that a vote took
// stands in for it.
func (m *members) tripTo(p *peer) time.Duration {
	if !p.contact.hasAnswered {
		return *m.voteDuration
	}
	return p.contact.roundTrip
}

// isAnswerOverdue reports whether a peer's last answer arrived more than a LeaderLeaseTimeout ago.
func (m *members) isAnswerOverdue(p *peer) bool {
	return m.now.Sub(p.contact.at)-m.tripTo(p) >= m.conf().LeaderLeaseTimeout
}

// conditionsOf returns the flags for a peer's health problems, as far as this leader knows. A peer
// that has not answered a new leader yet counts as up until a request fails or LeaderLeaseTimeout
// has passed.
func (m *members) conditionsOf(p *peer) health.Conditions {
	hasOnlyFailed := !p.contact.hasAnswered && p.session.failures > 0
	return p.conditions() | health.If(p.contact.isStillSilent() || hasOnlyFailed || m.isAnswerOverdue(p), health.Down)
}

// isPeerAbleTo reports whether a peer's health allows all of the given abilities, such as
// acknowledging entries or leading.
func (m *members) isPeerAbleTo(p *peer, a health.Abilities) bool {
	return m.conditionsOf(p).Allow(a)
}

// trackCatchUp updates the record of a peer's progress, and reports whether the peer has kept up
// with the log for a HeartbeatTimeout. Only time in which it is fit, and can acknowledge entries,
// counts.
func (m *members) trackCatchUp(p *peer, isFit bool) bool {
	timeout := m.conf().HeartbeatTimeout
	p.catchUp.Observe(m.now, timeout, p.progress.Match, m.log.last.index, isFit && m.isPeerAbleTo(p, health.Acknowledge))
	return p.catchUp.HasKeptUp(m.now, timeout)
}

// lastQuorum returns when this leader last had contact with a majority of the voters.
func (m *members) lastQuorum() time.Time { return m.lastContactWith(m.voters) }

// lastContactWith returns when this leader last had contact with a majority of the given voters.
func (m *members) lastContactWith(voters []ServerID) time.Time {
	// The silences are negated, so that a majority has at most the result.
	return m.now.Add(majorityValue(m, voters, 0, -math.MaxInt64, func(p *peer) time.Duration {
		if p.isSuspended() {
			return -m.now.Sub(p.contact.at) // see extendContactOfSuspended
		}
		arrived := p.contact.at.Add(min(m.tripTo(p), m.conf().LeaderLeaseTimeout))
		return -m.now.Sub(arrived)
	}))
}

// pendingSecondVoter returns the voter that this leader added while it was the only voter, or nil
// if the new voter has stored that change. Until it has, no server can be elected without this
// leader's vote, and a new leader could not reach a quorum either. So this leader does not step
// down, which lets an operator undo a mistyped address (R24).
func (m *members) pendingSecondVoter() *peer {
	if m.soleVoterChange == 0 || m.soleVoterChange != m.configs.latest().index {
		return nil
	}
	i := slices.IndexFunc(m.peers, func(p *peer) bool {
		return p.isVoter() && p.progress.Match < m.soleVoterChange
	})
	if i < 0 {
		return nil
	}
	return m.peers[i]
}

// soleVoterCommit returns the index that the leader's own durable copy commits, or 0 (R24). That is
// the change by which it has added a second voter. The leader is in every majority before and after
// the change, so no later leader can lack the entry.
//
// A new voter to which no request has failed first gets time to store the change, and the result
// stops before it. The caller will assume that the voter is active once the call returns.
func (m *members) soleVoterCommit(commit uint64) uint64 {
	index := m.soleVoterChange
	if index > commit && m.now.Before(m.soleVoterWaitsUntil) {
		if p := m.pendingSecondVoter(); p != nil && p.session.failures == 0 {
			index--
		}
	}
	if m.log.durable < index {
		return 0
	}
	return index
}

// quorumCheck decides whether a leader still hears from a majority. Time in which the leader itself
// stood still is no silence of the followers, although a read lease runs out regardless (R20). The
// check must fail twice, a few milliseconds apart: after a short pause the timer may fire before
// waiting responses have been handled.
type quorumCheck struct {
	*stepInputs
	group *groupMember // nil without a Coordinator, which measures the pauses in place of stalls

	at     time.Time // when the next check is due
	lostAt time.Time // when the check first failed; zero if the last one passed
	stalls pauses.Log
}

// noteRunning records that the leader's timer has fired, which it should at least once a heartbeat
// interval. A longer gap counts as a pause.
func (q *quorumCheck) noteRunning() {
	if q.group == nil {
		q.stalls.Interval = q.conf().heartbeatInterval()
		q.stalls.Tick(q.now)
	}
}

// passes reports whether the last contact with a majority is recent enough, and then sets the next
// check.
func (q *quorumCheck) passes(heard time.Time) bool {
	paused := q.group.pausedSince(heard) + q.stalls.TotalBetween(heard, q.now)
	end := heard.Add(q.conf().LeaderLeaseTimeout).Add(paused)
	if !q.now.Before(end) {
		return false
	}
	q.at, q.lostAt = end, time.Time{}
	return true
}

// extend puts the next check off after a contact with a majority.
func (q *quorumCheck) extend(heard time.Time) {
	if end := heard.Add(q.conf().LeaderLeaseTimeout); end.After(q.at) {
		q.at, q.lostAt = end, time.Time{}
	}
}

// excuse lets a failed check pass.
func (q *quorumCheck) excuse() { q.at, q.lostAt = q.now.Add(q.conf().LeaderLeaseTimeout), time.Time{} }

// failsAgain records a failed check, and reports whether the previous one has failed too.
func (q *quorumCheck) failsAgain() bool {
	if !q.lostAt.IsZero() {
		return true
	}
	q.lostAt, q.at = q.now, q.now.Add(min(10*time.Millisecond, q.conf().LeaderLeaseTimeout/5))
	return false
}
