package raft

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
)

var errForeignState = errors.New("the state of another service")

// choosyFSM refuses snapshots that begin with a given prefix. It never applies an entry twice, so
// tests can also use it as an FSM that keeps its state on disk.
type choosyFSM struct {
	journal
	last     entryID
	refuses  string
	discards bool // If set, the FSM erases its state before it refuses a snapshot.
}

func (f *choosyFSM) Apply(e *Log) any {
	if e.Index <= f.last.index {
		return nil
	}
	f.last = idOf(e)
	return f.journal.Apply(e)
}

func (f *choosyFSM) Restore(rc io.ReadCloser) error {
	var next journal
	if err := next.Restore(rc); err != nil {
		return err
	}
	if strings.HasPrefix(strings.Join(next.cmds, ""), f.refuses) {
		if f.discards {
			f.cmds, f.last = nil, entryID{}
		}
		return errForeignState
	}
	f.journal, f.last = next, entryID{}
	return nil
}

type choosyDurableFSM struct{ *choosyFSM }

func (f choosyDurableFSM) LastDurable() (uint64, uint64, error) {
	return f.last.index, f.last.term, nil
}

func (f choosyDurableFSM) RestoreAt(rc io.ReadCloser, index, term uint64) error {
	err := f.Restore(rc)
	if err == nil {
		f.last = entryID{index, term}
	}
	return err
}

// rollbackStage is a cluster whose leader n1 has a choosyFSM, and has applied "a".
type rollbackStage struct {
	*stage
	n1  *simNode
	fsm *choosyFSM
}

var choosyKinds = []string{"memory", "NoSnapshotRestoreOnStart", "durable", "durable and atomic"}

func newRollbackStage(t *testing.T, servers int, kind string) *rollbackStage {
	s := &rollbackStage{stage: newStage(t), fsm: &choosyFSM{refuses: "foreign", discards: kind != "durable and atomic"}}
	s.newFSM = func(n *simNode) FSM {
		n.disk.hasRevocableSinks = true
		switch {
		case n.id != "n1":
			return n.fsm
		case strings.HasPrefix(kind, "durable"):
			return choosyDurableFSM{s.fsm}
		case kind == "memory":
			s.fsm.cmds, s.fsm.last = nil, entryID{}
		}
		return s.fsm
	}
	conf := s.conf
	s.conf = func(id ServerID) *Config {
		c := conf(id)
		c.NoSnapshotRestoreOnStart = id == "n1" && kind == "NoSnapshotRestoreOnStart"
		return c
	}
	s.play("option leases=on", fmt.Sprint("cluster ", servers), "lead n1", "apply n1 a", "run")
	s.n1 = s.node("n1")
	return s
}

func (s *rollbackStage) play(commands ...string) {
	for _, c := range commands {
		s.do(strings.Fields(c))
	}
}

func (s *rollbackStage) restore(state string) *restoreCall {
	u := &restoreCall{meta: &SnapshotMeta{Size: int64(len(state))}, reader: strings.NewReader(state), aboveIndex: 1000, savesOldState: true}
	u.future.init()
	s.n1.step(u)
	return u
}

func (s *rollbackStage) expect(cmds ...string) {
	s.t.Helper()
	if s.n1.raft == nil || !slices.Equal(s.fsm.cmds, cmds) {
		s.t.Fatalf("n1 runs: %t; it has %q, want %q\n%s", s.n1.raft != nil, s.fsm.cmds, cmds, &s.log)
	}
}

func (s *rollbackStage) expectRefused(u *restoreCall, noEffect bool) {
	s.t.Helper()
	if _, err := u.future.completed(); !errors.Is(err, errForeignState) || errors.Is(err, ErrNoEffect) != noEffect {
		s.t.Fatalf("Restore: %v, want the FSM's error, without effect: %t", err, noEffect)
	}
}

