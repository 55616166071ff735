package raft

import (
	"cmp"
	"errors"
	"io"
	"slices"
	"syscall"
	"testing"
)

// This file tests how a server gives up a state that its cluster has abandoned (R39).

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

// beginStateReplacement gives n2 the unconfirmed base 9@3, and then the older snapshot of the next
// leader, which ends at the entry last.
func (s *stage) beginStateReplacement(last string) *stage {
	older := "deliver n3 n2 snapshot term=4 last=" + last + " older"
	s.perform("cluster 3", "deliver n1 n2 snapshot term=3 last=9@3 own", "deliver n3 n2 append term=4 prev=9@4", older, older)
	if s.node("n2").raft.historyGuard.stateReplacement == nil {
		s.t.Fatalf("no state replacement has begun:\n%s", &s.log)
	}
	return s
}

const completeReplacement = "deliver n3 n2 append term=4 prev=5@2 6@4"

func TestFailedStateReplacementReturnsToTheFormerBase(t *testing.T) {
	for _, fault := range []string{"fail n2 close enospc", "fail n2 set eio", "fail n2 store enospc", "FSM"} {
		t.Run(fault, func(t *testing.T) {
			s, isRefusing := newStage(t), false
			s.newFSM = func(n *simNode) FSM { return pickyJournal{n.fsm, &isRefusing} }
			s.beginStateReplacement("5@2")
			if isRefusing = fault == "FSM"; !isRefusing {
				s.perform(fault)
			}
			s.expect("n2→n3 error: ", completeReplacement)
			if n := s.node("n2").raft; n != nil && n.log.last != (entryID{9, 3}) {
				t.Errorf("the log ends at %v, want the former base", n.log.last)
			}
			isRefusing = false
			s.expect("last=9@3 durable=9 commit=9 applied=[own]", "crash n2", "fail n2 set ok", "start n2", "status n2")
		})
	}
}

func TestSnapshotOlderThanReplacedBaseIsRefused(t *testing.T) {
	s := newStage(t).beginStateReplacement("5@2")
	s.expect("ok term=4 last=6", completeReplacement)
	s.expect("last=6@4 durable=6 commit=5 applied=[older]", "deliver n1 n2 snapshot term=5 last=8@2 x", "status n2")
	s.expect("applied=[y]", "deliver n1 n2 snapshot term=5 last=12@5 y", "status n2")
}

// The replaced snapshot has a state that the cluster has abandoned. A start that can't use a newer
// snapshot must not fall back to it, and delete the entries that contradict it.
func TestStartDoesNotFallBackToAReplacedSnapshot(t *testing.T) {
	for isRoomy, want := range map[bool]string{
		true:  "last=6@4 durable=6 commit=5 applied=[older]",
		false: "applied=[newer]", // the store has dropped the older one, so the FSM gets the refused one again
	} {
		s, isRefusing := newStage(t), false
		s.newFSM = func(n *simNode) FSM { return pickyJournal{n.fsm, &isRefusing} }
		s.beginStateReplacement("5@2").expect("ok term=4 last=6", completeReplacement)
		s.node("n2").disk.isRoomy, isRefusing = isRoomy, true
		s.expect("n2→n3 error: ", "deliver n3 n2 snapshot term=4 last=12@4 newer")
		isRefusing = false
		s.expect(want, "crash n2", "start n2", "status n2")
	}
}

// A start that returns to the server's own snapshot may crash too. The record must not then say that
// the replacement is over, even if the store has renamed that snapshot.
func TestReturnFromAStateReplacementSurvivesASecondCrash(t *testing.T) {
	for _, crash := range []string{"fail n2 delete crash 1", "fail n2 set crash 2"} {
		s := newStage(t).beginStateReplacement("5@2")
		disk := s.node("n2").disk
		for _, lines := range [][]string{{"fail n2 close crash 1", completeReplacement}, {crash, "start n2", "run"}} {
			if s.perform(lines...); s.node("n2").raft != nil {
				t.Fatalf("%q has not crashed the server", lines)
			}
			disk.fail = nil
			disk.snaps[0].meta.ID += "-renamed"
		}
		s.expect("last=9@3 durable=9 commit=9 applied=[own]", "start n2", "status n2")
	}
}

