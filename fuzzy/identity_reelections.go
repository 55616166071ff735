package fuzzy

import (
	"time"

	"github.com/hashicorp/raft"
)

// This file has the step of the twins in which a leader records a member's move, loses its quorum
// before the member has acknowledged the record, and is elected again. Such a leader keeps its
// knowledge of the move, which must not let a discarded machine in (R33).

const (
	moveUnacknowledged event = "recorded move that is not acknowledged"
	succeededItself    event = "leader that succeeds itself with an unacknowledged move"
	ledAfterRival      event = "leader that returns after another, with an unacknowledged move"
)

// heldMove keeps a leader from hearing that a member has stored the record of its move.
type heldMove struct {
	leader   *transport
	member   *drive
	from     raft.ServerAddress // the member's configured address before the move
	isStored bool               // the record reaches the member, and only the answers are lost
}

// covers reports whether a call could carry the record to the member. m may be nil.
func (m *heldMove) covers(c *call) bool {
	if m == nil || c.from != m.leader || c.to.drive != m.member {
		return false
	}
	switch c.request.(type) {
	case *raft.AppendEntriesRequest, *raft.InstallSnapshotRequest:
		return m.leader.addressOf(c.to.id) != m.from
	}
	return false
}

// isHeldBack reports whether reelect needs a request to be lost.
func (w *twins) isHeldBack(c *call) bool {
	switch c.request.(type) {
	case *raft.RequestPreVoteRequest, *raft.RequestVoteRequest:
		favorite := w.favorite.Load()
		return favorite != nil && c.from != favorite
	}
	move := w.heldMove.Load()
	return move.covers(c) && !move.isStored
}

// reelect moves a follower, cuts the leader off once it has recorded the move, and helps it to be
// elected again. Machines move, boot or are replaced before and after that election.
func (w *twins) reelect() {
	leader, member := w.leaderAndFollower()
	if member == nil {
		return
	}
	run := leader.run
	term := run.CurrentTerm()
	defer w.heldMove.Store(nil)
	defer w.favorite.Store(nil)
	if !w.moveUnheard(leader, member) {
		return
	}
	moveAgain := func() { w.startAt(moved, member, w.freeAddress(member)) }
	replaceMember := func() { w.replaceMachine(member) }

	allowsRival := w.oneIn(3)
	if !allowsRival {
		w.favorite.Store(leader.transport)
	}
	w.note(isolated, leader)
	w.network.Isolate(raft.ServerAddress(leader.name))
	if !happensSoon(func() bool { return run.State() != raft.Leader }) {
		return
	}
	if allowsRival {
		happensSoon(func() bool { return leaderAmong(replicas(w.servers)) != nil })
	}
	pick(w.history, []func(){moveAgain, moveAgain, replaceMember, w.boot, w.snapshotAll})()

	w.favorite.Store(leader.transport)
	w.heal()
	if rival := leaderAmong(replicas(w.servers)); rival != nil && rival != run {
		err := rival.LeadershipTransferToServer(leader.id, leader.addr).Error()
		w.tell("%s hands over to %s: %v", rival, leader, err)
	}
	if !happensSoon(func() bool { return run.State() == raft.Leader }) {
		return
	}
	w.favorite.Store(nil)
	if w.hasRivalLed(leader, term) {
		w.note(ledAfterRival, leader)
	} else {
		w.note(succeededItself, leader)
	}
	pick(w.history, []func(){moveAgain, replaceMember, replaceMember, w.boot})()
	w.heldMove.Store(nil)
	pick(w.history, []func(){w.boot, w.part, w.partition})()
}

// leaderAndFollower returns the leader and another member that it lists at its present address. The
// follower is nil if there is no such pair.
func (w *twins) leaderAndFollower() (leader, follower *server) {
	run, _ := w.leader()
	if run == nil {
		return nil, nil
	}
	leader = filter(w.servers, func(srv *server) bool { return srv.run == run })[0]
	followers := filter(w.servers, func(srv *server) bool {
		return srv != leader && srv.hasLog() && leader.transport.addressOf(srv.id) == srv.addr
	})
	if len(followers) == 0 {
		return leader, nil
	}
	return leader, pick(w.history, followers)
}

// moveUnheard moves a member, and reports whether the leader has recorded that. The record stays
// unacknowledged until the caller clears w.heldMove.
func (w *twins) moveUnheard(leader, member *server) bool {
	w.heal()
	w.heldMove.Store(&heldMove{leader.transport, member.drive, member.addr, w.oneIn(3)})
	w.startAt(moved, member, w.newAddress(member.id))
	if !happensSoon(func() bool { return leader.transport.addressOf(member.id) == member.addr }) {
		return false
	}
	w.note(moveUnacknowledged, member, "on", leader)
	time.Sleep(pick(w.history, pauses[:3])) // the record may reach the other members
	return true
}

// hasRivalLed reports whether another machine has led between the given term and leader's own.
func (w *twins) hasRivalLed(leader *server, since uint64) bool {
	for term := since; term < leader.run.CurrentTerm(); term++ {
		if machine, ok := w.leaders.Load(term); ok && machine != leader.drive {
			return true
		}
	}
	return false
}

// happensSoon reports whether a condition comes true within a few election timeouts.
func happensSoon(condition func() bool) bool {
	deadline := time.Now().Add(4 * electionTimeout)
	for !condition() {
		if time.Now().After(deadline) {
			return false
		}
		time.Sleep(electionTimeout / 50)
	}
	return true
}
