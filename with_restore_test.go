package raft

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
)

// This file tests Raft.Restore, with its rollbacks and syncs.

// keptJournal keeps its state across crashes. It refuses the snapshot "wrong", and stays as it was then.
type keptJournal struct{ journal }

// Apply skips a command that the FSM has. No test repeats one.
func (f *keptJournal) Apply(e *Log) any {
	if slices.Contains(f.cmds, string(e.Data)) {
		return nil
	}
	return f.journal.Apply(e)
}

func (f *keptJournal) Restore(rc io.ReadCloser) error {
	data, err := io.ReadAll(rc)
	if err != nil || string(data) == "wrong" {
		return fmt.Errorf("refused: %v", err)
	}
	return f.journal.Restore(io.NopCloser(strings.NewReader(string(data))))
}

// rollback is a sole server with the commands a, b and c, whose FSM keeps its state. Its base has only
// a, and it is writing a snapshot of all three. The FSM has refused a backup, and is about to go back.
type rollback struct {
	*stage
	n   *simNode
	fsm *keptJournal

	endSnapshot func()
}

func beginRollback(t *testing.T) rollback {
	r := rollback{stage: newStage(t), fsm: new(keptJournal)}
	conf := r.conf
	r.conf = func(id ServerID) *Config {
		c := conf(id)
		c.NoSnapshotRestoreOnStart, c.TrailingLogs = true, 0
		return c
	}
	r.newFSM = func(*simNode) FSM { return r.fsm }
	r.n = r.perform("cluster 1", "lead n1", "apply n1 a", "run", "snapshot n1", "run", "apply n1 b", "apply n1 c", "run").node("n1")
	r.n.disk.hasRevocableSinks = true

	r.n.snapshot()
	r.tickUntil(func() bool { return r.n.task == takeSnapshot{} })
	node, spawn := r.n.raft, r.n.raft.spawn
	node.spawn = func(persist func()) {
		node.spawn = spawn
		r.endSnapshot = func() { spawn(persist) }
	}
	r.perform("run").do([]string{"restore", "n1", "wrong"})
	r.tickUntil(func() bool { return node.fsmWork.task == restoreTask && node.fsmWork.restore.again })
	return r
}

func (r rollback) tickUntil(isMet func() bool) {
	r.t.Helper()
	for !isMet() {
		if !r.tick() {
			r.t.Fatal("the history could not be set up")
		}
	}
}

func (r rollback) expectAllWrites() {
	r.t.Helper()
	if r.n.raft == nil || !slices.Equal(r.fsm.cmds, []string{"a", "b", "c"}) {
		r.t.Errorf("the server runs: %t, and has %q", r.n.raft != nil, r.fsm.cmds)
	}
}

func TestCompactionKeepsWhatARollbackNeeds(t *testing.T) {
	r := beginRollback(t)
	r.n.raft.log.trimTo(0) // as if the entries were too many for the cache
	r.n.holdFSM = true
	r.endSnapshot()
	r.perform("run", "release n1", "run")
	r.expectAllWrites()
}

func TestRestartDuringTheReplayOfARollbackLosesNoWrite(t *testing.T) {
	r := beginRollback(t)
	r.tickUntil(func() bool { return r.n.raft.fsmWork.task == applyTask })
	r.n.holdFSM = true
	r.endSnapshot()
	r.perform("run", "crash n1", "start n1", "lead n1", "run")
	r.expectAllWrites()
}

// The snapshot that was being written does not show that the FSM has synced what it has applied again.
func TestDoubtAfterARollbackEndsWithTheNextSnapshot(t *testing.T) {
	r := beginRollback(t)
	r.perform("run")
	r.endSnapshot()
	isInDoubt := func(lines ...string) bool {
		return optionalNodeRecord(r.perform(lines...).node("n1").disk).IsInDoubt
	}
	if !isInDoubt("run", "apply n1 d", "run") {
		t.Error("the doubt has ended with the snapshot from before the rollback")
	}
	if isInDoubt("snapshot n1", "run") {
		t.Error("the doubt outlasts a later snapshot")
	}
}

