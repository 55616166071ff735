package raft

import (
	"math"
	"time"
)

// This file implements lease reads, which need no round of heartbeats (Config.LeaseReads).
//
// R20: With Config.LeaseReads, a voter that has made a lease promise to its leader grants no vote or pre-vote and does
// not campaign until the promise expires, whatever the request says and even across restarts. A promise ends early only
// if that leader or a later leader releases the voter. A leader reads without a heartbeat round only:
//   - while it holds promises from a majority of the voters in its latest configuration. The leader times each promise
//     on its own clock, from when it sent the request, and shortens the promise by a tenth;
//   - after an entry of its term is committed;
//   - if it has not started a leadership transfer in this term.
//
// The leader's heartbeats ask each voter for a promise neither to vote nor to campaign for the voter's
// HeartbeatTimeout. A follower would wait that long for a silent leader anyway, so promises reduce availability only
// after a restart. They also add one heartbeat round to a leadership transfer. Any two majorities overlap, so no other
// server can be elected while a majority's promises last. During that time this leader's commit index is current.
//
// The leader publishes the lease and the commit index together, atomically, before followers learn that index.
// ReadIndex reads both without involving another goroutine. The lease is safe against:
//
//   - A voter's restart: the promise's length is durable before the promise is made, and the voter waits that
//     long when it starts.
//   - A delayed TimeoutNow: promises hold against leadership transfers too. Before a transfer, the leader gives up its
//     lease for the term, releases the voters, and waits for their responses (R12).
//   - Voters that run hashicorp/raft or lack LeaseReads: they promise nothing and do not count.
//   - A delayed response: the promise is measured from the request.
//   - A pause between reading the lease and using it: the reader checks the clock after it has read the lease and the commit index.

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
func (l *leadership) asksPromises(c *Config) bool { return c.LeaseReads && l.releaseRound == 0 }

// promisedBy records peer p's promise not to vote, and recomputes the leader's read lease. The promise lasts for the
// given length, counted from when the request was sent. The length is capped at this leader's HeartbeatTimeout, so that
// a faulty peer cannot extend the lease (R17).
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

// updateReadLease recomputes when the leader's read lease expires. The lease lasts as long as a majority has promised not to vote.
// There is no lease until an entry of this term is committed, because the commit index may be stale before that (R5).
func (l *leadership) updateReadLease() {
	l.readLease = time.Time{}
	if !l.asksPromises(l.conf()) || l.commit < l.termStart || l.userRestoring || l.forks.isTentative {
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
	l.releaseRound, l.readLease = l.reads.round+1, time.Time{}
	l.publish() // readers must stop using the lease before any voter is released
	l.sendHeartbeats()
}

// hasReleased reports whether p and a majority of the voters have answered a heartbeat that released them from
// their lease promises.
func (l *leadership) hasReleased(p *peer) bool {
	if l.releaseRound == 0 {
		return true
	}
	heard := quorumValue(l.voters, func(id ServerID) uint64 {
		if id == l.localID {
			return l.releaseRound
		}
		if p := l.peer(id); p != nil {
			return p.heartbeatRound
		}
		return 0
	})
	return min(p.heartbeatRound, heard) >= l.releaseRound
}

// leasedIndex returns the read index if this node holds a valid leader lease. Any goroutine may call it. It reads the commit
// index first and the clock afterwards. If the lease is still valid by that clock, it was also valid when the index was read.
func (s *shared) leasedIndex(now func() time.Time) (index uint64, ok bool) {
	st := s.status()
	return st.commit, !st.readLease.IsZero() && now().Before(st.readLease)
}
