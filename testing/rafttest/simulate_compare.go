package rafttest

import (
	"bytes"
	"fmt"
	"io"
	"sort"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// This file compares the outcome of a simulation with replays of its log.

// compare checks that the clients' history is linearizable, and that each member's final FSM equals
// a replay of the log. Further replays run much later in virtual time. That exposes an FSM that
// depends on the clock, even if the FSM uses only a coarse value such as the date.
func (s *simulation) compare() {
	shown := s.journal.entries()
	missing, diff := s.compareServers(shown)
	s.closeFSMs()
	if s.differsLater(shown) && diff == "" {
		diff = "between a replay of the log and a later one"
	}
	if err := s.model().Check(s.history.Operations(), s.journal.commands()); err != nil {
		s.fail(err)
		return
	}
	for _, v := range missing {
		s.fail(v)
	}
	if diff != "" {
		s.fail(violation(differentFSM, "%s\n%s%s", diff, s.origin(shown), s.encodingHint))
	}
}

// compareServers returns a violation for each member that lacks entries, and describes how the others
// differ from a replay of the log.
func (s *simulation) compareServers(log []raft.Log) (missing []*Violation, diff string) {
	replayed := s.replay(log)
	var differing []*simServer
	for _, sv := range s.servers() {
		switch fsm := sv.last; {
		case !s.members[sv.ID()]:
		case fsm.number != s.journal.number():
			missing = append(missing, violation(entriesMissing, "%s has %d entries in its FSM at %d, others %d", sv.ID(), fsm.number, fsm.last, s.journal.number()))
		case !s.opts.SameState(fsm.FSM, replayed):
			differing = append(differing, sv)
		}
	}
	if len(differing) > 0 {
		first := differing[0]
		diff = fmt.Sprintf("on %d servers; %s has %s", len(differing), first.ID(), sim.StatesApart(first.last.FSM, replayed))
	}
	return missing, diff
}

// openTime is how long a replay's own goroutines get to change its state. It is far less than
// muchLater, because each tick of a ticker takes real time.
const openTime = 6 * time.Hour

// differsLater reports whether replays of a log differ if openTime or muchLater passes between them.
// If a snapshot can carry the first one's state, no FSM stays open for the long time.
func (s *simulation) differsLater(log []raft.Log) bool {
	s.closeReplays()
	early := s.replay(log)
	time.Sleep(openTime)
	if !s.opts.SameState(early, s.replay(log)) {
		return true
	}
	snapshot, ok := trySnapshot(early)
	if copied := s.newReplay(); !ok || !tryRestore(copied, snapshot) || !s.opts.SameState(copied, early) {
		time.Sleep(muchLater)
		return !s.opts.SameState(early, s.replay(log))
	}
	s.closeReplays()
	time.Sleep(muchLater)
	restored := s.newReplay()
	if !tryRestore(restored, snapshot) {
		return true
	}
	time.Sleep(openTime) // its goroutines may now find that something has expired
	late := s.replay(log)
	// Snapshot and Restore may drop what has expired, so both FSMs must have gone through them.
	return !s.opts.SameState(restored, late) && !s.opts.SameState(s.copyOf(restored), s.copyOf(late))
}

// copyOf returns a new FSM that has restored a snapshot of fsm, or fsm itself if that fails.
func (s *simulation) copyOf(fsm raft.FSM) raft.FSM {
	snapshot, ok := trySnapshot(fsm)
	if copied := s.newReplay(); ok && tryRestore(copied, snapshot) {
		return copied
	}
	return fsm
}

// origin returns a hint about why FSMs have diverged. If two replays of the log differ, a long time
// apart, origin finds the first command that makes them differ.
func (s *simulation) origin(log []raft.Log) string {
	differs := func(entries int) bool { return s.differsLater(log[:entries]) }
	if !differs(len(log)) {
		return "two replays of the log give the same: look at Snapshot and Restore, and at what is shared between FSMs"
	}
	at := sort.Search(len(log)-1, func(i int) bool { return differs(i + 1) })
	return fmt.Sprintf("two replays of the log also differ, starting at %s\n%s", entryString(&log[at]), usualCauses)
}

// model returns the reference for the linearizability check, built from the user's FSM and
// callbacks.
func (s *simulation) model() Model {
	return Model{NewFSM: s.newReplay, Read: s.opts.Read, Equal: s.opts.Equal, unmarked: true}
}

// newReplay makes an FSM for a replay of the log, and registers it for closing.
func (s *simulation) newReplay() raft.FSM {
	fsm := s.opts.NewFSM()
	s.replays = append(s.replays, fsm)
	return fsm
}

// replay applies entries to a new FSM.
func (s *simulation) replay(log []raft.Log) raft.FSM {
	fsm := s.newReplay()
	for _, e := range log {
		s.model().apply(fsm, e)
	}
	return fsm
}

func (s *simulation) closeReplays() {
	for _, fsm := range s.replays {
		s.check(sim.CloseFSM(fsm))
	}
	s.replays = nil
}

// tryRestore reports whether fsm has restored a snapshot without an error or a panic.
func tryRestore(fsm raft.FSM, snapshot []byte) bool {
	return caught(func() error { return restoreAny(fsm, io.NopCloser(bytes.NewReader(snapshot))) }) == nil
}