// A higher term at the start means that hashicorp/raft has run since, and keeps the log. A term that
// this server has reached beside an unfinished copy must not count.
func TestUnfinishedCopyIsDiscardedAfterANewTerm(t *testing.T) {
	const (
		entry   = "deliver n3 n2 append term=4 prev=9@2 10@4"
		newTerm = "deliver n3 n2 append term=5 prev=0@0"
	)
	begin := func(t *testing.T) *stage {
		return newStage(t).beginStateReplacement("9@2") // the copy would fit n2's own snapshot too
	}
	returns := func(s *stage) {
		s.node("n2").disk.fail = nil
		s.expect("last=9@3 durable=9 commit=9 applied=[own]", "start n2", "status n2")
	}
	t.Run("the disk is full", func(t *testing.T) {
		s := begin(t)
		s.node("n2").disk.fail = func(op string) error {
			if op == "close" || op == "delete" {
				return syscall.ENOSPC
			}
			return nil
		}
		returns(s.perform(entry, newTerm, "wait 2s n2", "crash n2"))
	})
	t.Run("the disk is full after a crash", func(t *testing.T) {
		s := begin(t).perform("fail n2 close crash 1", entry)
		s.node("n2").disk.fail = nil
		returns(s.perform("fail n2 delete enospc", "start n2", "run", newTerm, "wait 2s n2", "crash n2"))
	})
	t.Run("a crash before the term is stored", func(t *testing.T) {
		s := begin(t).perform("deliver n3 n2 append term=4 prev=9@2 10@3", "fail n2 set crash 2", newTerm)
		if s.node("n2").raft != nil {
			t.Fatal("the server has not crashed")
		}
		returns(s)
	})
}

// A recovery must not continue the server's own snapshot with the leader's entries, and the next
// start must not take the recovery's entry for one of them. The recovery fails at each of its writes
// in turn, and is then repeated.
func TestRecoveryDiscardsAnUnfinishedCopy(t *testing.T) {
	alone := Configuration{[]Server{{Voter, "n2", addrOf("n2")}}}
	for name, newFSM := range map[string]func() FSM{
		"with an FSM":    func() FSM { return new(journal) },
		"without an FSM": func() FSM { return nil },
	} {
		t.Run(name, func(t *testing.T) {
			for good, hasFailed := 0, true; hasFailed; good++ {
				s := newStage(t).stopWithUnfinishedCopy()
				n, writes := s.node("n2"), 0
				run := func() error {
					return RecoverCluster(s.conf(n.id), newFSM(), n.disk, n.disk, n.disk, simTransport{n}, alone)
				}
				n.disk.fail = func(string) error {
					if writes++; writes > good {
						return syscall.EIO
					}
					return nil
				}
				err := run()
				n.disk.fail, hasFailed = nil, writes > good
				if err != nil && hasFailed {
					err = run()
				}
				must(t, err)
				s.perform("crash n1", "crash n3", "start n2", "run", "wait 5s n2", "run")
				if n.raft.state != Leader || !slices.Equal(n.fsm.cmds, []string{"own"}) {
					t.Fatalf("after %d good writes the server is a %v with %v; want it to lead alone with its own state",
						good, n.raft.state, n.fsm.cmds)
				}
			}
		})
	}
}

// The copy may have the last instance of a committed entry, which continues an older snapshot.
func TestFailedRecoveryKeepsAnUnfinishedCopy(t *testing.T) {
	const older = "deliver n3 n2 snapshot term=4 last=5@2 older"
	s := newStage(t).perform("cluster 3", "deliver n1 n2 snapshot term=2 last=6@2 good",
		"deliver n1 n2 snapshot term=3 last=9@3 own", "deliver n3 n2 append term=4 prev=9@4", older, older,
		"fail n2 close crash 1", "deliver n3 n2 append term=4 prev=5@2 6@2 7@2 8@4")
	n, damaged := s.node("n2"), "own"
	fsm, alone := unluckyJournal{new(journal), &damaged}, Configuration{[]Server{{Voter, "n2", addrOf("n2")}}}
	err := RecoverCluster(s.conf(n.id), fsm, n.disk, n.disk, n.disk, simTransport{n}, alone)
	if !errors.Is(err, errOnlyCopy) || len(n.disk.entries) != 3 {
		t.Errorf("the recovery returns %v, and leaves %d entries; want a refusal, and all 3", err, len(n.disk.entries))
	}
}

