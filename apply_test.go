package raft

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

// This file tests how a node drives its state machine: the FSM runner, durable FSMs, and the choice
// of the next task.

// A node stops if reads of committed entries keep failing for applyTimeout. Each successful read
// restarts that timeout (R16).
func TestReadFailuresDoNotAddUp(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "3"})
	r := s.node("n2").raft
	fail := &StoreError{"get", 2, errors.New("for a moment")}
	for day := range 3 {
		r.beginStep(s.now.Add(time.Duration(day) * 24 * time.Hour))
		if r.handleApplied(fail); r.state == Shutdown {
			t.Fatalf("the node stopped at the first read failure of day %d", day+1)
		}
		r.handleApplied(nil)
	}
	r.handleApplied(fail)
	r.beginStep(r.now.Add(applyTimeout))
	if r.handleApplied(fail); r.state != Shutdown {
		t.Errorf("the node is %v after reads have failed for %v, want Shutdown", r.state, applyTimeout)
	}
}

// A shortage of descriptors stops no node, however long it lasts (R16).
func TestRefusedReadsAreRetried(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "3"})
	r := s.node("n2").raft
	for range 3 {
		r.beginStep(r.now.Add(applyTimeout))
		if r.handleApplied(&StoreError{"get", 2, syscall.EMFILE}); r.state == Shutdown {
			t.Fatalf("the node has stopped: %v", r.failure)
		}
	}
}

// Completed and pending futures share one backing array. The FSM runner sets the completed futures'
// elements to nil, so that those futures can be garbage collected.
func TestAppliedFuturesAreForgotten(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "1"})
	f := s.node("n1").raft.fsm
	futures := []*logFuture{newLogFuture(Log{}), newLogFuture(Log{})}
	f.hold(futures[:1:1])
	if f.release(nil); futures[0] != nil || futures[1] == nil {
		t.Errorf("the array has %v, want only the second future", futures)
	}
}

// flakyFSM is an FSM whose first restores fail.
type flakyFSM struct {
	journal
	failures int
}

func (f *flakyFSM) Restore(rc io.ReadCloser) error {
	if f.failures > 0 {
		f.failures--
		return errors.New("flaky")
	}
	return f.journal.Restore(rc)
}

// If the FSM fails to restore a snapshot, the server retries the restore. The server does not lead
// while its FSM is broken.
func TestBrokenFSMDoesNotLead(t *testing.T) {
	s := newStage(t)
	do := func(args ...string) { s.do(args) }
	do("cluster", "3")
	do("lead", "n1")
	n1, n3 := s.node("n1"), s.node("n3")
	n1.apply("x")
	s.run(nil)
	s.wait([]string{"100ms", "n1"})
	n3.snapshot() // The FSM will roll back to this snapshot after it fails to restore the leader's.
	s.run(nil)
	own := n3.raft.log.snapshotEnd
	do("cut", "n3")
	for range 4 {
		n1.apply("x")
		s.run(nil)
	}
	n1.snapshot()
	s.run(nil)
	do("heal")
	// Restoring the leader's snapshot fails, and so does the rollback.
	n3.raft.fsm.fsm = &flakyFSM{failures: 2}
	for !n3.raft.fsmWork.isStateUnknown() {
		s.now = s.now.Add(1e7)
		n1.step(timeoutEvent{})
		s.run(nil)
	}
	if n3.raft.log.snapshotEnd != own {
		t.Fatalf("the log is based on the snapshot %v, which the FSM has refused", n3.raft.log.snapshotEnd)
	}
	do("lead", "n2") // The leader changes before n1 can retry its snapshot.
	for range 100 {
		s.now = s.now.Add(1e8)
		s.node("n2").step(timeoutEvent{})
		n3.step(timeoutEvent{})
		s.run(nil)
	}
	if n3.raft.fsmWork.isStateUnknown() {
		t.Error("10s after the change of leader the FSM is still not restored")
	}
	do("lead", "n3")
	if n3.raft.state != Leader {
		return
	}
	f := n3.apply("y")
	for range 20 {
		s.now = s.now.Add(1e8)
		n3.step(timeoutEvent{})
		s.run(nil)
	}
	if done, _ := f.completed(); !done {
		t.Errorf("a node with a broken FSM leads (%v); Apply is pending, commit %d", n3.raft.state, n3.raft.commit)
	}
}

// diskFSM is a DurableFSM that records its commands. Only flushed commands survive a crash.
type diskFSM struct {
	diskState
	flushed  diskState
	lazy     bool // If set, the FSM flushes only when flush is called.
	refuses  int  // number of snapshots that the FSM will refuse
	empties  bool // If set, refusing a snapshot also erases the state.
	restored []entryID
}

type diskState struct {
	journal
	last entryID
}

func (s *diskState) copy() diskState { return diskState{journal{slices.Clone(s.cmds)}, s.last} }

func (f *diskFSM) flush() { f.flushed = f.copy() }

// crash discards the state that was not flushed.
func (f *diskFSM) crash() { f.diskState = f.flushed.copy() }

func (f *diskFSM) Apply(e *Log) any {
	if e.Index <= f.last.index {
		panic(fmt.Sprintf("entry %v applied after %v", idOf(e), f.last))
	}
	f.last = idOf(e)
	result := f.journal.Apply(e)
	if !f.lazy {
		f.flush()
	}
	return result
}

