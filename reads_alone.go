package raft

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/transport"
)

// This file is a fast path for a linearizable read that has no concurrent reads (a lone read). It applies if the leader and
// one other voter form a majority. The caller's goroutine reads the leader's state while the main loop is idle, sends that
// voter a heartbeat, and reads the answer. Neither server runs its main loop or wakes a goroutine. The heartbeat is sent
// after the read was requested, so R14 holds. If the heartbeat fails or is slow, a round of heartbeats confirms the read.

// loneReadPatience is how long a lone read waits for the response to its heartbeat. The heartbeat goes only to a voter
// whose last round trip took less than a fifth of this time.
const loneReadPatience = 10 * time.Millisecond

// loneReads decides which reads bypass the read queue and send their own heartbeat. Any goroutine may use it.
type loneReads struct {
	node  loneReadLeader // nil if the transport can't support lone reads
	trans *transport.Transport

	// isBarred is true while new reads must use the read queue. That is the case while a lone read is in flight, after a
	// lone read has failed, and while there are enough reads to make shared heartbeat rounds cheaper. sendHeartbeats sets
	// isBarred for a round with several reads, and clears it for any other round.
	isBarred atomic.Bool
}

// loneReadLeader is the part of a node that lone reads need.
type loneReadLeader interface {
	beginLoneRead(f *verifyFuture) *loneRead
}

// enable lets reads bypass the read queue if the node has a NetworkTransport with a spare connection and no
// ServerAddressProvider. A provider would be called on the goroutine that requested the read. That could deadlock,
// because the goroutine might hold a lock that the provider needs.
func (a *loneReads) enable(leader loneReadLeader, trans Transport) {
	if t, ok := trans.(*NetworkTransport); ok && t.provider == nil && t.core.HasSpareConnections() {
		a.node, a.trans = leader, &t.core
	}
}

// loneRead is a read whose index is chosen, and whose caller has yet to confirm the leadership with a heartbeat.
type loneRead struct {
	*loneReads
	server    *shared
	index     uint64
	voter     Server
	heartbeat *AppendEntriesRequest
	answer    AppendEntriesResponse
}

// begin prepares a read that sends its own heartbeat, or returns nil if the read must use the read queue. It does not block.
// If the read is a call of VerifyLeader, f is its future, and otherwise nil.
func (a *loneReads) begin(f *verifyFuture) *loneRead {
	if a.node == nil || a.isBarred.Load() {
		return nil
	}
	return a.node.beginLoneRead(f)
}

// beginLoneRead chooses the index and the voter of a lone read, between two steps. It returns nil if
// the node is in a step, or no single voter can confirm the read.
//
// The caller of VerifyLeader may wait for f much later or never. So f also joins the leader's waiting
// reads: the next round of heartbeats confirms it at the latest, and it fails with the leadership in
// which it began (R18).
func (n *node) beginLoneRead(f *verifyFuture) *loneRead {
	if !n.mu.TryLock() {
		return nil
	}
	defer n.mu.Unlock()
	a, p := &n.readers.lone, n.leading.loneConfirmer()
	if p == nil || a.isBarred.Swap(true) {
		return nil
	}
	if f != nil {
		reads := &n.leading.reads
		reads.waiting = slices.DeleteFunc(reads.waiting, isVerified)
		reads.add(n.commit, f)
	}
	return &loneRead{loneReads: a, server: n.shared, index: n.commit, voter: p.server, heartbeat: n.leading.heartbeatFor(p)}
}

// isVerified reports whether a waiting read is a call of VerifyLeader that its own heartbeat has
// already confirmed.
func isVerified(r read) bool {
	f, ok := r.reader.(*verifyFuture)
	return ok && f.set.Load()
}

// loneConfirmer returns the fastest voter that can confirm a read at the commit index with one heartbeat response, or nil if none can.
func (l *leadership) loneConfirmer() (nearest *peer) {
	if l == nil || quorumSize(len(l.voters)) != 2 || !l.isVoter() || l.commit < l.termStart || l.applied() < l.commit || l.asksPromises(l.conf()) {
		return nil
	}
	for _, p := range l.peers {
		isPrompt := p.heartbeatRound == l.reads.round && p.roundTrip < loneReadPatience/5
		if isPrompt && p.server.Suffrage == Voter && !p.removed() && (nearest == nil || p.roundTrip < nearest.roundTrip) {
			nearest = p
		}
	}
	return nearest
}

// confirm sends the read's heartbeat, and reports whether the response confirms this leader and the FSM has applied the
// read's index. It blocks for about loneReadPatience at most. r may be nil.
func (r *loneRead) confirm() bool {
	if r == nil {
		return false
	}
	s := r.server
	isConfirmed := r.trans.CallIdle(string(r.voter.ID), string(r.voter.Address), r.heartbeat, &r.answer, loneReadPatience) &&
		r.answer.Success && r.answer.Term == r.heartbeat.Term && s.checkSender(r.voter, &r.answer) == nil &&
		s.fsm.waiters.shown.Load() >= r.index && !s.isStopping() // shown is 0 while the FSM's state may be uncommitted (R39)
	if isConfirmed {
		r.isBarred.Store(false)
	}
	return isConfirmed
}

// verifyFuture is the pending result of a check that this node still leads (VerifyLeader). The leader treats it
// as a read whose index is not needed.
type verifyFuture struct {
	future
	alone atomic.Pointer[loneRead] // an unconfirmed lone read; Error sends its heartbeat, because VerifyLeader must not block
}

func (f *verifyFuture) Error() error {
	switch r := f.alone.Swap(nil); {
	case r == nil || f.set.Load():
	case r.confirm():
		f.respond(nil)
	default:
		r.server.wakeups.give(wakeForHeartbeats)
	}
	return f.future.Error()
}

func (f *verifyFuture) done(_ uint64, err error) { f.respond(err) }

func (*verifyFuture) asker() ServerID { return "" }
