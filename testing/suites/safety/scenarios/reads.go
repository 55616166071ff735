package main

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// This file has the scenarios about VerifyLeader, and about when a leader must step down.
var reads = []scenario{
	{"S4", "a leader that has lost all voters, but not two non-voters, verifies its leadership", nonvotersConfirm},
	{"S5", "heartbeats sent before VerifyLeader was called are answered after it", oldAnswersConfirm},
	{"S6", "VerifyLeader right after an election, with an entry that was acknowledged by the leader before", readBeforeOwnEntry},
	{"S12", "all followers are gone; what was pipelined to them fails", failureIsContact},
	{"S13", "appends get no answer, heartbeats are answered with a newer term", heartbeatAnswers},
}

// Hazard S4: Answers from non-voters must not confirm a leader that has lost all other voters.
func nonvotersConfirm(s *stage) {
	n := s.server("n").timeouts(2 * time.Second).holds(logOf(withNonvoters(voters("n", "b", "c"), "x", "y"))...).start()
	b, c := s.peer("b"), s.peer("c")
	s.peer("x")
	s.peer("y")
	n.leads(b)
	n.settled()
	b.behave(silent)
	c.behave(silent)
	if s.mustEnd(func() error { return n.VerifyLeader().Error() }, "VerifyLeader") == nil {
		s.violated("VerifyLeader succeeded without any other voter")
	}
}

// Hazard S5: VerifyLeader must not succeed on answers to heartbeats that were sent before the call,
// because the followers may have elected another leader since. Here the followers answer all later
// heartbeats with a newer term.
func oldAnswersConfirm(s *stage) {
	n := s.server("n").timeouts(time.Second).holds(logOf(voters("n", "b", "c"))...).start()
	b, c := s.peer("b"), s.peer("c")
	n.leads(b)
	n.settled()
	newer := n.CurrentTerm() + 1
	var slow gate
	slow.shut()
	held := make(chan struct{}, 2)
	for _, p := range []*peer{b, c} {
		var later atomic.Bool
		p.behave(func(req any) (any, error) {
			a, ok := req.(*raft.AppendEntriesRequest)
			switch {
			case !ok:
				return nil, nil
			case !isHeartbeat(req):
				return nil, errRefused
			case later.Swap(true):
				slow.pass()
				return p.ahead(newer), nil
			default:
				held <- struct{}{}
				slow.pass()
				return p.accept(a), nil
			}
		})
	}
	<-held
	<-held
	verified := n.VerifyLeader()
	time.Sleep(settle) // let the call reach the node's main loop
	slow.open()
	if s.mustEnd(verified.Error, "VerifyLeader") == nil {
		s.violated("VerifyLeader was confirmed by answers to older requests")
	}
}

// Hazard S6: The leader of term 1 acknowledged entry 2. The new leader has that entry, but cannot
// know that it is committed until an entry of the new term is committed too. The followers delay
// that commit. VerifyLeader must not succeed before entry 2 is applied.
func readBeforeOwnEntry(s *stage) {
	n := s.server("n").holds(logOf(voters("n", "b", "c"), command(2, 1, "acknowledged"))...).start()
	b, c := s.peer("b"), s.peer("c")
	var slow gate
	slow.shut()
	for _, p := range []*peer{b, c} {
		p.behave(func(req any) (any, error) {
			if isAppend(req) {
				slow.pass()
			}
			return nil, nil
		})
	}
	n.leads(b)
	done := make(chan error, 1)
	go func() { done <- n.VerifyLeader().Error() }()
	within(10*settle, func() bool { return len(done) > 0 })
	if len(done) == 0 {
		slow.open()
	}
	s.must(<-done)
	if len(n.machine.commands()) == 0 {
		s.violated("VerifyLeader succeeded, and a read of the FSM misses an acknowledged entry")
	}
}

// Hazard S12: A request is pending in a pipeline, and fails some time after the follower has become
// unreachable. The leader must not count that failure as contact with the follower.
func failureIsContact(s *stage) {
	n := s.server("n").timeouts(2 * time.Second).holds(logOf(voters("n", "b"))...)
	n.end.pipelining = true
	n.start()
	b := s.peer("b")
	n.leads(b)
	n.settled()
	contacts := make(chan raft.Observation, 1000)
	n.RegisterObserver(raft.NewObserver(contacts, false, func(o *raft.Observation) bool {
		_, failed := o.Data.(raft.FailedHeartbeatObservation)
		return failed
	}))
	// The first write makes the leader switch to the pipeline, so that the second write is
	// pending in it.
	var slow gate
	b.behave(func(req any) (any, error) {
		if isHeartbeat(req) {
			return nil, nil
		}
		slow.pass()
		return nil, nil
	})
	s.succeed(n.Apply([]byte("x"), 0))
	slow.shut()
	n.Apply([]byte("y"), 0)
	s.await("the entry under way", slow.held)

	b.behave(func(req any) (any, error) {
		if isAppend(req) {
			slow.pass()
		}
		return nil, errRefused
	})
	s.net.cut(n.addr, b.addr)
	last := time.Now() // nothing is answered from here on
	time.Sleep(settle)
	b.Close() // fails the pending request
	for {
		select {
		case o := <-contacts:
			failed := o.Data.(raft.FailedHeartbeatObservation)
			if failed.LastContact.After(last.Add(settle / 2)) {
				s.violated("the failure of a request counted as contact")
			}
		case <-time.After(10 * time.Millisecond):
			if n.State() != raft.Leader {
				return
			}
		}
	}
}

// Hazard S13: A leader must step down if the answers to its heartbeats name a newer term, even
// though its appends get no answer.
func heartbeatAnswers(s *stage) {
	n := s.server("n").timeouts(time.Second).holds(logOf(voters("n", "b", "c"))...).start()
	b, c := s.peer("b"), s.peer("c")
	n.leads(b)
	n.settled()
	newer := n.CurrentTerm() + 5
	for _, p := range []*peer{b, c} {
		p.seen.forget()
		p.behave(func(req any) (any, error) {
			if isHeartbeat(req) {
				return p.ahead(newer), nil
			}
			return nil, errRefused
		})
	}
	const enough = 10
	told := func() bool { return b.seen.count(isHeartbeat) > enough && c.seen.count(isHeartbeat) > enough }
	s.await("the answers or the end of the leadership", func() bool { return told() || n.State() != raft.Leader })
	if n.State() == raft.Leader {
		s.violated("the leader stays in office after %d answers from each follower that name a newer term", enough)
	}
}