func (f *diskFSM) LastDurable() (index, term uint64, err error) {
	return f.flushed.last.index, f.flushed.last.term, nil
}

func (f *diskFSM) Restore(io.ReadCloser) error {
	panic("Restore was called on a DurableFSM, want RestoreAt")
}

func (f *diskFSM) RestoreAt(rc io.ReadCloser, index, term uint64) error {
	if f.refuses > 0 {
		f.refuses--
		if f.empties {
			f.diskState = diskState{}
			f.flush()
		}
		return errors.Join(errors.New("refused"), rc.Close())
	}
	f.restored = append(f.restored, entryID{index, term})
	f.last = entryID{index, term}
	err := f.journal.Restore(rc)
	f.flush()
	return err
}

// entryFrom parses "index@term". The empty string gives the zero entryID.
func entryFrom(t *testing.T, s string) (id entryID) {
	if s != "" {
		_, err := fmt.Sscanf(s, "%d@%d", &id.index, &id.term)
		must(t, err)
	}
	return id
}

// diskOf returns a disk with a snapshot and a log. The log "3: 1 1 2" begins at index 3 and has
// entries of the terms 1, 1 and 2.
func diskOf(t *testing.T, snap, log string, voters ...ServerID) *simDisk {
	d := newSimDisk()
	var c Configuration
	for _, id := range voters {
		c.Servers = append(c.Servers, Server{Voter, id, addrOf(id)})
	}
	if id := entryFrom(t, snap); id.index > 0 {
		sink, err := d.Create(1, id.index, id.term, c, 1, nil)
		must(t, err)
		_, err = io.WriteString(sink, "snapshot")
		must(t, err)
		must(t, sink.Close())
		d.numbers[string(keyCurrentTerm)] = id.term
	}
	first, terms, _ := strings.Cut(log, ":")
	var e Log
	fmt.Sscan(first, &e.Index)
	for term := range strings.FieldsSeq(terms) {
		_, err := fmt.Sscan(term, &e.Term)
		must(t, err)
		e.Data = fmt.Appendf(nil, "command %d", e.Index)
		must(t, d.StoreLog(&e))
		d.numbers[string(keyCurrentTerm)] = max(d.numbers[string(keyCurrentTerm)], e.Term)
		e.Index++
	}
	return d
}

// A crash, a lost disk or an operator can leave many combinations of DurableFSM state, snapshot and
// log. For each combination, a node must either start correctly or refuse to start (R27). In the
// table, the result "at 7" means that the next entry that the FSM applies is entry 8.
func TestDurableFSMAtStart(t *testing.T) {
	const nobodyElse, ofAnother = "remove this server from the cluster", "empty the FSM's directory"
	for _, tt := range []struct {
		name      string
		fsm, snap string
		log       string
		decision  string
		start     string
	}{
		{"a new server", "", "", "", "goes on", "at 0"},
		{"a log, and an FSM that has not begun", "", "", "1: 1 1 1", "goes on", "at 0"},
		{"no snapshot yet", "2@1", "", "1: 1 1 1", "goes on", "at 2"},

		{"the FSM has the snapshot, and no more", "5@1", "5@1", "1: 1 1 1 1 1 1", "goes on", "at 5"},
		{"the same, and the log is empty", "5@1", "5@1", "", "goes on", "at 5"},
		{"the FSM has more than the snapshot", "7@2", "5@1", "4: 1 1 2 2 2", "goes on", "at 7"},
		{"the FSM has all of the log", "8@2", "5@1", "6: 2 2 2", "goes on", "at 8"},

		{"a crash before the FSM had flushed what is in the snapshot", "3@1", "5@1", "1: 1 1 1 1 1 1", "goes on", "at 3"},
		{"the same, and the log begins right behind the FSM", "3@1", "5@1", "4: 1 1 1", "goes on", "at 3"},
		{"the same, and the log ends with the snapshot", "3@1", "5@1", "4: 1 1", "goes on", "at 3"},
		{"the same, and the log lacks an entry", "3@1", "5@1", "5: 1 1", "restores", "restored, at 5"},

		{"a crash between a received snapshot and its restore", "3@1", "9@2", "1: 1 1 1 1", "restores", "restored, at 9"},
		{"the same, and the log is longer than the snapshot", "2@1", "4@3", "1: 1 1 1 1 1 1", "restores", "restored, at 4"},
		{"the log is compacted beyond what the FSM has", "2@1", "5@1", "6: 1 1", "restores", "restored, at 5"},
		{"the FSM is empty", "", "5@1", "1: 1 1 1 1 1 1", "restores", "restored, at 5"},

		{"the log has lost its end", "9@2", "5@1", "1: 1 1 1 1 1 2 2", "is ahead", "at 9, lost"},
		{"the log has lost more than the snapshot has", "9@1", "5@1", "1: 1 1 1", "is ahead", "at 9, lost"},
		{"the log is gone", "9@2", "5@1", "", "is ahead", "at 9, lost"},
		{"the log has lost its end, and there is no snapshot", "9@1", "", "1: 1 1 1", "is ahead", nobodyElse},
		{"only the FSM is left", "9@1", "", "", "is ahead", nobodyElse},
		{"the server was bootstrapped anew", "9@7", "", "1: 1", "is ahead", nobodyElse},

		{"the log has another entry there", "7@2", "5@1", "4: 1 1 3 3 3", "restores", "restored, at 5"},
		{"the log has another entry below the snapshot", "4@1", "5@2", "1: 1 1 1 2 2 2", "restores", "restored, at 5"},
		{"the snapshot has another entry there", "5@1", "5@2", "4: 2 2 2", "restores", "restored, at 5"},
		{"the FSM has entries that a later leader has replaced", "9@1", "5@1", "5: 1 2", "restores", "restored, at 5"},
		{"the same, and there is no snapshot", "3@1", "", "1: 1 1 2", "is foreign", ofAnother},

		{"the log does not reach down to the snapshot", "8@1", "5@1", "8: 1 1", "gap", "does not continue from the snapshot"},
		{"the snapshots are gone", "8@1", "", "8: 1 1", "gap", "does not continue from the snapshot"},
	} {
		disk := diskOf(t, tt.snap, tt.log, "a", "b", "c")
		fsm := &diskFSM{}
		fsm.last = entryFrom(t, tt.fsm)
		fsm.flush()
		p, err := findStart(fsm, disk, entryFrom(t, tt.snap))
		must(t, err)
		if got := p.resumption().String(); got != tt.decision {
			t.Errorf("%s: the decision is %s, want %s", tt.name, got, tt.decision)
		}
		conf := DefaultConfig()
		conf.LocalID, conf.Logger = "a", nullLogger
		// This setting must have no effect on a DurableFSM.
		conf.NoSnapshotRestoreOnStart = len(tt.name)%2 == 0
		n, err := newNode(conf, fsm, disk, disk, disk, addrTransport{})
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintf("at %d", n.fsmWork.applying)
			if len(fsm.restored) > 0 {
				got = "restored, " + got
			}
			if n.fsmWork.lostEntries != nil {
				got += ", lost"
			}
			if n.appliedIndex() != n.fsmWork.applying || n.fsmWork.lostEntries == nil && n.commit < n.appliedIndex() {
				t.Errorf("%s: applying %d, applied %d, commit %d", tt.name, n.fsmWork.applying, n.appliedIndex(), n.commit)
			}
		}
		if got != tt.start && (err == nil || !strings.Contains(got, tt.start)) {
			t.Errorf("%s: the start gave %s, want %s", tt.name, got, tt.start)
		}
		if err != nil && (fsm.last != entryFrom(t, tt.fsm) || len(fsm.restored) > 0) {
			t.Errorf("%s: the start was refused, and the FSM has lost its state", tt.name)
		}
	}
}

