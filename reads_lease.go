package raft

import (
	"math"
	"time"
)

// This file implements lease reads, which need no round of heartbeats (Config.LeaseReads).
//
// R20: With Config.LeaseReads, a voter that has made a lease promise to its leader grants no vote or pre-vote
// and does not campaign until the promise expires, whatever a candidate says and even across restarts. Only a
// release by that leader or a later one ends a promise early. A leader reads without a heartbeat round only:
//   - while it holds promises from a majority of the voters in its latest configuration, each measured on its
//     own clock from when it sent the request, less a tenth;
//   - after an entry of its term is committed;
//   - if it has not started a leadership transfer in this term.
//
// The leader's heartbeats ask each voter for a promise neither to vote nor to campaign for the voter's
// HeartbeatTimeout. A follower would wait that long for a silent leader anyway, so promises cost availability
// only after a restart, and add one heartbeat round to a leadership transfer. While a majority's promises last
// no other server can be elected, since any two majorities overlap, so this leader's commit index is current.
//
// The lease is published in one pointer with the commit index, before followers learn that index. ReadIndex
// reads it without involving another goroutine. The lease is safe against:
//
//   - A voter's restart: the promise's length is durable before the promise is made, and the voter waits that
//     long when it starts.
//   - A delayed TimeoutNow: promises hold against leadership transfers too. A leader that transfers first gives
//     up its lease for the term, releases the voters, and waits for their responses (R12).
//   - Voters that run hashicorp/raft or lack LeaseReads: they promise nothing and do not count.
//   - A delayed response: the promise is measured from the request.
//   - A pause between reading the lease and using it: the clock is read last.

const (
	// maxPromise is the longest valid lease promise. A longer value in the StableStore must be corrupt, and
	// would keep the node from ever campaigning.
	maxPromise = 24 * time.Hour

	// clockMargin allows for clock drift: the leader shortens each promise by 1/clockMargin, in case the
	// voter's clock runs faster.
	clockMargin = 10

	// unlimited is a practically infinite duration. A leader counts its own promise not to vote as lasting this long, so the
	// read lease of a sole voter never expires.
	unlimited = 100 * 365 * 24 * time.Hour
)

// leasePromise is this voter's promise to its leader neither to vote nor to campaign for a time.
type leasePromise struct {
	until    time.Time     // when the promise ends
	longest  time.Duration // an upper bound on the length of any promise that this node has made; saved in the StableStore
	released bool          // the current leader has given up its lease, so this node makes no more promises in this term
}

// promise handles the lease request in a leader's heartbeat. If asked is true, this follower promises neither to vote nor to
// campaign for one HeartbeatTimeout, and returns that duration. The caller must not answer the heartbeat until the duration is
// in the StableStore, so that a restart honors the promise. If asked is false, the current promise ends, and no more are made
// in this term. The result is 0 if no promise is made, which is always so without Config.LeaseReads.
func (n *node) promise(asked bool) time.Duration {
	length := n.conf().HeartbeatTimeout
	switch {
	case !asked:
		n.promised.released, n.promised.until = true, time.Time{}
		return 0
	case n.promised.released || !n.conf().LeaseReads:
		return 0
	case length > n.promised.longest, length < n.promised.longest && !n.promised.until.After(n.now.Add(length)):
		n.promised.longest = length // safe to lower: no earlier promise outlasts this one
		n.writer.setLongest(length)
	}
	if end := n.now.Add(length); end.After(n.promised.until) {
		n.promised.until = end
	}
	return length
}

// promising reports whether a lease promise currently forbids this node to vote or campaign.
func (n *node) promising() bool { return n.now.Before(n.promised.until) }

// asksPromises reports whether this leader's heartbeats ask the voters to promise not to vote, as lease reads
// require.
func (l *leadership) asksPromises(c *Config) bool { return c.LeaseReads && l.release == 0 }

// promisedBy notes that the peer p has promised not to vote for length, counted from when the request was sent,
// and recomputes the leader's read lease. The length is capped at this leader's HeartbeatTimeout, so that a
// faulty peer cannot extend the lease (R17).
func (l *leadership) promisedBy(p *peer, sent time.Time, length time.Duration) {
	length = min(length, l.conf().HeartbeatTimeout)
	if length <= 0 {
		return
	}
	if end := sent.Add(length - length/clockMargin); end.After(p.promised) {
		p.promised = end
	}
	l.updateReadLease()
}

// updateReadLease recomputes until when the leader may serve reads without a round of heartbeats: as long as a
// majority has promised not to vote. There is no lease until an entry of this term is committed, because the
// commit index may be stale before that (R5).
func (l *leadership) updateReadLease() {
	l.readLease = time.Time{}
	if !l.asksPromises(l.conf()) || l.commit < l.start || l.userRestoring || l.forks.isTentative {
		return
	}
	left := quorumValue(l.voters, func(id ServerID) time.Duration {
		if id == l.localID {
			return unlimited // the leader votes for nobody else while it leads
		}
		if p := l.peer(id); p != nil {
			return p.promised.Sub(l.now)
		}
		return math.MinInt64
	})
	if left > 0 {
		l.readLease = l.now.Add(left)
	}
}

// giveUpLease ends the leader's read lease for the rest of the term, and sends heartbeats that release the
// voters from their promises not to vote.
func (l *leadership) giveUpLease() {
	if !l.asksPromises(l.conf()) {
		return
	}
	l.release, l.readLease = l.reads.round+1, time.Time{}
	l.publish() // readers must stop using the lease before any voter is released
	l.sendHeartbeats()
}

// hasReleased reports whether p and a majority of the voters have answered a heartbeat that released them from
// their lease promises.
func (l *leadership) hasReleased(p *peer) bool {
	if l.release == 0 {
		return true
	}
	heard := quorumValue(l.voters, func(id ServerID) uint64 {
		if id == l.localID {
			return l.release
		}
		if p := l.peer(id); p != nil {
			return p.heartbeatRound
		}
		return 0
	})
	return min(p.heartbeatRound, heard) >= l.release
}

// leasedIndex returns the read index if this node holds a valid leader lease. Any goroutine may call it. It
// reads the clock last: a lease that is valid then was also valid when the commit index was read.
func (s *shared) leasedIndex(now func() time.Time) (index uint64, ok bool) {
	st := s.status()
	return st.commit, !st.readLease.IsZero() && now().Before(st.readLease)
}