// Snapshot is called at each moment of a Restore that the FSM refuses.
func TestSnapshotWaitsForTheReplayOfARollback(t *testing.T) {
	for ticks := range 20 {
		s, fsm := newStage(t), new(keptJournal)
		s.newFSM = func(*simNode) FSM { return fsm }
		n := s.perform("cluster 1", "lead n1", "apply n1 a", "run", "snapshot n1", "run").node("n1")
		for i := range 20 {
			s.perform(fmt.Sprint("apply n1 ", i), "run")
		}
		n.disk.hasRevocableSinks = true
		s.fsmTime = func(ServerID) time.Duration { return slowRange } // so that the replay takes several steps
		s.do([]string{"restore", "n1", "wrong"})
		for range ticks {
			s.tick()
		}
		taken := n.snapshot()
		for s.tick() {
		}
		if isDone, err := taken.completed(); !isDone || err != nil || n.raft.log.snapshotEnd != n.raft.log.last {
			t.Errorf("after %d events: the snapshot ends at %v, and the log at %v (done: %t, %v)", ticks, n.raft.log.snapshotEnd, n.raft.log.last, isDone, err)
		}
	}
}

// A backup that the FSM may yet refuse must not take the place of the snapshot to go back to.
func TestSnapshotOnTrialIsNotCountedAsRetained(t *testing.T) {
	d := newOffline()
	snaps := d.snaps(t) // it retains two
	create := func(index uint64) SnapshotSink {
		sink, err := createSnapshot(snaps, entryID{index, 1}, configEntry{1, configOf("a")}, addrTransport{})
		must(t, err)
		return sink
	}
	expectListed := func(want ...uint64) {
		t.Helper()
		listed, err := snaps.List()
		if !slices.EqualFunc(listed, want, func(meta *SnapshotMeta, index uint64) bool { return meta.Index == index }) {
			t.Errorf("the store lists %d snapshots (%v), want those at %d", len(listed), err, want)
		}
	}
	base, own, backup := create(1), create(2), create(9)
	must(t, errors.Join(base.Close(), closeRevocably(backup), own.Close()))
	expectListed(9, 2, 1)
	must(t, backup.(revocableSink).keepOrRevoke(true))
	expectListed(9, 2)
}

// keptServer is a stopped server with the commands w to z, and snapshots at the indexes 2 and 4.
func keptServer(t *testing.T) (*offline, *Config) {
	d, conf := newOffline(), testConfig()
	conf.NoSnapshotRestoreOnStart = true
	d.write(t, 1, 1, "(a b)", "w", "x", "y", "z", "last")
	d.snapshot(t, 2, 1, "a b", 1, "w")
	d.snapshot(t, 4, 1, "a b", 1, "w", "x", "y")
	return d, conf
}

func TestFailedStartLeavesAKeptStateAlone(t *testing.T) {
	for name, harm := range map[string]func(*offline) error{
		"the log does not reach back to the older snapshot": func(d *offline) error { d.damage(t, "1-4-"); return d.DeleteRange(1, 3) },
		"the log lacks an entry after the newest snapshot":  func(d *offline) error { return d.DeleteRange(5, 5) },
	} {
		d, conf := keptServer(t)
		record := optionalNodeRecord(d)
		record.IsInDoubt = true
		must(t, errors.Join(record.save(d), harm(d)))
		fsm := &linesFSM{lines: strings.Fields("w x y z last")}
		_, err := newNode(conf, fsm, d, d, d.snaps(t), addrTransport{})
		if !errors.Is(err, errLogGap) || !strings.Contains(err.Error(), remedy) || len(fsm.lines) != 5 {
			t.Errorf("%s: the FSM has %q after the error: %v", name, fsm.lines, err)
		}
	}
}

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
	(&logBase{passedOver: ids[1:2]}).removePassedOver(store)
	if left, err := store.List(); err != nil || len(left) != 1 || left[0].ID != ids[0] {
		t.Errorf("the store has %d snapshots (%v), want only %s", len(left), err, ids[0])
	}
}