// A sole voter whose log has lost applied entries refuses to start, because no other server can
// supply them.
func TestLostLogOfOnlyVoter(t *testing.T) {
	disk, fsm := diskOf(t, "5@1", "4: 1 1 1", "a"), &diskFSM{}
	fsm.last = entryID{9, 1}
	fsm.flush()
	conf := DefaultConfig()
	conf.LocalID, conf.Logger = "a", nullLogger
	if _, err := newNode(conf, fsm, disk, disk, disk, addrTransport{}); err == nil || !strings.Contains(err.Error(), "RecoverCluster") {
		t.Errorf("the start returned %v, want an error that names RecoverCluster", err)
	}
}

// forgetfulFSM is a DurableFSM whose LastDurable fails.
type forgetfulFSM struct{ diskFSM }

func (*forgetfulFSM) LastDurable() (index, term uint64, err error) { return 0, 0, io.ErrUnexpectedEOF }

// If LastDurable fails, the start fails instead of treating the FSM as empty.
func TestFSMThatCannotTell(t *testing.T) {
	disk, fsm := diskOf(t, "5@1", "4: 1 1 1", "a"), &forgetfulFSM{}
	conf := DefaultConfig()
	conf.LocalID, conf.Logger = "a", nullLogger
	if _, err := newNode(conf, fsm, disk, disk, disk, addrTransport{}); !errors.Is(err, io.ErrUnexpectedEOF) || len(fsm.restored) > 0 {
		t.Errorf("the start returned %v and restored %v; want the FSM's error and no restore", err, fsm.restored)
	}
}

// durableStage returns a cluster of three in which n3 has a DurableFSM.
func durableStage(t *testing.T) (s *stage, n3 *simNode, fsm *diskFSM) {
	s, fsm = newStage(t), &diskFSM{}
	s.newFSM = func(n *simNode) FSM {
		if n.id == "n3" {
			fsm.crash()
			return fsm
		}
		return n.fsm
	}
	s.do([]string{"option", "trailing=0"})
	s.do([]string{"cluster", "3"})
	s.do([]string{"lead", "n1"})
	return s, s.node("n3"), fsm
}

// same fails the test unless fsm, the FSM of n3, has the same commands as the FSM of n1.
func (s *stage) same(fsm *diskFSM) {
	s.t.Helper()
	if want := s.node("n1").fsm.cmds; !slices.Equal(fsm.cmds, want) {
		s.t.Errorf("n3 has %q, want %q", fsm.cmds, want)
	}
}

