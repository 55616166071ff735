package raft

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/storage/snapdir"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/vfs"
)

// These constants are the size of a test disk and two amounts of free space. On a disk of this size
// a server keeps a safety margin of 1 MiB free, and needs 2 MiB to take an empty snapshot.
const (
	testDisk   = 32 << 20
	ampleSpace = 16 << 20
	lowSpace   = 15 << 17
)

// spaceStage is a cluster of three, led by n1, whose disks report the free space that the test
// sets.
type spaceStage struct {
	*stage
	test *testing.T
}

func newSpaceStage(t *testing.T) spaceStage {
	s := spaceStage{newStage(t), t}
	s.play("option trailing=1000", "cluster 3", "lead n1")
	return s
}

func (s spaceStage) play(commands ...string) {
	for _, c := range commands {
		s.do(strings.Fields(c))
	}
}

func fixedSpace(free int64) vfs.SpaceWatch {
	return vfs.SpaceWatch{Measure: func() vfs.Space { return vfs.Space{Total: testDisk, Free: free} }, LimitsLog: true}
}

// watch turns on disk space monitoring on the given servers. It then runs the cluster until they
// have measured their free space and reported it to the leader n1.
func (s spaceStage) watch(watch vfs.SpaceWatch, servers ...string) {
	for _, name := range servers {
		w := &s.node(name).raft.diskSpace
		store, err := openFileSnapshotStore(crashtest.NewDisk(), "/data/node", 1, w.logger)
		must(s.test, err)
		w.store, store.files.Watch = &store.files, watch
		w.expire()
		s.node(name).step(callsEvent{})
	}
	s.play("run", "wait 200ms n1")
}

func (s spaceStage) want(f *logFuture, want error) {
	s.test.Helper()
	s.play("run", "wait 100ms n1")
	if done, err := f.completed(); !done || err != want || err != nil && f.log.Index != 0 {
		s.test.Fatalf("the command is done: %v, at index %d with %v, want %v", done, f.log.Index, err, want)
	}
}

func TestSpaceRefusal(t *testing.T) {
	unknown, otherDisk := fixedSpace(0), fixedSpace(0)
	unknown.Measure, otherDisk.LimitsLog = func() vfs.Space { return vfs.Space{} }, false
	for _, tt := range []struct {
		name, servers string
		watch         vfs.SpaceWatch
		before        []string
		want          error
	}{
		{"leader", "n1", fixedSpace(0), nil, ErrDiskFull},
		{"one follower", "n3", fixedSpace(0), nil, nil},
		{"both followers", "n2 n3", fixedSpace(0), nil, ErrDiskFull},
		{"one follower while the other is down", "n2", fixedSpace(0), []string{"crash n3", "wait 2s n1"}, ErrDiskFull},
		{"low", "n1 n2 n3", fixedSpace(lowSpace), nil, nil},
		{"unknown", "n1 n2 n3", unknown, nil, nil},
		{"log on another disk", "n1 n2 n3", otherDisk, nil, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newSpaceStage(t)
			s.play(tt.before...)
			s.watch(tt.watch, strings.Fields(tt.servers)...)
			s.want(s.node("n1").apply("a"), tt.want)
			s.want(s.node("n2").propose("b"), tt.want)
			if tt.servers == "n3" {
				s.want(s.node("n3").propose("b"), ErrDiskFull)
			}
			barrier := newLogFuture(Log{Type: LogBarrier})
			s.node("n1").raft.proposals.put(barrier, 0)
			s.want(barrier, nil)
			s.watch(fixedSpace(ampleSpace), strings.Fields(tt.servers)...)
			s.want(s.node("n2").propose("c"), nil)
		})
	}
}

// The size of accepted commands is subtracted from the free disk space at once, without waiting for
// the next measurement.
func TestSpaceBetweenMeasurements(t *testing.T) {
	s := newSpaceStage(t)
	s.watch(fixedSpace(lowSpace), "n1")
	large := strings.Repeat("x", 800<<10)
	s.play("hold n1")
	batch := s.node("n1").applyAll(large, large)
	s.want(batch[1], ErrDiskFull)
	s.node("n1").raft.diskSpace.expire()
	s.play("tick n1", "run")
	if s.node("n1").raft.diskSpace.fits(int64(len(large))) {
		t.Error("an entry that is not written yet was not counted against the free space")
	}
	s.play("release n1")
	s.want(batch[0], nil)
}

