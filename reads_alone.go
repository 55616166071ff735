package raft

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/transport"
)

// This file lets a lone reader on the leader confirm its read by itself, if one other voter makes a majority. The reader
// looks at the leader between two steps, sends that voter an ordinary heartbeat, and reads the answer. No step is taken and
// no goroutine is woken, on either side. The heartbeat is sent after the read was requested, so R14 holds. After anything
// but a prompt success the read goes to the queue.

// loneReadPatience is how long a lone reader waits for its answer. A voter that needs more than a fifth of it is not asked.
const loneReadPatience = 10 * time.Millisecond

// loneReads decides which reads go alone. Any goroutine may use it.
type loneReads struct {
	node  *node // other goroutines must hold its lock; nil if the transport has no suitable connections
	trans *transport.Transport

	// isBarred sends reads to the queue: while a read is alone, after one has failed, and while reads share rounds, which
	// is cheaper. Each round sets it anew.
	isBarred atomic.Bool
}

// enable lets reads go alone if the node has a NetworkTransport with a connection to spare. A ServerAddressProvider rules
// that out, because it might need a lock that the reader holds.
func (a *loneReads) enable(n *node) {
	if t, ok := n.trans.(*NetworkTransport); ok && t.provider == nil && t.core.HasSpareConnections() {
		a.node, a.trans = n, &t.core
	}
}

// loneRead is a read that has its index, and waits for its caller to confirm it.
type loneRead struct {
	*loneReads
	index     uint64
	voter     Server
	heartbeat *AppendEntriesRequest
	answer    AppendEntriesResponse
}

// begin returns nil if a read must go to the queue. It does not block.
func (a *loneReads) begin() *loneRead {
	n := a.node
	if n == nil || a.isBarred.Load() || !n.mu.TryLock() {
		return nil
	}
	defer n.mu.Unlock()
	p := n.leading.loneConfirmer()
	if p == nil || a.isBarred.Swap(true) {
		return nil
	}
	return &loneRead{loneReads: a, index: n.commit, voter: p.server, heartbeat: n.leading.heartbeatFor(p)}
}

// loneConfirmer returns the nearest voter whose answer alone would complete a read at the commit index, or nil.
func (l *leadership) loneConfirmer() (nearest *peer) {
	if l == nil || quorumSize(len(l.voters)) != 2 || !l.isVoter() || l.commit < l.start || l.applied() < l.commit || l.asksPromises(l.conf()) {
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

// confirm reports whether the read is complete. It blocks for about loneReadPatience at most. r may be nil.
func (r *loneRead) confirm() bool {
	if r == nil {
		return false
	}
	s := r.node.shared
	isConfirmed := r.trans.CallIdle(string(r.voter.ID), string(r.voter.Address), r.heartbeat, &r.answer, loneReadPatience) &&
		r.answer.Success && r.answer.Term == r.heartbeat.Term && s.checkSender(r.voter, &r.answer) == nil &&
		s.fsm.waiters.shown.Load() >= r.index && !s.isStopping() // the first is 0 while the state may be undone (R39)
	if isConfirmed {
		r.isBarred.Store(false)
	}
	return isConfirmed
}

// verifyFuture is the pending result of a check that this node still leads (VerifyLeader). The leader treats it
// as a read whose index is not needed.
type verifyFuture struct {
	future
	alone atomic.Pointer[loneRead] // is confirmed by the first call of Error, since VerifyLeader must not block
}

func (f *verifyFuture) Error() error {
	if r := f.alone.Swap(nil); r.confirm() {
		f.respond(nil)
	} else if r != nil {
		r.node.readers.put(f)
	}
	return f.future.Error()
}

func (f *verifyFuture) done(_ uint64, err error) { f.respond(err) }

func (*verifyFuture) asker() ServerID { return "" }