// write applies commands on the leader n1, and waits until all servers have applied them.
func (s *stage) write(cmds ...string) {
	for _, c := range cmds {
		s.node("n1").apply(c)
		s.run(nil)
	}
	s.do([]string{"wait", "100ms", "n1"})
}

// leadAgain makes n1 the leader of a new term, which appends a no-op entry.
func (s *stage) leadAgain() {
	n1 := s.node("n1").raft
	for term := n1.hardState.term; n1.state != Leader || n1.hardState.term == term; {
		s.do([]string{"lead", "n2"})
		s.do([]string{"lead", "n1"})
	}
}

// After a restart, the node neither restores a snapshot nor replays entries if the DurableFSM
// already has that state. This holds even if the log is compacted and the snapshot's last entries
// are no-ops, which the FSM never sees.
func TestDurableFSMKeepsItsState(t *testing.T) {
	s, n3, fsm := durableStage(t)
	s.write("a", "b")
	s.leadAgain()
	s.do([]string{"wait", "100ms", "n1"})
	n3.snapshot()
	s.run(nil)
	for range 2 {
		n3.crash()
		must(t, n3.start())
		s.do([]string{"wait", "100ms", "n1"})
	}
	s.write("c")
	s.same(fsm)
	if len(fsm.restored) > 0 {
		t.Errorf("the FSM was needlessly restored from %v", fsm.restored)
	}
}

// Compaction keeps the entries that a DurableFSM has not flushed, and they are applied again after
// a crash.
func TestLogIsKeptForLazyFSM(t *testing.T) {
	s, n3, fsm := durableStage(t)
	fsm.lazy = true
	s.write("a", "b")
	fsm.flush()
	s.write("c", "d")
	n3.snapshot()
	s.run(nil)
	s.write("e")
	if first, _ := n3.disk.FirstIndex(); first != fsm.flushed.last.index+1 {
		t.Errorf("the log begins at %d, the FSM has flushed %v", first, fsm.flushed.last)
	}
	n3.crash()
	must(t, n3.start())
	s.do([]string{"wait", "2s", "n1"}) // The leader repeats its commit index within this time.
	s.same(fsm)
	if len(fsm.restored) > 0 {
		t.Errorf("the FSM was needlessly restored from %v", fsm.restored)
	}
}

// loseTail drops the entries from an index on, as a disk that loses acknowledged writes would.
func (d *simDisk) loseTail(from uint64) { d.entries = d.entries[:from-d.first] }

// A voter's log has lost entries that its FSM has already applied. The voter neither votes nor
// campaigns until the leader has resent those entries. The FSM then continues after the last entry
// that it had applied.
func TestLostLogIsBroughtBack(t *testing.T) {
	for _, by := range []string{"entries", "a snapshot of what the FSM has", "a newer snapshot"} {
		t.Run(by, func(t *testing.T) {
			s, n3, fsm := durableStage(t)
			s.write("a")
			n3.snapshot()
			s.run(nil)
			s.write("b", "c", "d", "e")
			held := fsm.last
			if by != "entries" {
				s.do([]string{"cut", "n3"})
				if by == "a newer snapshot" {
					s.write("x")
				}
				s.node("n1").snapshot()
				s.run(nil)
				s.do([]string{"heal"})
			}
			n3.crash()
			n3.disk.loseTail(held.index - 2)
			s.do([]string{"crash", "n1"})
			must(t, n3.start())
			r := n3.raft
			if !r.isStoreUnhealthy() || r.checkEligibility() || r.status().storeErr == nil {
				t.Fatalf("n3 has lost %v, and does not know it", r.fsmWork.lostEntries)
			}
			s.do([]string{"timeout", "n2"})
			s.run(nil)
			if s.node("n2").raft.state == Leader {
				t.Fatal("n2 was elected with the vote of a server that has forgotten what it has acknowledged")
			}
			s.do([]string{"start", "n1"})
			s.do([]string{"lead", "n1"})
			s.do([]string{"wait", "1s", "n1"})
			s.write("f")
			s.same(fsm)
			if r.isStoreUnhealthy() || r.status().storeErr != nil || len(fsm.restored) > 0 && by != "a newer snapshot" {
				t.Errorf("n3 is still unhealthy or was needlessly restored: lost %v, restored %v", r.fsmWork.lostEntries, fsm.restored)
			}
			if !r.hardState.vote.is(r.leader) {
				t.Errorf("n3 is free to vote in term %d, although it may have voted there before it lost data", r.hardState.term)
			}
		})
	}
}

// Suppose that a DurableFSM has applied entries that its server's log lacks. If the leader has
// different entries at those indexes, the server reports the conflict. The FSM keeps the entries
// that it has applied, because they were committed.
func TestStateBeyondTheLogIsDisputed(t *testing.T) {
	s, n3, fsm := durableStage(t)
	s.write("a")
	n3.snapshot()
	s.run(nil)
	n3.crash()
	held := entryID{fsm.last.index + 3, fsm.last.term}
	fsm.flushed.last, fsm.flushed.cmds = held, []string{"the last copy"}
	must(t, n3.start())
	s.leadAgain()
	s.write("b", "c", "d", "e")
	s.do([]string{"wait", "1s", "n1"})
	if d := n3.raft.historyGuard.dispute; d == nil || d.entry != held || !slices.Equal(fsm.cmds, []string{"the last copy"}) {
		t.Errorf("the dispute is %v, and n3 has %q", d, fsm.cmds)
	}
}

