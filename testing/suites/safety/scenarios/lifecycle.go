package main

import (
	"time"

	"github.com/hashicorp/raft"
)

// This file has the scenarios about futures, and about starting and stopping a node.
var lifecycle = []scenario{
	{"L14a", "commands are committed and not yet applied when Shutdown is called", pendingAtShutdown},
	{"L14b", "calls after Shutdown", callsAfterShutdown},
	{"A2", "NewRaft with a Config that was used with the function GetConfiguration", spoiltConfig},
	{"A17", "two goroutines wait for the future of a command that fails", sharedFuture},
}

// Hazard L14: Shutdown is called while the FSM is busy with the first command. Every future must
// complete, with or without an error.
func pendingAtShutdown(s *stage) {
	n := s.server("n").timeouts(100 * time.Millisecond).holds(logOf(voters("n"))...).start()
	s.await("the node to lead", func() bool { return n.State() == raft.Leader })
	n.settled()
	n.machine.applying.shut()
	var futures []raft.Future
	for i := range uint64(10) {
		futures = append(futures, n.Apply([]byte("x"), 0))
		s.await("the commit", func() bool { return n.CommitIndex() >= 4+i })
	}
	s.await("the FSM", n.machine.applying.held)
	down := n.Shutdown()
	time.Sleep(settle)
	n.machine.applying.open()
	_ = s.mustEnd(down.Error, "Shutdown")
	s.allEnd("Apply", futures)
}

// Hazard L14: Every call after Shutdown must complete. The scenario repeats each call, because a
// faulty library does not hang every time.
func callsAfterShutdown(s *stage) {
	n := s.server("n").timeouts(100 * time.Millisecond).holds(logOf(voters("n"))...)
	n.conf.BatchApplyCh = true
	n.start()
	s.await("the node to lead", func() bool { return n.State() == raft.Leader })
	s.succeed(n.Shutdown())
	for _, call := range []struct {
		name string
		do   func() raft.Future
	}{
		{"Apply", func() raft.Future { return n.Apply(nil, 0) }},
		{"Barrier", func() raft.Future { return n.Barrier(0) }},
		{"VerifyLeader", n.VerifyLeader},
		{"LeadershipTransfer", n.LeadershipTransfer},
		{"Snapshot", func() raft.Future { return n.Snapshot() }},
		{"AddVoter", func() raft.Future { return n.AddVoter("b", "b", 0, 0) }},
	} {
		var futures []raft.Future
		for range 20 {
			futures = append(futures, call.do())
		}
		s.allEnd(call.name, futures)
	}
}

// allEnd fails the scenario if one of the futures does not complete.
func (s *stage) allEnd(call string, futures []raft.Future) {
	hung := make(chan bool, len(futures))
	for _, f := range futures {
		go func() {
			_, ended := ends(prompt/2, f.Error)
			hung <- !ended
		}()
	}
	count := 0
	for range futures {
		if <-hung {
			count++
		}
	}
	if count > 0 {
		s.hangs("%s: futures wait for ever", call)
	}
}

// Hazard A2: The function GetConfiguration only inspects the stores, and must not modify the Config
// that NewRaft gets afterwards.
func spoiltConfig(s *stage) {
	n := s.server("n").timeouts(100 * time.Millisecond).holds(logOf(voters("n"))...)
	_, err := raft.GetConfiguration(n.conf, n.fsm, n.disk.logs, n.disk.stable, n.disk.snaps, n.transport)
	s.must(err)
	n.start()
	if !within(prompt, func() bool { return n.State() == raft.Leader }) {
		s.violated("the node never does anything")
	}
}

// Hazard A17: Two goroutines wait on the future of a failed command, and both must get the error.
func sharedFuture(s *stage) {
	n := s.server("n").holds(logOf(voters("n", "b", "c"))...).start()
	b, c := s.peer("b"), s.peer("c")
	n.leads(b)
	n.settled()
	b.behave(silent)
	c.behave(silent)
	failing := n.Apply([]byte("x"), 0)
	results := make(chan error, 2)
	for range 2 {
		go func() { results <- failing.Error() }()
	}
	time.Sleep(settle) // lets both goroutines start waiting
	c.heartbeat(n, n.CurrentTerm()+1)
	for range 2 {
		if <-results == nil {
			s.violated("one of the goroutines is told that the command succeeded")
		}
	}
}
