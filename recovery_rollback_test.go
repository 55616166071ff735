package raft

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"
)

// This file tests an FSM that is set back to an older snapshot: by a rollback, while its server writes
// a newer one, or by a start or a recovery.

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
		return optionalSnapshotRecord(r.perform(lines...).node("n1").disk).IsInDoubt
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

// The next start trusts the FSM to have the newest snapshot's state, and does not open that snapshot.
func TestFailedRecoveryLeavesAKeptStateAlone(t *testing.T) {
	for name, compact := range map[string]func(*offline) error{
		"the log begins too late": func(d *offline) error { return d.DeleteRange(1, 3) },
		"the log lacks an entry":  func(d *offline) error { return d.DeleteRange(4, 4) },
	} {
		d, conf := keptServer(t)
		fsm := &linesFSM{lines: strings.Fields("w x y z last")}
		d.damage(t, "1-4-")
		must(t, compact(d))
		err := RecoverCluster(conf, fsm, d, d, d.snaps(t), addrTransport{}, configOf("a"))
		if !isNotFound(err) || !strings.Contains(err.Error(), "is damaged") || len(fsm.lines) != 5 {
			t.Errorf("%s: the FSM has %q after the error: %v", name, fsm.lines, err)
		}
	}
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
		record := optionalSnapshotRecord(d)
		record.IsInDoubt = true
		must(t, errors.Join(record.save(d), harm(d)))
		fsm := &linesFSM{lines: strings.Fields("w x y z last")}
		_, err := newNode(conf, fsm, d, d, d.snaps(t), addrTransport{})
		if !errors.Is(err, errLogGap) || !strings.Contains(err.Error(), remedy) || len(fsm.lines) != 5 {
			t.Errorf("%s: the FSM has %q after the error: %v", name, fsm.lines, err)
		}
	}
}

// crampedFSM has no room to restore a snapshot.
type crampedFSM struct{ linesFSM }

func (*crampedFSM) Restore(io.ReadCloser) error { return errInjected }

// As is usual, the log no longer reaches back to the older snapshot.
func TestRecoveryBlamesWhatHasFailedAndNotAWholeLog(t *testing.T) {
	for _, isKept := range []bool{true, false} {
		d, conf := keptServer(t)
		conf.NoSnapshotRestoreOnStart = isKept
		must(t, d.DeleteRange(1, 3))
		for cause, err := range map[error]error{
			errInjected: RecoverCluster(conf, new(crampedFSM), d, d, d.snaps(t), addrTransport{}, configOf("a")),
			errNoKey:    RecoverCluster(conf, new(linesFSM), d, d, keylessStore{d.snaps(t), "1-4-"}, addrTransport{}, configOf("a")),
		} {
			if !errors.Is(err, cause) || isNotFound(err) || !strings.HasPrefix(err.Error(), "failed to restore any of the available snapshots") {
				t.Errorf("kept: %t, cause: %v; the error is: %v", isKept, cause, err)
			}
		}
	}
}

func TestRecoveryNamesAMissingEntryBesideAFailedSnapshot(t *testing.T) {
	d, _ := keptServer(t)
	must(t, d.DeleteRange(5, 5))
	err := RecoverCluster(testConfig(), new(linesFSM), d, d, keylessStore{d.snaps(t), "1-4-"}, addrTransport{}, configOf("a"))
	if !strings.Contains(fmt.Sprint(err), "index 5") {
		t.Errorf("the error is: %v", err)
	}
}