// A server catches up after its DurableFSM has refused a snapshot, whether the FSM kept its state
// or lost it.
func TestDurableFSMRefusesSnapshot(t *testing.T) {
	for _, tt := range []struct {
		name         string
		own, empties bool
	}{{"its state is kept", false, false}, {"its state is lost", true, true}, {"its state is lost, and there is no snapshot", false, true}} {
		t.Run(tt.name, func(t *testing.T) {
			s, n3, fsm := durableStage(t)
			s.write("a")
			if tt.own {
				n3.snapshot()
				s.run(nil)
			}
			s.do([]string{"cut", "n3"})
			s.write("b", "c", "d")
			s.node("n1").snapshot()
			s.run(nil)
			fsm.refuses, fsm.empties = 1, tt.empties
			s.do([]string{"heal"})
			for range 200 {
				s.do([]string{"wait", "50ms", "n1"})
				// The node has shut down with an error, so restart it as an operator would.
				if n3.raft == nil {
					must(t, n3.start())
				}
				s.do([]string{"tick", "n3"})
			}
			s.write("e")
			s.same(fsm)
		})
	}
}

// A starting node logs "restored from snapshot" only if it really restored the DurableFSM.
func TestDurableFSMIsNotReportedRestored(t *testing.T) {
	s, n3, fsm := durableStage(t)
	s.write("a")
	n3.snapshot()
	s.run(nil)
	log := s.captureLog(hclog.Info)
	for _, isLost := range []bool{false, true} {
		if n3.crash(); isLost {
			fsm.flushed = diskState{}
		}
		log.Reset()
		must(t, n3.start())
		if says := strings.Contains(log.String(), "restored from snapshot"); says != isLost || (len(fsm.restored) > 0) != isLost {
			t.Errorf("state lost: %t; restored %v, and the log says\n%s", isLost, fsm.restored, log)
		}
	}
}

// If an FSM refuses a snapshot and has no earlier snapshot to roll back to, the status tells the
// operator to restart the server.
func TestFSMWithoutAWayBack(t *testing.T) {
	s := newStage(t)
	for _, line := range []string{"cluster 3", "cut n3", "lead n1"} {
		s.do(strings.Fields(line))
	}
	n3 := s.node("n3")
	n3.raft.fsm.fsm = &flakyFSM{failures: 1000}
	s.write("a", "b")
	s.node("n1").snapshot()
	s.run(nil)
	for _, line := range []string{"heal", "wait 1s n1", "crash n1", "wait 5s n3"} {
		s.do(strings.Fields(line))
	}
	if got := n3.raft.describe(s.now).StoreError; !strings.Contains(got, "restart this server") || strings.Contains(got, "flaky") {
		t.Errorf("the status says %q", got)
	}
}

// RecoverCluster applies to a DurableFSM only the entries that the FSM lacks. If the FSM has
// applied entries beyond the end of the log, RecoverCluster treats those entries as committed.
func TestRecoverClusterWithDurableFSM(t *testing.T) {
	for _, tt := range []struct {
		name, fsm, snap, log string

		// want is the new snapshot's last entry and the commands that the FSM got, or the error.
		want string
	}{
		{"the FSM has everything", "7@2", "5@1", "4: 1 1 2 2", "7@2 []"},
		{"the FSM lacks an entry", "6@2", "5@1", "4: 1 1 2 2", "7@2 [command 7]"},
		{"the FSM lacks what the snapshot has", "2@1", "5@1", "5: 1 2 2", "7@2 [snapshot command 6 command 7]"},
		{"there is no snapshot", "2@1", "", "1: 1 1 1", "3@1 [command 3]"},
		{"the log has lost entries", "9@2", "5@1", "4: 1 1 2 2", "9@2 []"},
		{"the log has lost entries, and there is no snapshot", "9@2", "", "1: 1 1", "9@2 []"},
		{"the state is of another history", "2@1", "", "1: 1 2 2", "empty the FSM's directory"},
	} {
		disk, fsm := diskOf(t, tt.snap, tt.log, "a", "b"), &diskFSM{}
		fsm.last = entryFrom(t, tt.fsm)
		fsm.flush()
		conf := DefaultConfig()
		conf.LocalID, conf.Logger = "a", nullLogger
		err := RecoverCluster(conf, fsm, disk, disk, disk, addrTransport{}, oneVoter)
		got := fmt.Sprint(err)
		if err == nil {
			newest := disk.snaps[len(disk.snaps)-1].meta
			got = fmt.Sprint(entryID{newest.Index, newest.Term}, " ", fsm.cmds)
		}
		if got != tt.want && (err == nil || !strings.Contains(got, tt.want)) {
			t.Errorf("%s: the recovery gave %s, want %s", tt.name, got, tt.want)
			continue
		}
		if err == nil {
			n, err := newNode(conf, fsm, disk, disk, disk, addrTransport{})
			if err != nil || n.log.last != n.log.snapshotEnd || n.appliedIndex() != n.log.snapshotEnd.index {
				t.Errorf("%s: the recovered server does not start: %v", tt.name, err)
			}
		}
	}
}