// The leader learns from AppendEntries responses that a follower's disk is full. It does not have
// to wait for the next heartbeat.
func TestSpaceInAcknowledgements(t *testing.T) {
	s := newSpaceStage(t)
	s.watch(fixedSpace(minMargin+1), "n2", "n3")
	s.play("apply n1 a", "run")
	if !s.node("n1").raft.leadership.lacksSpace() {
		t.Error("the leader still accepts commands")
	}
}

// A failed write makes a disk count as full even if the disk reports free space. That can happen
// with a quota or a custom log store.
func TestSpaceAfterFailedWrite(t *testing.T) {
	s := newSpaceStage(t)
	s.watch(fixedSpace(ampleSpace), "n2", "n3")
	s.play("fail n2 store enospc", "apply n1 a", "run")
	s.want(s.node("n2").propose("b"), ErrDiskFull)
	s.play("fail n3 store enospc", "apply n1 c", "wait 200ms n1")
	s.want(s.node("n1").apply("d"), ErrDiskFull)
}

func TestSpaceTransfer(t *testing.T) {
	s := newSpaceStage(t)
	s.watch(fixedSpace(lowSpace), "n1", "n2")
	s.play("wait 3s n1")
	want := Space{Total: testDisk, Free: lowSpace, Needed: 2 << 20, Low: true}
	if st := s.node("n1").raft.describe(s.now); st.Role != RoleLeader || *st.Space != want {
		t.Fatalf("with no evidence of a better server n1 is %v with %+v", st.Role, st.Space)
	}
	s.watch(fixedSpace(ampleSpace), "n3")
	if state := s.node("n3").raft.state; state != Leader {
		t.Errorf("the server with space is %v", state)
	}
}

func TestSpaceCompaction(t *testing.T) {
	s := newSpaceStage(t)
	n1 := s.node("n1")
	for i := range 6 {
		if i == 2 {
			s.play("hold n3")
		}
		s.want(n1.apply(strings.Repeat("x", 200<<10)), nil)
	}
	log := &n1.raft.log
	if s.watch(fixedSpace(ampleSpace), "n1"); log.snapshotEnd.index != 0 {
		t.Error("a snapshot was taken with ample space")
	}
	if s.watch(fixedSpace(4<<20), "n1"); log.snapshotEnd != log.last || log.lastCompacted.index != s.node("n3").raft.log.durable {
		t.Errorf("with little free space: snapshot %v, log from %v to %v, want the entries that n3 lacks", log.snapshotEnd, log.lastCompacted, log.last)
	}
	n1.raft.leadership.pins.list = []logPin{{peer: n1.raft.leadership.members.peer("n3"), snap: log.lastCompacted.index}}
	if s.watch(fixedSpace(lowSpace), "n1"); log.lastCompacted != log.last {
		t.Errorf("with low free space: log from %v to %v, want it empty", log.lastCompacted, log.last)
	}
}

// The log that a server finds at startup counts towards its used space, and a failed snapshot is
// retried with backoff.
func TestSpaceAfterRestart(t *testing.T) {
	s := newSpaceStage(t)
	s.want(s.node("n1").apply(strings.Repeat("x", 1<<20)), nil)
	s.play("crash n1", "start n1", "lead n1")
	tries := 0
	s.node("n1").disk.fail = func(op string) error {
		if op != "create" {
			return nil
		}
		tries++
		return snapdir.ErrTooLarge
	}
	s.watch(fixedSpace(3<<20), "n1")
	if s.play("wait 20s n1"); tries < 2 || tries > 6 {
		t.Errorf("%d snapshots were tried, want a few", tries)
	}
}