// While the FSM refuses a snapshot from Raft.Restore and is rolled back, clients write and read at
// every step. All of these calls succeed, and the applied index never decreases.
func TestRollback(t *testing.T) {
	for _, kind := range choosyKinds {
		for _, servers := range []int{1, 3} {
			t.Run(fmt.Sprint(kind, "/", servers), func(t *testing.T) {
				s := newRollbackStage(t, servers, kind)
				u, want, r := s.restore("foreign"), []string{"a"}, s.n1.raft
				var writes []*logFuture
				reads := 0
				for applied := r.appliedIndex(); !u.future.set.Load() && len(writes) < 1000; applied = r.appliedIndex() {
					want = append(want, fmt.Sprint(len(want)))
					writes = append(writes, s.n1.apply(want[len(want)-1]))
					s.tick()
					if r.appliedIndex() < applied {
						t.Fatalf("the applied index went from %d to %d", applied, r.appliedIndex())
					}
					s.n1.read(func(_ uint64, err error) { must(t, err); reads++ })
				}
				s.play("run")
				s.expectRefused(u, true)
				s.expect(want...)
				for _, f := range writes {
					if done, err := f.completed(); !done || err != nil || reads != len(writes) {
						t.Fatalf("write %s: %t, %v; %d of %d reads", f.log.Data, done, err, reads, len(writes))
					}
				}
				s.restore("good")
				s.play("run", "apply n1 b", "run")
				s.expect("good", "b")
			})
		}
	}
}

// An earlier write is committed at any step of a restore that the FSM refuses. The rollback never
// takes that write back once it is applied.
func TestRollbackKeepsLateCommit(t *testing.T) {
	for steps, more := 0, true; more; steps++ {
		s := newRollbackStage(t, 3, "memory")
		s.play("hold n2", "hold n3", "apply n1 b", "run")
		u, r := s.restore("foreign"), s.n1.raft
		s.play(fmt.Sprint("run ", steps))
		more = len(s.queue) > 0
		s.play("release n2", "release n3")
		for applied := r.appliedIndex(); s.tick(); applied = r.appliedIndex() {
			if r.appliedIndex() < applied {
				t.Fatalf("with a commit after %d steps, the applied index went from %d to %d", steps, applied, r.appliedIndex())
			}
		}
		s.expectRefused(u, true)
		s.expect("a", "b")
	}
}

// During a rollback the FSM may be empty. Reads, lease reads and snapshots must not see that empty
// state.
func TestRollbackHidesTheEmptyFSM(t *testing.T) {
	s := newRollbackStage(t, 1, "memory")
	s.restore("foreign")
	for len(s.fsm.cmds) > 0 && s.tick() {
	}
	if _, ok := s.n1.raft.leasedIndex(s.n1.clock); ok {
		t.Error("the leader reads by its lease")
	}
	var read []string
	s.n1.read(func(uint64, error) { read = s.fsm.cmds })
	snapshot := s.n1.snapshot()
	if s.n1.raft.snapshotSchedule.isTaking {
		t.Error("a snapshot has begun")
	}
	s.play("run")
	if done, err := snapshot.completed(); !done || err != nil || len(read) != 1 {
		t.Errorf("read %q; snapshot: %t, %v", read, done, err)
	}
}

// The FSM refuses a restore, and a crash or a change of leader interrupts the process at an
// arbitrary step. The cluster keeps its state. The refused snapshot is not restored later either,
// even if the FSM would accept it by then.
func TestRollbackInterrupted(t *testing.T) {
	for _, tt := range []struct {
		name    string
		servers int
		fault   []string
		leader  string
	}{
		{"crash of the only server", 1, []string{"crash n1", "start n1"}, "n1"},
		{"crash", 3, []string{"crash n1", "start n1"}, "n2"},
		{"deposed", 3, []string{"deliver n2 n1 beat term=3"}, "n2"},
	} {
		for _, kind := range choosyKinds {
			t.Run(tt.name+"/"+kind, func(t *testing.T) {
				for steps, more := 0, true; more; steps++ {
					s := newRollbackStage(t, tt.servers, kind)
					s.restore("foreign")
					s.play(fmt.Sprint("run ", steps))
					more = len(s.queue) > 0
					s.play(tt.fault...)
					s.play("lead "+tt.leader, "apply "+tt.leader+" b", "wait 2s "+tt.leader)
					s.expect("a", "b")
					s.fsm.refuses = "nothing"
					s.play("crash n1", "start n1", "lead n1")
					s.expect("a", "b")
				}
			})
		}
	}
}