// An FSM without a usable state applies nothing, so RestoreBackup must not wait for it to catch up.
func TestRestoreBackupDoesNotWaitForAnUnusableFSM(t *testing.T) {
	l := staged(t, "cluster 3").node("n1").raft.leadership
	sink, err := createSnapshot(NewInmemSnapshotStore(), entryID{100, l.term}, l.node.configs.latest(), l.node.trans)
	must(t, err)
	call := &restoreCall{sink: sink, savesOldState: true}
	l.node.fsmWork.unusableErr, l.node.commit = errBrokenFSM, l.node.appliedIndex()+1
	if l.node.saveOldState(call); call.savingOldStateSince.IsZero() {
		t.Error("the restore waits for the FSM to apply the committed entries")
	}
}

// A snapshot is synced in small pieces for the sake of the log's writes, which a restore discards or
// holds up. RestoreBackup writes two snapshots: the backup, and the state to roll back to.
func TestRestoreSyncsInLargePieces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pieces, piece = 8, 256 << 10
		var syncs atomic.Int64
		disk, store, fsm := crashtest.NewDisk(), NewInmemStore(), new(sizedServer)
		disk.Before = func(op, path string) error {
			if op == "sync" && filepath.Base(path) == stateName {
				syncs.Add(1)
			}
			return nil
		}
		snaps, err := openFileSnapshotStore(disk, "/data", 2, hclog.NewNullLogger())
		must(t, err)
		snaps.files.Flush = piece
		fsm.state.Store(pieces * piece)
		conf := DefaultConfig()
		conf.LocalID, conf.Logger = "a", hclog.NewNullLogger()
		addr, trans := NewInmemTransport("a")
		must(t, BootstrapCluster(conf, store, store, snaps, trans, Configuration{Servers: []Server{{ID: "a", Address: addr}}}))
		r, err := NewRaft(conf, fsm, store, store, snaps, trans)
		must(t, err)
		defer func() { must(t, r.Shutdown().Error()) }()
		<-r.LeaderCh()
		count := func(call func() error) int64 {
			must(t, r.Apply(nil, 0).Error())
			syncs.Store(0)
			must(t, call())
			return syncs.Load()
		}

		var backup bytes.Buffer
		if got := count(func() error { return r.Backup(t.Context(), &backup) }); got < pieces/2 {
			t.Errorf("a snapshot beside the log's writes takes only %d syncs", got)
		}
		meta := &SnapshotMeta{Version: SnapshotVersionMax, Size: pieces * piece}
		if got := count(func() error { return r.Restore(meta, bytes.NewReader(make([]byte, meta.Size)), 0) }); got != 1 {
			t.Errorf("Restore takes %d syncs, want 1", got)
		}
		if got := count(func() error { return r.RestoreBackup(t.Context(), &backup) }); got != 2 {
			t.Errorf("RestoreBackup takes %d syncs, want 2", got)
		}
	})
}

// pickyFSM is an FSM that refuses snapshots that contain "bad".
type pickyFSM struct{ journal }

func (p *pickyFSM) Restore(rc io.ReadCloser) error {
	b, err := io.ReadAll(rc)
	if err == nil && strings.Contains(string(b), "bad") {
		return errors.New("picky: unknown format")
	}
	if err != nil {
		return err
	}
	return p.journal.Restore(io.NopCloser(strings.NewReader(string(b))))
}

