//go:build extensions

package main

import (
	"time"

	"github.com/hashicorp/raft"
)

// This file has the scenarios about RestoreCommittedLogs, which hashicorp/raft v1.7.3 lacks.
var commitTracking = []scenario{
	{"D6a", "RestoreCommittedLogs with 9,000 committed entries", manyCommitted},
	{"D6b", "RestoreCommittedLogs and a restart", committedConfiguration},
}

// tracking returns a server whose log store tracks the commit index.
func (s *stage) tracking() (*server, *raft.InmemCommitTrackingStore) {
	n := s.server("n").timeouts(100 * time.Millisecond)
	store := raft.NewInmemCommitTrackingStore()
	n.tracker = store
	n.conf.RestoreCommittedLogs = true
	return n, store
}

// Hazard D6: With RestoreCommittedLogs, NewRaft must apply all committed entries and return, even
// if there are thousands.
func manyCommitted(s *stage) {
	const last = 9000
	n, store := s.tracking()
	s.must(store.StoreLogs(logOf(voters("n"), commandsOf(2, last, 1, "x")...)))
	s.must(store.StageCommitIndex(last))
	n.inTerm(1)
	started := make(chan error, 1)
	go func() { started <- n.tryStart() }()
	if !within(prompt, func() bool { return len(started) > 0 }) {
		s.hangs("NewRaft")
	}
	s.must(<-started)
	if got := len(n.machine.commands()); got < last-1 {
		s.violated("fewer than the %d commands are applied when NewRaft returns", last-1)
	}
}

// Hazard D6: With RestoreCommittedLogs, a server must still find its configuration among the
// committed entries.
func committedConfiguration(s *stage) {
	n, store := s.tracking()
	s.must(store.StoreLogs(logOf(voters("n"), commandsOf(2, 5, 1, "x")...)))
	s.must(store.StageCommitIndex(5))
	n.inTerm(1).start()
	if !within(prompt, func() bool { return n.State() == raft.Leader }) {
		s.violated("the server knows of no configuration any more, and never leads")
	}
}