// The FSM has the state of the snapshot 9@2, until its failure with the pending 12@2 empties it. It
// can then no longer make up for what the snapshot 4@2 lacks.
func TestRecoveryAsksADurableFSMAgainAfterAFailedRestore(t *testing.T) {
	disk, fsm := diskOf(t, "4@2", "", "a", "b"), &diskFSM{refuses: 2, empties: true}
	for _, index := range []uint64{9, 12} {
		sink, err := disk.Create(1, index, 2, oneVoter, 1, nil)
		must(t, err)
		must(t, sink.(*simSnapshot).put())
	}
	storeRecord(t, disk, disk.snaps[1].meta.ID, disk.snaps[2].meta.ID)
	fsm.last = entryID{9, 2}
	fsm.flush()
	conf := DefaultConfig()
	conf.LocalID, conf.Logger = "a", nullLogger
	if err := RecoverCluster(conf, fsm, disk, disk, disk, addrTransport{}, oneVoter); !errors.Is(err, errOnlyCopy) {
		t.Errorf("the recovery has restored %v, and returns %v", fsm.restored, err)
	}
}

// wastefulFSM is an FSM that erases each entry that it applies.
type wastefulFSM struct{ journal }

func (f *wastefulFSM) Apply(e *Log) any {
	data := string(e.Data)
	*e = Log{}
	return data
}

type wastefulBatches struct{ wastefulFSM }

func (f *wastefulBatches) ApplyBatch(logs []*Log) (responses []any) {
	for i, e := range logs {
		responses = append(responses, f.Apply(e))
		logs[i] = nil
	}
	return responses
}

// Each client gets its own response even if the FSM modifies the entries, or the slice of entries,
// that it is given.
func TestFSMOwnsItsEntries(t *testing.T) {
	for _, fsm := range []FSM{&wastefulFSM{}, &wastefulBatches{}} {
		disk := newSimDisk()
		f := newFSMRunner(fsm, disk, disk)
		f.gate.Indexes = func() (applied, last uint64) { return 0, 0 }
		f.logger, f.maxBatch, f.protocol = nullLogger, 64, 3
		var futures []*logFuture
		var entries []*Log
		for i, data := range []string{"a", "b"} {
			e := Log{Index: uint64(i + 1), Term: 1, Data: []byte(data)}
			futures, entries = append(futures, newLogFuture(e)), append(entries, &e)
		}
		f.do(applyRange{lo: 1, hi: 2, entries: entries, futures: slices.Clone(futures)})
		for i, fu := range futures {
			if done, err := fu.completed(); !done || err != nil || fu.Response() != []string{"a", "b"}[i] {
				t.Errorf("%T: entry %d: done %t, %v", fsm, i+1, done, err)
			}
		}
		if f.last != (entryID{2, 1}) {
			t.Errorf("%T: applied up to %v", fsm, f.last)
		}
	}
}

func (r resumption) String() string {
	return [...]string{"goes on", "restores", "is ahead", "is foreign", "gap"}[r]
}

// The cause of a broken FSM keeps the error of the first failed restore. Later errors are only
// those of attempts to go back.
func TestBrokenFSMKeepsItsFirstError(t *testing.T) {
	var w fsmWork
	first, later := errors.New("first"), errors.New("later")
	w.setBroken(first)
	if w.setBroken(later); !errors.Is(w.unusableErr, first) || !errors.Is(w.unusableErr, later) {
		t.Errorf("the cause is %q", w.unusableErr)
	}
}