// The cluster still accepts writes after the leader's FSM has refused a user's snapshot.
func TestBadUserRestoreDoesNotKillTheCluster(t *testing.T) {
	s := newStage(t)
	do := func(args ...string) { s.do(args) }
	do("cluster", "3")
	for _, n := range s.nodes {
		n.raft.fsm.fsm = &pickyFSM{}
	}
	do("lead", "n1")
	n1 := s.node("n1")
	n1.apply("a")
	s.run(nil)
	do("restore", "n1", "bad")
	s.run([]string{"2000"})
	do("results")
	for range 100 { // The loop advances the clock by ten seconds and fires the timers.
		s.now = s.now.Add(1e8)
		for _, id := range s.ids {
			if n := s.node(string(id)); n.raft != nil {
				n.step(timeoutEvent{})
			}
			s.run([]string{"1000"})
		}
	}
	for _, id := range s.ids {
		n := s.nodes[id]
		if n.raft == nil || n.raft.state != Leader {
			continue
		}
		f := n.apply("after")
		s.run([]string{"1000"})
		done, err := f.completed()
		if done && err == nil {
			return // The cluster still accepts writes.
		}
		t.Logf("%s leads; Apply: done %v, error %v", id, done, err)
	}
	for _, n := range s.nodes {
		if n.raft != nil {
			t.Logf("%s: broken FSM %v, log %v", n.id, n.raft.fsmWork.isStateUnknown(), n.raft.log.last)
		}
	}
	t.Error("after a Restore of a bad snapshot no write completes any more, on any leader")
}

// A user's restore never becomes visible if the leadership ends before its snapshot is closed.
func TestAbandonedRestoreIsNotSent(t *testing.T) {
	// This is the index in the metadata of the user's snapshot.
	for _, index := range []uint64{0, 100} {
		t.Run(fmt.Sprint(index), func(t *testing.T) { testAbandonedRestore(t, index) })
	}
}

func testAbandonedRestore(t *testing.T, index uint64) {
	defer func() {
		if e := recover(); e != nil {
			t.Errorf("the leader crashed: %v", e)
		}
	}()
	s := newStage(t)
	do := func(args ...string) { s.do(args) }
	do("cluster", "3")
	do("lead", "n1")
	n1 := s.node("n1")
	for _, c := range []string{"a", "b", "c"} {
		n1.apply(c)
		s.run(nil)
	}
	n1.snapshot() // The snapshot also compacts n1's log.
	s.run(nil)
	u := &restoreCall{meta: &SnapshotMeta{Version: 1, Index: index, Size: 4}, reader: strings.NewReader("evil")}
	u.future.init()
	n1.step(u)
	s.tick() // The snapshot is written, but the main loop does not know that yet.
	beat := &AppendEntriesRequest{RPCHeader: RPCHeader{3, []byte("n2"), []byte("addr-n2")}, Term: 3, Leader: []byte("addr-n2")}
	n1.receive(beat, nil, func(any, error) {}) // A newer leader deposes n1.
	s.run(nil)
	if len(n1.fsm.cmds) != 3 {
		t.Fatal("the Restore was carried out")
	}
	do("cut", "n3")
	do("wipe", "n3")
	do("lead", "n1")
	n1.apply("d")
	s.run(nil)
	do("heal")
	must(t, s.node("n3").start())
	for range 20 {
		s.now = s.now.Add(1e8)
		n1.step(timeoutEvent{})
		s.run([]string{"500"})
	}
	if slices.Contains(s.node("n3").fsm.cmds, "evil") {
		t.Errorf("n3 has the state of a Restore that never happened: %v, others have %v", s.node("n3").fsm.cmds, n1.fsm.cmds)
	}
}

// An abandoned restore does not hide the entries that the node acknowledged afterwards, even after
// a restart.
func TestAbandonedRestoreDoesNotEatTheLog(t *testing.T) {
	s := newStage(t)
	do := func(args ...string) { s.do(args) }
	do("cluster", "3")
	do("lead", "n1")
	n1 := s.node("n1")
	for _, c := range []string{"a", "b", "c"} {
		n1.apply(c)
		s.run(nil)
	}
	u := &restoreCall{meta: &SnapshotMeta{Version: 1, Size: 4}, reader: strings.NewReader("evil")}
	u.future.init()
	n1.step(u)
	s.tick() // The snapshot is written, but the main loop does not know that yet.
	beat := &AppendEntriesRequest{RPCHeader: RPCHeader{3, []byte("n2"), []byte("addr-n2")}, Term: 3, Leader: []byte("addr-n2")}
	n1.receive(beat, nil, func(any, error) {}) // A newer leader deposes n1.
	s.run(nil)
	do("cut", "n3")
	do("lead", "n2")
	f := s.node("n2").apply("d") // Only n1 and n2 can commit this write.
	s.run(nil)
	if done, err := f.completed(); !done || err != nil {
		t.Fatal(done, err)
	}
	n1.crash()
	must(t, n1.start())
	if term, ok := n1.raft.log.term(f.log.Index); !ok || term != f.log.Term {
		t.Errorf("n1 acknowledged %v and has forgotten it: its log is %v behind snapshot %v", idOf(f.log), n1.raft.log.last, n1.raft.log.snapshotEnd)
	}
}

