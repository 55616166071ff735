package raft

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/progress"
)

// This file publishes the protocol state from the main loop, so that other goroutines can read it without waiting.

// status is an immutable, consistent view of the protocol state for other goroutines to read. The main
// loop publishes it at the end of each step, before completing the futures that depend on it.
type status struct {
	state     RaftState
	term      uint64
	leader    *LeaderInfo // the known leader; the pointer changes only when the leader or its term does
	last      entryID
	durable   uint64
	commit    uint64
	confirmed uint64 // the commit index; 0 while that index comes from a snapshot that the leader has not confirmed (R39)
	disputed  uint64 // the last committed entry, if the leader contradicts it; otherwise 0
	told      uint64 // the leader's last reported commit index; see Status.LeaderCommitIndex
	snap      entryID
	latest    configEntry
	pending   uint64    // committed, durable entries not yet handed to the FSM
	writing   time.Time // when the write in flight began; zero if there is none
	writeTime time.Duration
	lastWrite time.Duration
	readLease time.Time // no other server can lead before this time; zero if there is no lease
	storeErr  error     // why the log store is out of use, or why the node has stopped
	removed   bool      // this server has learned that it was removed from the cluster
	space     *Space    // the server's disk space; nil if unknown
	findings  *findings // the server's conditions
}

// publish makes the current protocol state visible to other goroutines.
func (n *node) publish() {
	s := status{
		state: n.state, term: n.hard.term, told: n.forwarding.commit,
		last: n.log.last, durable: n.log.durable, commit: n.commit, confirmed: n.forks.knownCommit(), snap: n.log.snap,
	}
	s.pending = max(min(n.commit, n.log.durable), n.work.applying) - n.work.applying
	s.writeTime, s.lastWrite, s.space = n.writer.times.usual, n.writer.times.last, n.space.report
	if n.writer.inFlightBatch != nil {
		s.writing = n.writer.since
	}
	if n.leading != nil {
		s.readLease = n.leading.readLease
	}
	switch {
	case n.failure != nil:
		s.storeErr = n.failure
	case n.storeOutage != nil:
		s.storeErr = n.storeOutage.err
	case n.forks.dispute != nil:
		s.storeErr, s.disputed = n.forks.dispute, n.forks.dispute.entry.index
	case n.work.lost != nil:
		s.storeErr = n.work.lost
	case n.work.broken:
		s.storeErr = n.work.cause
	case n.log.damage != nil:
		s.storeErr = n.log.damage
	}
	s.removed = n.ownRemoval.index > 0 && n.isRemoved()
	n.examine(false)
	s.findings = n.self.findings
	n.contact.set(n.election.heard)
	s.latest = n.configs.latest()
	p := &n.published
	s.leader = n.leaderInfo(p.latest.leader)
	isNewLeader := s.leader != p.latest.leader
	p.mu.Lock()
	p.peers = n.leading.appendStatus(p.peers[:0])
	if p.frozen.Load() != nil && !s.same(&p.latest) {
		p.frozen.Store(nil)
	}
	p.latest = s
	p.mu.Unlock()
	if isNewLeader {
		n.leaderWatch.Publish(*s.leader)
	}
}

// leaderInfo describes the current leader. old is the previous description, or nil. If nothing has changed, the result
// is old.
func (n *node) leaderInfo(old *LeaderInfo) *LeaderInfo {
	var term uint64
	if n.leader != (serverRef{}) {
		term = n.hard.term
	}
	if old != nil && old.Term == term && old.ID == n.leader.id && old.Address == n.leader.addr &&
		!old.Since.IsZero() { // Since is zero until the node starts running
		return old
	}
	return &LeaderInfo{ID: n.leader.id, Address: n.leader.addr, Term: term, Since: n.now, Reason: n.leaderReason()}
}

// published holds the status, and the leader's view of its peers, for other goroutines to read. Both change in most
// steps, so they are updated in place, under a lock that is held only for copying. The first reader after a change makes
// the immutable copy that later readers share.
type published struct {
	frozen atomic.Pointer[status] // a copy of latest; nil if no reader has asked for one since the last change

	mu     sync.Mutex
	latest status
	peers  []peerStatus
}