// The log ends at 5@2. A snapshot's ID is its last entry, and the leader of that term has sent it.
func TestFSMWorkRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		var base entryID
		var commit uint64
		w := &fsmWork{stepInputs: in, continueLog: func(id entryID, _ string, _ configEntry) { base = id }}
		log, results := logWithTerms(t, "1 1 2 2 2"), map[entryID]*future{}
		var running *restoreJob
		job := func(id entryID) *restoreJob {
			results[id] = newFuture()
			return &restoreJob{id: id, sentIn: id.term, done: results[id].respond}
		}
		finish := func(e fsmDoneEvent) { e.restore = running; w.finish(); w.finishRestore(e); running.done(e.err) }
		failToOpen := func() (bool, bool) { w.finish(); return w.reopen(running, unopenedError{errInjected}) }
		run := func(isPaused bool) string {
			w.resumeApplying()
			task := w.next(commit, isPaused)
			if w.begin(task, 0); task == restoreTask {
				running = w.restore
			}
			return map[fsmTask]string{applyTask: "apply", snapshotTask: "snapshot", durableTask: "LastDurable", restoreTask: "restore"}[task]
		}
		return phrases{
			"commit _":            func(index uint64) { commit = index },
			"want LastDurable":    w.wantDurable,
			"finish":              w.finish,
			"want a snapshot":     w.wantSnapshot,
			"close _ as _":        func(id entryID, kind string) { w.beginClosing(closingSnapshot{id, kind == "irremovable"}) },
			"closed _ as _":       func(id entryID, kind string) { w.endClosing(closingSnapshot{id, kind == "irremovable"}) },
			"receive _":           func(id entryID) { w.queueRestore(job(id)) },
			"it is irremovable":   func() { w.restore.staysListed = true },
			"run":                 func() string { return run(false) },
			"run paused":          func() string { return run(true) },
			"range":               func() (uint64, uint64) { r := w.nextRange(new(raftLog), commit, 0, false); return r.lo, r.hi },
			"succeed":             func() { finish(fsmDoneEvent{}) },
			"fail":                func() { finish(fsmDoneEvent{err: errInjected}) },
			"fail, undone":        func() { finish(fsmDoneEvent{err: errInjected, undone: true}) },
			"fail to open":        failToOpen, // whether the restore is pending, and stalled
			"fail to open last":   func() (bool, bool) { running.reopens = maxReopens; return failToOpen() },
			"go back to _":        func(id entryID) { w.goBackTo(job(id), running, func(*restoreJob) bool { return true }) },
			"base is refused":     w.noteBaseRefused,
			"retry is outdated":   func() bool { return w.retryIfDue(log) != nil },
			"fail to read past _": func(applied uint64) bool { return w.retryRead(applied, false) },
			"hang at _":           w.checkHang, // whether the FSM has moved, and for how long it has hung
			"deadline":            func() time.Time { return w.deadline(time.Time{}) },
			"result of _":         func(id entryID) *future { return results[id] },
			"unknown":             w.isStateUnknown,
			"announces Restores":  func() bool { return w.restoreCapability() == Restores },
			"pending end":         w.pendingSnapshotEnd,
			"_ is needless":       w.restoresPast,
			"new base":            func() entryID { return base },
		}
	}, []rule{
		{"a restore comes first, then a snapshot, then entries",
			"commit 12; want a snapshot; receive 9@2; run = restore; succeed; run = snapshot; run = apply; range = 10 12; run = none"},
		{"a pause stops only entries", "commit 5; run paused = none; want a snapshot; run paused = snapshot"},
		{"ranges are short until the FSM has proved fast, and then have at most maxApplyRange entries",
			`commit 3; run; range = 1 3; finish; commit 2000; run; range = 4 67; finish;
			run; range = 68 1091; finish; run; range = 1092 2000`},
		{"a slow range makes them short again", "commit 2000; run; range; finish; run; range = 65 1088; wait 1s; finish; run; range = 1089 1152"},
		{"a call of LastDurable that fails slowly leaves the FSM to the entries",
			`commit 5; want LastDurable; run = LastDurable; wait 15s; want LastDurable; finish; wait 24m; want LastDurable; run = apply;
			finish; wait 1m; want LastDurable; run = LastDurable`},
		{"only an irremovable snapshot stops the FSM while it is closed",
			"commit 5; close 8@2 as removable; run = apply; close 9@2 as irremovable; run = none; closed 9@2 as irremovable; run = apply"},
		{"the newest snapshot on its way counts as part of the log",
			`announces Restores = false; close 9@2 as removable; close 8@2 as removable; announces Restores = true;
			receive 7@2; pending end = 9@2; receive 6@3; pending end = 6@3`},
		{"a newer snapshot supersedes a restore that has not begun", "receive 8@2; receive 9@2; result of 8@2 = superseded"},
		{"a newer snapshot waits for a running restore", "receive 8@2; run; receive 9@2; succeed; result of 8@2 = ok; run = restore"},
		{"a snapshot that waits behind one is superseded in turn",
			"receive 7@2; run; receive 8@2; receive 9@2; result of 8@2 = superseded; result of 7@2 = pending"},
		{"a pending restore makes older snapshots needless",
			"9@2 is needless = false; receive 9@2; 9@2 is needless = true; 10@2 is needless = false"},

		{"nothing is applied after a failed restore, until one succeeds",
			"commit 12; receive 9@2; run; fail; run = none; go back to 3@2; run = restore; succeed; run = apply; range = 4 12"},
		{"a restore that is undone leaves the state known", "receive 9@2; run; fail, undone; unknown = false"},
		{"if the base fails too, the refused snapshot is tried again",
			`receive 9@2; run; fail; go back to 3@2; run; fail; go back to 3@2; deadline = 5s; retry is outdated; run = none;
			wait 5s; retry is outdated = false; run = restore; succeed; new base = 9@2`},
		{"a refusal of the base after that snapshot is reported once",
			"receive 9@2; run; fail; base is refused = false; go back to 3@2; run; fail; base is refused = true; base is refused = false"},
		{"a base that fails alone is tried again",
			"receive 3@2; run; fail; go back to 3@2; wait 5s; retry is outdated; run = restore; pending end = 3@2"},
		{"a snapshot is not retried over a later leader's entries",
			"receive 9@1; run; fail; go back to 2@1; run; fail; go back to 2@1; wait 5s; retry is outdated = true; run = none"},

		{"a snapshot is opened again after growing pauses",
			`commit 12; receive 9@2; run; fail to open = true false; deadline = 10ms; run = none;
			wait 10ms; retry is outdated; run = restore; fail to open; deadline = 20ms`},
		{"the restore of a removable snapshot fails in the end", "receive 9@2; run; fail to open last = false false"},
		{"that of an irremovable one stalls, and gives way to the leader's next",
			`receive 9@2; it is irremovable; announces Restores = true; run; fail to open last = true true; unknown = true; deadline = 5s;
			announces Restores = false; 9@2 is needless = false; 8@3 is needless = false; 8@2 is needless = true`},
		{"while it runs again, a stalled restore gives way only to the same snapshot",
			`receive 9@2; it is irremovable; run; fail to open last; wait 5s; retry is outdated;
			run = restore; 8@3 is needless = true; 9@2 is needless = false`},
		{"a call for a snapshot waits for a snapshot that is opened again", "receive 9@2; run; fail to open; want a snapshot; run = none"},
		{"a call for a snapshot does not wait for a stalled restore",
			"receive 9@2; it is irremovable; run; fail to open last; want a snapshot; run = snapshot"},

		{"a failed read is repeated after a pause",
			"commit 5; range; fail to read past 2 = true; run = none; wait 100ms; run = apply; range = 3 5"},
		{"reads may fail for ten seconds",
			"fail to read past 2; wait 9s; fail to read past 2 = true; wait 1s; fail to read past 2 = false"},
		{"a restore forgives the failed reads", "fail to read past 2; wait 10s; receive 9@2; run; succeed; fail to read past 9 = true"},
		{"the FSM hangs after ten seconds without progress",
			"commit 5; run; deadline = 10s; wait 9s; hang at 1 = true 0s; wait 9s; hang at 1 = false 0s; wait 1s; hang at 1 = false 10s"},
		{"a restore has no time limit", "deadline = never; receive 9@2; run; deadline = never; wait 1h; hang at 0 = false 0s"},
	})
}