// If the node cannot take a snapshot of the FSM before a restore, the rollback rebuilds the FSM's
// state from the previous snapshot and the log.
func TestRollbackWithoutFreshSnapshot(t *testing.T) {
	for _, fault := range []string{"fails", "hangs"} {
		s := newRollbackStage(t, 1, "memory")
		s.play("snapshot n1", "run", "apply n1 b", "run")
		s.n1.raft.snapshotSchedule.isTaking = fault == "hangs"
		u := s.restore("foreign")
		s.play("run 1", "fail n1 create enospc", "run", "wait 11m", "tick n1", "run")
		s.expectRefused(u, true)
		s.expect("a", "b")
	}
}

// If a rollback fails, the node stops, and does not claim that the restore had no effect. The node
// recovers at its next start.
func TestRollbackFails(t *testing.T) {
	for name, fault := range map[string]func(*rollbackStage){
		"third-party store":    func(s *rollbackStage) { s.n1.disk.hasRevocableSinks = false },
		"removal fails":        func(s *rollbackStage) { s.tick(); s.n1.disk.hasRevocableSinks = false },
		"no snapshot":          func(s *rollbackStage) { s.play("run 1", "fail n1 create enospc") },
		"own state is refused": func(s *rollbackStage) { s.fsm.refuses = "" },
	} {
		for _, kind := range choosyKinds[:3] {
			t.Run(name+"/"+kind, func(t *testing.T) {
				s := newRollbackStage(t, 1, kind)
				u := s.restore("foreign")
				fault(s)
				s.play("run")
				if s.expectRefused(u, false); s.n1.raft != nil {
					t.Fatal("n1 has not stopped")
				}
				s.fsm.refuses = "foreign"
				s.play("start n1", "lead n1")
				s.expect("a")
			})
		}
	}
}

// If a DurableFSM is ahead of the newest snapshot after a restart, the server can take a new
// snapshot even though no entry has been applied since the restart. Otherwise Backup would fall
// back to the old snapshot.
func TestDurableStateIsNewAfterRestart(t *testing.T) {
	s := newRollbackStage(t, 1, "durable")
	s.play("snapshot n1", "run", "apply n1 b", "run", "crash n1", "start n1")
	f := s.n1.snapshot()
	s.play("run")
	if done, err := f.completed(); !done || err != nil {
		t.Errorf("Snapshot is done: %t, error %v; want success", done, err)
	}
}

// A start removes the snapshots that the FSM has refused, and keeps those that it has merely not
// restored yet.
func TestStartRemovesRefusedSnapshots(t *testing.T) {
	store, err := NewFileSnapshotStore(t.TempDir(), 3, io.Discard)
	must(t, err)
	var ids []string
	for index := range uint64(2) {
		sink, err := store.Create(1, index+1, 1, Configuration{}, 0, simTransport{})
		must(t, err)
		must(t, sink.Close())
		ids = append(ids, sink.ID())
	}
	removeRefused(store, recordItems{unrestoredItem(ids[0]), refusedItem(ids[1])})
	if left, err := store.List(); err != nil || len(left) != 1 || left[0].ID != ids[0] {
		t.Errorf("the store has %d snapshots (%v), want only %s", len(left), err, ids[0])
	}
}

// An FSM without a usable state applies nothing, so RestoreBackup must not wait for it to catch up.
func TestRestoreBackupDoesNotWaitForAnUnusableFSM(t *testing.T) {
	l := staged(t, "cluster 3").node("n1").raft.leadership
	sink, err := createSnapshot(NewInmemSnapshotStore(), entryID{100, l.term}, l.configs.latest(), l.trans)
	must(t, err)
	call := &restoreCall{sink: sink, savesOldState: true}
	l.fsmWork.unusableErr, l.commit = errBrokenFSM, l.appliedIndex()+1
	if l.saveOldState(call); call.savingOldStateSince.IsZero() {
		t.Error("the restore waits for the FSM to apply the committed entries")
	}
}