// freeze returns an immutable copy of the status. The caller must hold mu.
func (p *published) freeze() *status {
	st := p.frozen.Load()
	if st == nil {
		st = new(status)
		*st = p.latest
		p.frozen.Store(st)
	}
	return st
}

// appendStatus appends the replication state of each peer that is still a member to the given slice. It returns nil if
// l is nil.
func (l *leadership) appendStatus(to []peerStatus) []peerStatus {
	if l == nil {
		return nil
	}
	for _, p := range l.peers {
		if p.removed() {
			continue
		}
		to = append(to, peerStatus{
			id: p.server.ID, phase: p.progress.State, match: p.progress.Match, answered: p.answered,
			contact: p.contact, roundTrip: p.roundTrip, sending: p.sending, failure: p.failureLogs.last, version: p.version.number,
			conditions: p.conditions() | health.If(l.holdsUpFirstCommit(p), health.CatchingUp),
		})
	}
	return to
}

// view returns the last published status together with the peers' status of the same moment.
func (s *shared) view() (*status, []peerStatus) {
	peers := make([]peerStatus, 0, len(s.status().latest.config.Servers)) // allocate outside the lock, which the main loop needs
	s.published.mu.Lock()
	defer s.published.mu.Unlock()
	return s.published.freeze(), append(peers, s.published.peers...)
}

// same reports whether two published views of the node's state are equal. Configurations are compared by index
// and by the address of their server list, which is never modified in place.
func (s *status) same(o *status) bool {
	if s.latest.index != o.latest.index || len(s.latest.config.Servers) != len(o.latest.config.Servers) ||
		len(s.latest.config.Servers) > 0 && &s.latest.config.Servers[0] != &o.latest.config.Servers[0] {
		return false
	}
	return s.state == o.state && s.term == o.term && s.leader == o.leader && s.told == o.told &&
		s.last == o.last && s.durable == o.durable && s.commit == o.commit && s.confirmed == o.confirmed && s.snap == o.snap &&
		s.pending == o.pending && s.writing.Equal(o.writing) && s.writeTime == o.writeTime && s.readLease.Equal(o.readLease) &&
		s.storeErr == o.storeErr && s.removed == o.removed && s.space == o.space && s.lastWrite == o.lastWrite && s.findings == o.findings
}

func (s *shared) status() *status {
	if s == nil {
		return &status{leader: new(LeaderInfo)}
	}
	if st := s.published.frozen.Load(); st != nil {
		return st
	}
	s.published.mu.Lock()
	defer s.published.mu.Unlock()
	return s.published.freeze()
}

// contactTime records when this node last heard from a leader. It is separate from status because it changes
// with every heartbeat, usually when nothing else does. Callers of set must hold node.mu.
type contactTime struct {
	first atomic.Pointer[time.Time] // the time of the first contact with a leader; nil if there was none
	since atomic.Int64              // the latest contact, as an offset from first
}

func (c *contactTime) set(t time.Time) {
	switch first := c.first.Load(); {
	case t.IsZero():
	case first == nil:
		since := t // taking the address of t would allocate on every call
		c.first.Store(&since)
	default:
		c.since.Store(int64(t.Sub(*first)))
	}
}

func (c *contactTime) get() time.Time {
	first := c.first.Load()
	if first == nil {
		return time.Time{}
	}
	return first.Add(time.Duration(c.since.Load()))
}

// peerStatus is the published replication state of one peer.
type peerStatus struct {
	id         ServerID
	phase      progress.State
	match      uint64
	answered   bool // the peer has responded to this leader at least once
	contact    time.Time
	roundTrip  time.Duration
	sending    *outgoingSnapshot // the snapshot being sent to the peer; nil if none
	failure    failure
	version    uint64
	conditions health.Conditions
}

// failure is an error and the time at which it occurred.
type failure struct {
	err error
	at  time.Time
}