// The reads of a remote store may take long to fail.
func TestLogIsWithheldUntilTheFSMMovesOn(t *testing.T) {
	w := &fsmWork{stepInputs: &stepInputs{now: time.Now()}}
	for i, step := range []struct {
		after      time.Duration
		applied    uint64
		isRefused  bool
		isWithheld bool
	}{
		{0, 5, true, false},
		{time.Minute, 5, false, false},
		{0, 6, true, false},
		{15 * time.Second, 6, true, true},
		{14 * time.Second, 6, false, true},
		{0, 7, false, false},
	} {
		if w.now = w.now.Add(step.after); step.isRefused {
			w.retryRead(step.applied, true)
		}
		if w.isLogWithheld(step.applied) != step.isWithheld {
			t.Errorf("step %d: want withheld = %t", i, step.isWithheld)
		}
	}
}

type (
	onlyLastDurable struct{ noFSM }
	onlyRestoreAt   struct{ noFSM }
	bothMistyped    struct{ noFSM }
	bothOnAPointer  struct{ noFSM }
	otherRestoreAt  struct{ noFSM }
)

func (onlyLastDurable) LastDurable() (uint64, uint64, error)          { return 0, 0, nil }
func (onlyRestoreAt) RestoreAt(io.ReadCloser, uint64, uint64) error   { return nil }
func (bothMistyped) LastDurable() (uint64, uint64)                    { return 0, 0 }
func (bothMistyped) RestoreAt(io.Reader, uint64, uint64) error        { return nil }
func (*bothOnAPointer) LastDurable() (uint64, uint64, error)          { return 0, 0, nil }
func (*bothOnAPointer) RestoreAt(io.ReadCloser, uint64, uint64) error { return nil }
func (otherRestoreAt) RestoreAt(string) error                         { return nil }

func TestPartOfADurableFSMIsRefused(t *testing.T) {
	for fsm, want := range map[FSM]bool{
		onlyLastDurable{}: true, &onlyRestoreAt{}: true, bothMistyped{}: true, bothOnAPointer{}: true,
		&bothOnAPointer{}: false, otherRestoreAt{}: false, nil: false,
	} {
		conf, store, snaps := DefaultConfig(), NewInmemStore(), NewInmemSnapshotStore()
		conf.LocalID, conf.LogOutput = "a", io.Discard
		_, trans := NewInmemTransport("a")
		_, atStart := newNode(conf, fsm, store, store, snaps, trans)
		atRecovery := RecoverCluster(conf, fsm, store, store, snaps, trans, Configuration{Servers: []Server{{Voter, "a", "a"}}})
		for _, err := range []error{atStart, atRecovery} {
			if got := err != nil && strings.Contains(err.Error(), "DurableFSM"); got != want {
				t.Errorf("%T: %v", fsm, err)
			}
		}
	}
}

type mistypedDigest struct{ noFSM }

func (mistypedDigest) Digest() []byte { return nil }

func TestDigestWithAnotherSignatureGetsAWarning(t *testing.T) {
	for fsm, want := range map[FSM]bool{mistypedDigest{}: true, nil: false} {
		var log strings.Builder
		conf, store := DefaultConfig(), NewInmemStore()
		conf.LocalID, conf.LogOutput = "a", &log
		_, trans := NewInmemTransport("a")
		_, err := newNode(conf, fsm, store, store, NewInmemSnapshotStore(), trans)
		if err != nil || strings.Contains(log.String(), "ComparableFSM") != want {
			t.Errorf("%T: %v, and the log:\n%s", fsm, err, &log)
		}
	}
}