// A snapshot has more room on a full disk, and on one that has grown, so its backoff ends.
func TestSpaceEndsTheBackoffOfSnapshots(t *testing.T) {
	for name, later := range map[string]int64{"full": minMargin / 2, "grown": 4<<20 - 1} {
		s, free, tries := newSpaceStage(t), int64(5<<19), 0
		s.want(s.node("n1").apply(strings.Repeat("x", 1<<20)), nil)
		s.node("n1").disk.fail = func(op string) error {
			if op != "create" {
				return nil
			}
			tries++
			return snapdir.ErrTooLarge
		}
		s.watch(vfs.SpaceWatch{Measure: func() vfs.Space { return vfs.Space{Total: testDisk, Free: free} }, LimitsLog: true}, "n1")
		s.play("wait 20s n1")
		free, tries = later, 0
		if s.play("wait 4s n1"); tries == 0 {
			t.Errorf("%s: no snapshot was tried", name)
		}
	}
}

func TestSpaceSetAsideForSnapshot(t *testing.T) {
	s := newSpaceStage(t)
	s.watch(fixedSpace(ampleSpace), "n1")
	w, v := &s.node("n1").raft.diskSpace, s.node("n1").raft.storage()
	v.isReceivingSnapshot = true
	if w.flush(v); w.store.Headroom.Load() != minMargin/2 {
		t.Errorf("a leader's snapshot must leave %d bytes", w.store.Headroom.Load())
	}
	v.isReceivingSnapshot, w.lastMeasurement.baseSize = false, 10<<20
	for i, step := range []struct {
		taking   bool
		appended int64
		full     bool
		headroom int64
	}{
		{true, 0, false, 2 << 20},
		{true, 3 << 20, false, 2 << 20},
		{true, 2 << 20, true, 1 << 19},
		{false, 0, false, 2 << 20},
		{false, 11 << 20, true, 0},
		{true, 0, true, 0},
	} {
		v.isTakingSnapshot = step.taking
		w.appended += step.appended
		if w.flush(v); w.isFull != step.full || w.store.Headroom.Load() != step.headroom {
			t.Errorf("step %d: full %v, headroom %d, want %+v", i, w.isFull, w.store.Headroom.Load(), step)
		}
	}
}

func TestSpaceFloor(t *testing.T) {
	s := openSnapshots(t, t.TempDir(), 2)
	s.files.Headroom.Store(lowSpace)
	for free, want := range map[int64]error{lowSpace + 999: snapdir.ErrTooLarge, lowSpace + 1000: nil} {
		s.files.Watch = fixedSpace(free)
		if _, err := putSnapshot(s, 1); !errors.Is(err, want) {
			t.Errorf("with %d bytes free: %v, want %v", free, err, want)
		}
	}
}

// To free disk space, a server deletes snapshots that are older than the base of its log, the
// snapshot that the log continues from. It deletes nothing if the base is missing or damaged.
func TestSpaceRemovesOldSnapshots(t *testing.T) {
	s := openSnapshots(t, t.TempDir(), 3)
	var ids []string
	for i := range uint64(3) {
		id, err := putSnapshot(s, i+1)
		must(t, err)
		ids = append(ids, id)
	}
	must(t, os.Truncate(filepath.Join(s.files.Dir, ids[2], stateName), 1))
	for _, base := range []string{"unknown", ids[2], ids[1]} {
		s.files.RemoveOlderThan(base, nil)
	}
	if left := names(t, s.files.Dir); len(left) != 2 || left[0] != ids[1]+"/" {
		t.Errorf("left %v, want %v", left, ids[1:])
	}
}

// The entries that wait for the FSM make the disk tight, but no snapshot would free them.
func TestSpaceCallsForNoSnapshotThatFreesLittle(t *testing.T) {
	s := newSpaceStage(t)
	s.want(s.node("n1").apply("small"), nil)
	s.play("holdfsm n2")
	s.want(s.node("n1").apply(strings.Repeat("x", 2<<20)), nil)
	n2 := s.node("n2").raft
	if s.watch(fixedSpace(4<<20), "n2"); !n2.diskSpace.isTight || n2.snapshotSchedule.isTaking || n2.snapshotSchedule.isWanted() {
		t.Errorf("the disk is tight: %t, and a snapshot has begun: %t", n2.diskSpace.isTight, n2.snapshotSchedule.isTaking)
	}
}
