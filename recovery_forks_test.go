package raft

import (
	"errors"
	"io"
	"testing"
)

// pickyJournal refuses all snapshots while isRefusing is set.
type pickyJournal struct {
	*journal
	isRefusing *bool
}

func (j pickyJournal) Restore(rc io.ReadCloser) error {
	if *j.isRefusing {
		return errors.New("the FSM refuses")
	}
	return j.journal.Restore(rc)
}

// beginSwitchover gives n2 the tentative base 9@3, and then the older snapshot of the next leader.
func (s *stage) beginSwitchover() *stage {
	const older = "deliver n3 n2 snapshot term=4 last=5@2 older"
	s.perform("cluster 3", "deliver n1 n2 snapshot term=3 last=9@3 own", "deliver n3 n2 append term=4 prev=9@4", older, older)
	if s.node("n2").raft.forks.switchover == nil {
		s.t.Fatalf("no switchover has begun:\n%s", &s.log)
	}
	return s
}

const completeSwitchover = "deliver n3 n2 append term=4 prev=5@2 6@4"

func TestFailedSwitchoverReturnsToTheFormerBase(t *testing.T) {
	for _, fault := range []string{"fail n2 close enospc", "fail n2 set eio", "fail n2 store enospc", "FSM"} {
		t.Run(fault, func(t *testing.T) {
			s, isRefusing := newStage(t), false
			s.newFSM = func(n *simNode) FSM { return pickyJournal{n.fsm, &isRefusing} }
			s.beginSwitchover()
			if isRefusing = fault == "FSM"; !isRefusing {
				s.perform(fault)
			}
			s.expect("n2→n3 error: ", completeSwitchover)
			if n := s.node("n2").raft; n != nil && n.log.last != (entryID{9, 3}) {
				t.Errorf("the log ends at %v, want the former base", n.log.last)
			}
			isRefusing = false
			s.expect("last=9@3 durable=9 commit=9 applied=[own]", "crash n2", "fail n2 set ok", "start n2", "status n2")
		})
	}
}

func TestSnapshotOlderThanReplacedBaseIsRefused(t *testing.T) {
	s := newStage(t).beginSwitchover()
	s.expect("ok term=4 last=6", completeSwitchover)
	s.expect("last=6@4 durable=6 commit=5 applied=[older]", "deliver n1 n2 snapshot term=5 last=8@2 x", "status n2")
	s.expect("applied=[y]", "deliver n1 n2 snapshot term=5 last=12@5 y", "status n2")
}

// At the next start a second such snapshot would pass for a recovery (R43).
func TestMarkedSoleVoterDoesNotRepeatItsSnapshot(t *testing.T) {
	s := newStage(t).perform("cluster 1", "deliver n2 n1 snapshot term=3 last=9@3 a", "deliver n2 n1 append term=3 prev=9@3 commit=9")
	s.expect(ErrNothingNewToSnapshot.Error(), "snapshot n1", "results")
	s.expect("n1 Follower  term=3", "crash n1", "start n1", "timeout n1", "status n1")
}

func TestOnlyAnotherSnapshotEndsASwitchover(t *testing.T) {
	s := newStage(t).beginSwitchover()
	s.expect("last=5@2", "deliver n3 n2 snapshot term=4 last=5@2 older", "status n2")
	s.expect("last=9@3 durable=9 commit=9 applied=[own]", "deliver n3 n2 snapshot term=4 last=7@4 newer", "status n2")
	s.expect("applied=[newer]", "deliver n3 n2 snapshot term=4 last=7@4 newer", "status n2")
}

func TestUnprovenEntriesGiveWayToASnapshot(t *testing.T) {
	s := newStage(t).perform("cluster 3", "deliver n1 n2 append term=5 prev=1@1 2@2,3@2 commit=3")
	s.expect("applied=[x]", "deliver n1 n2 snapshot term=5 last=3@4 x", "status n2")
}
