package main

import (
	"bytes"
	"errors"
	"fmt"
	"runtime"
	"time"

	"github.com/hashicorp/raft"
)

// This file has the scenarios about the log store, the stable store and the FSM.
var storage = []scenario{
	{"D4a", "an FSM answers a batch with too few results", shortBatch},
	{"D4b", "reading a committed entry from the store fails for a while", unreadableEntry},
	{"D4c", "the FSM cannot restore the snapshot that a user gave", failedUserRestore},
	{"D5", "a LogCache of 512 entries has seen 512 entries of 1 MiB", cacheOfLargeEntries},
	{"D8", "a StableStore wraps its \"not found\"", wrappedNotFound},
	{"D10", "TrailingLogs is 0; a snapshot, a restart, a new follower", noTrailingLogs},
}

// shortFSM is a faulty BatchingFSM that returns one result too few for each batch.
type shortFSM struct{ *machine }

func (f shortFSM) ApplyBatch(entries []*raft.Log) []any {
	for _, entry := range entries {
		f.machine.Apply(entry)
	}
	return make([]any, len(entries)-1)
}

// Hazard D4: If an FSM returns too few results for a batch, the library must fail the command's
// future instead of crashing the process.
func shortBatch(s *stage) {
	n := s.server("n").timeouts(100 * time.Millisecond).holds(logOf(voters("n"))...)
	n.fsm = shortFSM{n.machine}
	n.start()
	s.await("the node to lead", func() bool { return n.State() == raft.Leader })
	if s.mustEnd(n.Apply([]byte("x"), 0).Error, "Apply") == nil {
		s.violated("success without a result")
	}
}

// Hazard D4: A follower's store briefly fails to read committed entries. The follower must apply
// them once the store works again.
func unreadableEntry(s *stage) {
	n := s.server("n").holds(logOf(voters("n", "lead", "c"), commandsOf(2, 20, 1, "x")...)...).start()
	lead := s.peer("lead")
	n.disk.logs.before(func(op operation) error {
		if op.name == "get" {
			return errors.New("input buffer too small")
		}
		return nil
	})
	lead.tryAppend(n, 2, 20, 1, 20)
	time.Sleep(settle)
	n.disk.logs.before(nil)
	if !within(prompt, func() bool {
		lead.tryAppend(n, 2, 20, 1, 20)
		return len(n.machine.commands()) == 19
	}) {
		s.violated("the store works again, but the entries are not applied")
	}
}

// Hazard D4: If the FSM fails to restore a user's snapshot, Restore must return an error, and not
// crash the process.
func failedUserRestore(s *stage) {
	n := s.server("n").timeouts(100 * time.Millisecond).holds(logOf(voters("n"))...).start()
	s.await("the node to lead", func() bool { return n.State() == raft.Leader })
	n.settled()
	n.machine.failRestore(errors.New("disk full"))
	state := encodeState("x")
	meta := &raft.SnapshotMeta{Version: 1, Size: int64(len(state))}
	err := s.mustEnd(func() error { return n.Restore(meta, bytes.NewReader(state), patience) }, "Restore")
	if err == nil {
		s.violated("Restore reports success")
	}
}

// forgetful is a log store that discards all entries, so that only the LogCache in front of it uses
// memory for them.
type forgetful struct{ raft.LogStore }

func (forgetful) StoreLogs([]*raft.Log) error { return nil }

// Hazard D5: A LogCache must limit its size in bytes, and not only in entries.
func cacheOfLargeEntries(s *stage) {
	cache, err := raft.NewLogCache(512, forgetful{raft.NewInmemStore()})
	s.must(err)
	for i := range uint64(512) {
		s.must(cache.StoreLogs([]*raft.Log{{Index: i + 1, Term: 1, Data: make([]byte, 1<<20)}}))
	}
	runtime.GC()
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	runtime.KeepAlive(cache)
	if got := memory.HeapAlloc >> 20; got > 128 {
		s.violated("the cache holds more than %d MiB", 128*(got/128))
	}
}

// Hazard D8: A new node must start even if its StableStore reports a missing key with a wrapped
// error.
func wrappedNotFound(s *stage) {
	n := s.server("n")
	n.disk.stable.missing = fmt.Errorf("key: %w", raft.ErrLogNotFound)
	if err := n.tryStart(); err != nil {
		s.violated("NewRaft fails: %v", err)
	}
}

// Hazard D10: With TrailingLogs 0 the log is empty after a snapshot. The server must still restart,
// lead, and bring a new follower up to date.
func noTrailingLogs(s *stage) {
	n := s.server("n").timeouts(100 * time.Millisecond).holds(logOf(voters("n"))...)
	n.conf.TrailingLogs = 0
	n.start()
	s.await("the node to lead", func() bool { return n.State() == raft.Leader })
	for range 5 {
		s.succeed(n.Apply([]byte("x"), 0))
	}
	s.succeed(n.Snapshot())
	s.succeed(n.Shutdown())

	again := n.restarted(n.disk).timeouts(100 * time.Millisecond)
	again.conf.TrailingLogs = 0
	if err := again.tryStart(); err != nil {
		s.violated("NewRaft fails: %v", err)
	}
	if !within(prompt, func() bool { return again.State() == raft.Leader }) {
		s.violated("the server never leads again")
	}
	s.succeed(again.Apply([]byte("y"), 0))
	again.shown("x", "x", "x", "x", "x", "y")
	d := s.peer("d")
	d.behave(func(req any) (any, error) { // the new follower has no entries
		a, ok := req.(*raft.AppendEntriesRequest)
		if ok && a.PrevLogEntry > 0 && d.seen.count(isSnapshot) == 0 {
			return d.refuse(a, 0), nil
		}
		return nil, nil
	})
	s.succeed(again.AddNonvoter(d.id, d.addr, 0, patience))
	if !within(prompt, func() bool { return d.seen.count(carriesData("y")) > 0 || d.seen.count(isSnapshot) > 0 }) {
		s.violated("the new follower gets nothing")
	}
}
