package fuzzy

import (
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/clusterid"
)

// This file checks for lock-outs. In a lock-out, members of the same cluster refuse each other
// because their cluster IDs differ. A lock-out is tolerated only after the following sequence of
// events. While the cluster runs a version without cluster IDs, the servers that store the ID
// become a minority. Then all of those servers stop answering or are removed. A new leader then
// cannot learn the ID, and generates a new one. Or it finds two IDs, and chooses the one that a
// removed server does not have. It may add that server again before any request shows its choice.

const (
	abandonedID event = "excepted: new ID while all holders of the old one are away"
	lockedOut   event = "excepted: lock-out, ended by ClusterIDDisabled"
)

// leadersPatience is how long a leader waits for a silent member before it generates a new, random
// cluster ID.
const leadersPatience = 10 * electionTimeout

// lockOuts checks that the servers of a single cluster do not refuse each other's requests. It
// implements judge.
type lockOuts struct {
	*history

	mu     sync.Mutex
	drives map[raft.ServerID]*drive // each server's disk at its last request
	heard  map[contact]time.Time    // when each follower last acknowledged each leader
	seen   map[clusterid.ID]bool    // the cluster IDs that requests have carried

	// inherited holds the members with which the leader of each term began.
	inherited map[uint64][]raft.Member

	// abandoned holds the replaced cluster IDs; a server that still has such an ID may be refused.
	abandoned map[clusterid.ID]bool

	// wasMixed is true if a server has run an older version, or its transport has dropped the field
	// Cluster.
	wasMixed bool

	// isPending is true if a tolerated refusal has happened since the last call of take.
	isPending bool
}

type contact struct {
	leader   *transport
	follower *drive
}

func newLockOuts(h *history) *lockOuts {
	return &lockOuts{
		history: h, drives: map[raft.ServerID]*drive{}, heard: map[contact]time.Time{},
		seen: map[clusterid.ID]bool{}, inherited: map[uint64][]raft.Member{}, abandoned: map[clusterid.ID]bool{},
	}
}

// admits lets every request pass, but watches for new cluster IDs. When a leader sends a new ID,
// admits checks each of the cluster's earlier IDs. An earlier ID is marked as abandoned if the
// leader had no way to learn it.
func (l *lockOuts) admits(c *call) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.drives[c.from.id], l.drives[c.to.id] = c.from.drive, c.to.drive
	l.wasMixed = l.wasMixed || c.from.version != version{} || c.to.version != version{}
	id := tagIn(c.request).ID()
	if req, isLeaders := c.request.(*raft.AppendEntriesRequest); isLeaders {
		l.abandonIDsOfRemoved(id, c.from, req.Term)
	}
	if id == 0 || l.seen[id] {
		return true
	}
	l.tell("%s sends the new ID %v", c.from, raft.ClusterID(id))
	for old := range l.seen {
		if l.wasMixed && l.stillBinds(old) && l.isOutOfReach(old, c.from) {
			l.abandoned[old] = true
			l.note(abandonedID, raft.ClusterID(old))
		}
	}
	l.seen[id] = true
	return true
}

// abandonIDsOfRemoved marks the IDs as abandoned that differ from the leader's, and bind only servers
// that have been outside its configuration: now, or at the first request of its term.
func (l *lockOuts) abandonIDsOfRemoved(chosen clusterid.ID, leader *transport, term uint64) {
	r := leader.owner.Load()
	if r == nil {
		return
	}
	if l.inherited[term] == nil {
		l.inherited[term] = r.Status().Members
	}
	if !l.wasMixed || !l.seen[chosen] {
		return
	}
	for id := range l.seen {
		if id == chosen || l.abandoned[id] || !l.stillBinds(id) {
			continue
		}
		isBound := func(m raft.Member) bool { return l.drives[m.ID] != nil && l.drives[m.ID].record().Tag.Bound() == id }
		if !slices.ContainsFunc(r.Status().Members, isBound) || !slices.ContainsFunc(l.inherited[term], isBound) {
			l.abandoned[id] = true
			l.note(abandonedID, raft.ClusterID(id))
		}
	}
}

// stillBinds reports whether any server is still bound to the cluster ID id, and so refuses other
// cluster IDs. A server is no longer bound once an older version has stored a new term on its disk.
func (l *lockOuts) stillBinds(id clusterid.ID) bool {
	for _, d := range l.drives {
		// An error means that the key is missing.
		term, _ := d.store.GetUint64([]byte("CurrentTerm"))
		if r := d.record(); r.Tag.Bound() == id && r.Term >= term {
			return true
		}
	}
	return false
}

// isOutOfReach reports whether the leader has no way to learn the given cluster ID. Two conditions
// must hold. The servers that store the ID are not a majority of the voters. And each of those
// servers has been removed, or has not answered the leader for the duration leadersPatience.
func (l *lockOuts) isOutOfReach(id clusterid.ID, leader *transport) bool {
	r := leader.owner.Load()
	if r == nil || r.State() != raft.Leader {
		return false
	}
	voters, holding := votersOf(r), 0
	for _, member := range r.Status().Members {
		d := l.drives[member.ID]
		if d == nil || d == leader.drive || d.record().Tag.ID() != id {
			continue
		}
		if time.Since(l.heard[contact{leader, d}]) < leadersPatience {
			return false
		}
		if slices.Contains(voters, member.ID) {
			holding++
		}
	}
	return 2*holding <= len(voters)
}

func (l *lockOuts) answered(c *call) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, isAppend := c.request.(*raft.AppendEntriesRequest); isAppend && c.isAccepted() {
		l.heard[contact{c.from, c.to.drive}] = time.Now()
	}
	if !c.isRefused() {
		return
	}
	sender, receiver := tagIn(c.request), c.to.drive.record().Tag
	if l.abandoned[sender.ID()] || l.abandoned[receiver.ID()] {
		l.isPending = true
		return
	}
	l.fail(refusedMember, "%T of %s (tag %x) to %s (tag %x): %v", c.request, c.from, sender, c.to, receiver, c.err)
}

// take reports whether a tolerated lock-out (see the top of this file) has happened since the
// previous call of take.
func (l *lockOuts) take() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	was := l.isPending
	if l.isPending = false; was {
		l.note(lockedOut)
	}
	return was
}