// During Raft.Restore there is a moment when the snapshot is stored but the old log has not been
// discarded yet. The node then grants no vote and acknowledges no entry, because an acknowledged
// entry would be discarded with the old log.
func TestForkingNodePromisesNothing(t *testing.T) {
	s := newStage(t)
	do := func(args ...string) { s.do(args) }
	do("cluster", "3")
	do("lead", "n1")
	do("holdfsm", "n1")
	n1 := s.node("n1")
	do("restore", "n1", "a,b")
	s.run(nil)
	if len(n1.disk.snaps) != 1 || !n1.raft.log.contains(n1.raft.log.last) || n1.raft.log.snapshotEnd.index != 0 {
		t.Fatalf("bad setup: %d snapshots, and the log ends at %v after the snapshot %v", len(n1.disk.snaps), n1.raft.log.last, n1.raft.log.snapshotEnd)
	}
	h := RPCHeader{3, []byte("n2"), []byte("addr-n2")}
	n1.receive(&RequestVoteRequest{RPCHeader: h, Term: 9, Candidate: h.Addr, LastLogIndex: 99, LastLogTerm: 8, LeadershipTransfer: true}, nil,
		func(resp any, err error) {
			if r, ok := resp.(*RequestVoteResponse); ok && r.Granted {
				t.Error("the node granted a vote during a restore")
			}
		})
	prev := n1.raft.log.last
	n1.receive(&AppendEntriesRequest{RPCHeader: h, Term: 9, Leader: h.Addr, PrevLogEntry: prev.index, PrevLogTerm: prev.term,
		Entries: []*Log{{Index: prev.index + 1, Term: 9}}}, nil,
		func(resp any, err error) {
			if r, ok := resp.(*AppendEntriesResponse); ok && r.Success {
				t.Error("the node acknowledged an entry during a restore")
			}
		})
	s.run(nil)
	do("release", "n1")
	s.run(nil)
	if n1.raft.isRestoringUserSnapshot || n1.raft.log.snapshotEnd.index == 0 {
		t.Errorf("the snapshot is not the log's base: %v", n1.raft.log.snapshotEnd)
	}
}

// Restore refuses nil metadata, a nil reader and an index that would overflow.
func TestRestoreArguments(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "1"})
	r := s.node("n1").raft
	for _, tt := range []struct {
		meta   *SnapshotMeta
		reader io.Reader
	}{
		{nil, strings.NewReader("")},
		{&SnapshotMeta{Version: 1}, nil},
		{&SnapshotMeta{Version: 1, Index: 1<<64 - 1}, strings.NewReader("")},
	} {
		if err := r.api.Restore(tt.meta, tt.reader, 0); err == nil {
			t.Errorf("Restore(%v, %v) is accepted", tt.meta, tt.reader)
		}
	}
}

// Raft.Restore waits until the first entry of the leader's term is committed (R8). A restore moves
// the commit index past that entry, so restoring sooner would make the entry seem committed before
// a majority has it.
func TestRestoreWaitsForOwnEntry(t *testing.T) {
	l := staged(t, "cluster 3").node("n1").raft.leadership
	l.restore = &restoreCall{sink: new(cancelledSink)}
	l.node.commit = l.firstIndexOfTerm - 1
	if l.advanceRestore(); l.restore.isClosingSink {
		t.Error("the snapshot was closed before the leader's first entry was committed")
	}
}