func TestStoppedServerIsReadWithoutAnUnfinishedCopy(t *testing.T) {
	s := newStage(t).stopWithUnfinishedCopy()
	n := s.node("n2")
	own, err := PlanRecovery(n.disk, n.disk, n.disk, simTransport{n})
	if err != nil || own.LastIndex != 9 || own.LastTerm != 3 {
		t.Errorf("the plan ends at %d@%d (%v); want 9@3, as after a start", own.LastIndex, own.LastTerm, err)
	}
	other := Configuration{[]Server{{Voter, "n3", addrOf("n3")}}}
	must(t, n.disk.StoreLog(&Log{Index: 11, Term: 4, Type: LogConfiguration, Data: EncodeConfiguration(other)}))
	got, err := GetConfiguration(s.conf(n.id), nil, n.disk, n.disk, n.disk, simTransport{n})
	if err != nil || memberText(got) != memberText(own.Configuration) {
		t.Errorf("the configuration is %s (%v); want the snapshot's, %s", memberText(got), err, memberText(own.Configuration))
	}
}

// stopWithUnfinishedCopy crashes n2 with a copy of the leader's log that would fit its own snapshot
// too.
func (s *stage) stopWithUnfinishedCopy() *stage {
	return s.beginStateReplacement("9@2").perform("fail n2 close crash 1", "deliver n3 n2 append term=4 prev=9@2 10@4")
}

// unluckyJournal can't read the snapshot whose only command is the damaged one.
type unluckyJournal struct {
	*journal
	damaged *string
}

func (j unluckyJournal) Restore(rc io.ReadCloser) error {
	var next journal
	if err := next.Restore(rc); err != nil || slices.Equal(next.cmds, []string{*j.damaged}) {
		return cmp.Or(err, errors.New("the snapshot is damaged"))
	}
	j.cmds = next.cmds
	return nil
}

// A restore that no majority gets ends at the same index as the next leader's snapshot, or above it
// if its leader had uncommitted entries. Only the next leader's snapshot has the cluster's state.
func TestDamagedSnapshotDoesNotReviveAFailedRestore(t *testing.T) {
	for _, uncommitted := range [][]string{nil, {"apply n1 u"}} {
		s, damaged := newStage(t), ""
		s.newFSM = func(n *simNode) FSM { return unluckyJournal{n.fsm, &damaged} }
		s.perform("option trailing=100", "cluster 3", "lead n1", "apply n1 a", "wait 100ms n1", "cut n1")
		s.perform(uncommitted...).perform("restore n1 abandoned")
		s.expect("applied=[a b]", "lead n2", "heal", "wait 3s n2", "apply n2 b", "wait 200ms n2", "status n1")
		damaged = "a"
		s.expect("the snapshot is damaged", "crash n1", "start n1")

		// The FSM may keep its state, so a recovery must not even begin with the abandoned one.
		n, fsm, alone := s.node("n1"), new(journal), Configuration{[]Server{{Voter, "n1", addrOf("n1")}}}
		err := RecoverCluster(s.conf(n.id), unluckyJournal{fsm, &damaged}, n.disk, n.disk, n.disk, simTransport{n}, alone)
		if !errors.Is(err, errNoUsableSnapshot) || len(fsm.cmds) > 0 {
			t.Errorf("after %q, the recovery has applied %v, and returns %v; want only a refusal", uncommitted, fsm.cmds, err)
		}
	}
}

func TestOnlyAnotherSnapshotEndsAStateReplacement(t *testing.T) {
	s := newStage(t).beginStateReplacement("5@2")
	s.expect("last=5@2", "deliver n3 n2 snapshot term=4 last=5@2 older", "status n2")
	s.expect("last=9@3 durable=9 commit=9 applied=[own]", "deliver n3 n2 snapshot term=4 last=7@4 newer", "status n2")
	s.expect("applied=[newer]", "deliver n3 n2 snapshot term=4 last=7@4 newer", "status n2")
}

func TestUnprovenEntriesGiveWayToASnapshot(t *testing.T) {
	s := newStage(t).perform("cluster 3", "deliver n1 n2 append term=5 prev=1@1 2@2,3@2 commit=3")
	s.expect("applied=[x]", "deliver n1 n2 snapshot term=5 last=3@4 x", "status n2")
}
