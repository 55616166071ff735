package main

import (
	"bytes"
	"errors"
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// This file has the scenarios about installing snapshots, and their effect on the log.
var snapshots = []scenario{
	{"S7a", "a late InstallSnapshot of entry 10 reaches a server that has applied 50", olderSnapshot},
	{"S8a", "a snapshot is installed below a tail that conflicts with it", snapshotBelowStaleTail},
	{"S8b", "a snapshot is installed over a conflicting log; then this server leads a follower that is behind", staleLogReplicated},
	{"L16a", "a vote is asked for while a snapshot is being received", voteDuringIntake},
	{"L16b", "a vote is asked for while the FSM restores a snapshot", voteDuringRestore},
	{"H38", "the FSM fails to restore a received snapshot; entries come that would have followed before it", appliedToBrokenState},
	{"H16", "a snapshot was installed on a blank server and nothing happens afterwards: no snapshots", snapshotLoop},
}

// Hazard S7: A late, older snapshot must not move the FSM or the applied index backward.
func olderSnapshot(s *stage) {
	conf := voters("n", "lead", "c")
	n := s.server("n").holds(logOf(conf, commandsOf(2, 50, 1, "x")...)...).start()
	lead := s.peer("lead")
	lead.append(n, 2, 50, 1, 50)
	s.await("49 commands in the FSM", func() bool { return len(n.machine.commands()) == 49 })
	s.await("an applied index of 50", func() bool { return n.AppliedIndex() == 50 })
	lead.sendSnapshot(n, 2, 10, 1, conf, "x-2", "x-3", "…")
	if got := len(n.machine.commands()); got != 49 {
		s.violated("the FSM went back from 49 commands to %d", got)
	}
	if got := n.AppliedIndex(); got < 50 {
		s.violated("the applied index went back from 50 to %d", got)
	}
}

// Hazard S8: After a snapshot the follower must accept the next entry, despite its own conflicting
// entries. Otherwise the leader resends the same snapshot for ever.
func snapshotBelowStaleTail(s *stage) {
	conf := voters("n", "lead", "c")
	n := s.server("n").holds(logOf(conf, commandsOf(2, 50, 3, "stale")...)...).start()
	lead := s.peer("lead")
	lead.sendSnapshot(n, 5, 40, 5, conf, "good")
	if resp := lead.append(n, 5, 40, 5, 41, command(41, 5, "next")); !resp.Success {
		s.violated("right after the snapshot of entry 40 the follower refuses entry 41: the leader has to send the snapshot again, for ever")
	}
	n.shown("good", "next")
}

// Hazard S8: A snapshot replaces a deposed leader's entries. When the server later leads, it must
// not replicate those entries.
func staleLogReplicated(s *stage) {
	conf := voters("n", "lead", "behind")
	good, old := commandsOf(2, 44, 1, "good"), commandsOf(45, 150, 3, "stale")
	n := s.server("n").holds(logOf(conf, append(good, old...)...)...).start()
	lead, behind := s.peer("lead"), s.peer("behind")
	lead.sendSnapshot(n, 5, 300, 5, conf, "state")
	lead.append(n, 5, 300, 5, 301, command(301, 5, "next"))

	// The peer named behind has only the first 44 entries, so the server must bring it up to date.
	var reached atomic.Bool
	behind.behave(func(req any) (any, error) {
		switch req := req.(type) {
		case *raft.AppendEntriesRequest:
			if !reached.Load() && (req.PrevLogEntry > 44 || req.PrevLogTerm > 1) {
				return behind.refuse(req, 44), nil
			}
		case *raft.InstallSnapshotRequest:
			reached.Store(true)
		}
		return nil, nil
	})
	n.leads(lead)
	fromDead := carries(func(entry *raft.Log) bool { return stale(string(entry.Data)) })
	s.await("the follower to be sent something of use", func() bool {
		return behind.seen.count(isSnapshot) > 0 || behind.seen.count(fromDead) > 0
	})
	if got := behind.seen.count(fromDead); got > 0 {
		s.violated("the server sent entries that were never committed, and that its own snapshot contradicts")
	}
}

// Hazard L16: A server must answer a vote request while the stream of an incoming snapshot is
// stalled.
func voteDuringIntake(s *stage) {
	conf := voters("n", "lead", "c")
	n := s.server("n").holds(logOf(conf)...).start()
	lead, c := s.peer("lead"), s.peer("c")
	body, sender := io.Pipe()
	go lead.trySnapshot(n, lead.snapshotRequest(2, 100, 2, conf, 1000), body)
	_, err := sender.Write(make([]byte, 10)) // returns once the server has read the bytes
	s.must(err)
	s.must(s.mustEnd(func() error { return c.asksAsTarget(n, 3, 100, 2) }, "a vote request while a snapshot stands still"))
}

// Hazard L16: A server must answer a vote request while its FSM restores a snapshot.
func voteDuringRestore(s *stage) {
	conf := voters("n", "lead", "c")
	n := s.server("n").holds(logOf(conf)...).start()
	lead, c := s.peer("lead"), s.peer("c")
	n.machine.restoring.shut()
	state := encodeState("x")
	go lead.trySnapshot(n, lead.snapshotRequest(2, 100, 2, conf, len(state)), bytes.NewReader(state))
	s.await("the restore", n.machine.restoring.held)
	s.must(s.mustEnd(func() error { return c.asksAsTarget(n, 3, 100, 2) }, "a vote request while the FSM restores"))
}

// asksAsTarget sends a vote request that is marked as part of a leadership transfer. Without that
// flag, a voter that still has a leader would refuse the request.
func (p *peer) asksAsTarget(to *server, term, last, lastTerm uint64) error {
	req := p.voteRequest(term, last, lastTerm)
	req.LeadershipTransfer = true
	return p.RequestVote(to.id, to.addr, req, new(raft.RequestVoteResponse))
}

// Hazard H16: After a server installs a snapshot, its last log index is lower than the snapshot's
// index. The server must not mistake that difference for a large number of new entries. Otherwise
// it would take one snapshot after another.
func snapshotLoop(s *stage) {
	conf := voters("n", "lead", "c")
	n := s.server("n")
	n.conf.SnapshotInterval = settle / 10
	made := &countingSnapshots{SnapshotStore: n.disk.snaps}
	n.disk.snaps = made
	n.start()
	lead := s.peer("lead")
	lead.sendSnapshot(n, 2, 100, 2, conf, "x")
	before := made.created.Load()
	if within(5*settle, func() bool { return made.created.Load() > before+2 }) {
		s.violated("the server takes one snapshot after the other")
	}
}

// Hazard H38: The FSM has failed to restore a snapshot and has lost its state. The server must not
// apply any entry to that FSM.
func appliedToBrokenState(s *stage) {
	conf := voters("n", "lead", "c")
	n := s.server("n").holds(logOf(conf, commandsOf(2, 5, 1, "x")...)...).start()
	lead := s.peer("lead")
	lead.append(n, 2, 5, 1, 5)
	n.shown("x-2", "x-3", "x-4", "x-5")
	n.machine.failRestore(errors.New("out of memory"))
	state := encodeState("x-2", "x-3", "x-4", "x-5", "…")
	go lead.trySnapshot(n, lead.snapshotRequest(2, 10, 2, conf, len(state)), bytes.NewReader(state))
	s.await("the restore", func() bool { return len(n.machine.commands()) == 0 })
	go lead.tryAppend(n, 2, 5, 1, 7, commandsOf(6, 7, 2, "x")...)
	if within(5*settle, func() bool { return len(n.machine.commands()) > 0 }) {
		s.violated("the FSM has lost its state, and is given %q", n.machine.commands()[0])
	}
}
