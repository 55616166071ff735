package raft

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/protocol/bysize"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/race"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file tests when a server takes a snapshot: by the size of its log, by the space on its disk,
// and after a failure.

// The servers of these tests have a state of 16 MiB, and entries of 16 KiB.
const (
	sizedState   = 16 << 20
	sizedEntry   = 16 << 10
	sizedQuarter = sizedState / 4 / sizedEntry // in entries
)

var testRule = bysize.Rule{Threshold: 20, Trailing: 10, ShortLog: 1 << 20}

// sizedServer is a sole server in virtual time, which schedules its snapshots by testRule. Its log
// and its snapshots take space on a made-up disk. It is its own FSM.
type sizedServer struct {
	*Raft
	t     *testing.T
	dir   string
	store *InmemStore

	state, disk atomic.Int64 // the bytes of a snapshot, and of the disk
	taken       atomic.Int64 // how many snapshots have begun
	persistTime time.Duration
	applyTime   time.Duration
	interval    time.Duration // SnapshotInterval, if not 10 s
	isDurable   bool
	isLogApart  bool
}

func withSizedServer(t *testing.T, test func(*sizedServer)) {
	race.Synctest(t, func(t *testing.T) {
		s := &sizedServer{t: t, dir: t.TempDir(), store: NewInmemStore()}
		s.state.Store(sizedState)
		s.disk.Store(1 << 30)
		s.start()
		defer func() { must(t, s.Shutdown().Error()) }()
		s.write(1)
		must(t, s.Raft.Snapshot().Error())
		test(s)
	})
}

func (s *sizedServer) Apply(*Log) any                 { time.Sleep(s.applyTime); return nil }
func (s *sizedServer) Restore(r io.ReadCloser) error  { return r.Close() }
func (s *sizedServer) Snapshot() (FSMSnapshot, error) { return s, nil }
func (s *sizedServer) Release()                       {}

func (s *sizedServer) Persist(sink SnapshotSink) error {
	s.taken.Add(1)
	time.Sleep(s.persistTime)
	_, err := sink.Write(make([]byte, s.state.Load()))
	return err
}

func (s *sizedServer) start() {
	conf := DefaultConfig()
	conf.LocalID, conf.Logger, conf.SnapshotInterval = "a", hclog.NewNullLogger(), cmp.Or(s.interval, 10*time.Second)
	conf.SnapshotThreshold, conf.TrailingLogs = testRule.Threshold, testRule.Trailing
	snaps := openSnapshots(s.t, s.dir, 2)
	snaps.files.Watch, snaps.rule = vfs.SpaceWatch{Measure: s.measure, LimitsLog: !s.isLogApart, IsLogApart: s.isLogApart}, testRule
	addr, trans := NewInmemTransport("a")
	if s.Raft == nil {
		must(s.t, BootstrapCluster(conf, s.store, s.store, snaps, trans, Configuration{Servers: []Server{{ID: "a", Address: addr}}}))
	}
	var err error
	var fsm FSM = s
	if s.isDurable {
		fsm = durableSized{s}
	}
	s.Raft, err = NewRaft(conf, fsm, s.store, s.store, snaps, trans)
	must(s.t, err)
	<-s.LeaderCh()
}

func (s *sizedServer) restart() {
	must(s.t, s.Shutdown().Error())
	s.start()
}

// measure reports a disk of 32 MiB, whose margin is 1 MiB, with the free space of s.disk.
func (s *sizedServer) measure() vfs.Space {
	if s.disk.Load() == 0 {
		return vfs.Space{}
	}
	_, bytes := s.snapshots()
	if !s.isLogApart {
		bytes += int64(s.entries()) * sizedEntry
	}
	return vfs.Space{Total: testDisk, Free: s.disk.Load() - bytes}
}

func (s *sizedServer) snapshots() (count int, bytes int64) {
	_ = filepath.Walk(s.dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil && info.Name() == stateName {
			count, bytes = count+1, bytes+info.Size()
		}
		return nil // a snapshot may be deleted meanwhile
	})
	return count, bytes
}

func (s *sizedServer) entries() int {
	first, _ := s.store.FirstIndex() // in memory: cannot fail
	last, _ := s.store.LastIndex()
	return int(last - first + 1)
}

// write commits commands, and then lets a periodic check pass.
func (s *sizedServer) write(commands int) {
	for range commands {
		must(s.t, s.Raft.Apply(make([]byte, sizedEntry-logSize(new(Log))), 0).Error())
	}
	time.Sleep(21 * time.Second)
}

// want allows for the small entries with which a log and a term begin.
func (s *sizedServer) want(when string, taken int64, entries int) {
	s.t.Helper()
	if got := s.entries(); s.taken.Load() != taken || got < entries || got > entries+20 {
		s.t.Fatalf("%s: %d snapshots were taken, and the log has %d entries, want %d and %d", when, s.taken.Load(), got, taken, entries)
	}
}

func (s *sizedServer) reload(threshold, trailing uint64) {
	c := s.ReloadableConfig()
	c.SnapshotThreshold, c.TrailingLogs = threshold, trailing
	must(s.t, s.ReloadConfig(c))
}

func TestSnapshotsBySize(t *testing.T) {
	withSizedServer(t, func(s *sizedServer) {
		s.write(sizedQuarter - 1)
		s.want("below a quarter of the state", 1, sizedQuarter)
		s.write(100)
		s.want("above a quarter of the state", 2, sizedQuarter)
		s.state.Store(1 << 10)
		must(t, s.Raft.Snapshot().Error())
		s.want("after the state has shrunk", 3, 10)
		s.state.Store(sizedState)
		s.write(100)
		s.want("after the state has grown", 4, 100)
	})
}

// durableSized is a sizedServer as a DurableFSM.
type durableSized struct{ *sizedServer }

func (durableSized) LastDurable() (index, term uint64, err error)  { return 0, 0, nil }
func (durableSized) RestoreAt(io.ReadCloser, uint64, uint64) error { return nil }

func TestLongReplayMakesASnapshotDue(t *testing.T) {
	withSizedServer(t, func(s *sizedServer) {
		s.applyTime = 100 * time.Millisecond
		s.write(90)
		s.want("after 9 s of work", 1, 90)
		s.persistTime = 5 * time.Second
		s.write(20)
		s.write(0)
		s.want("after 11 s of work", 2, 110)
		s.write(110)
		s.want("after less than four times the snapshot's work", 2, 220)
	})
}

// No run lasts until a regular check.
func TestLongReplayEndsDespiteFrequentRestarts(t *testing.T) {
	withSizedServer(t, func(s *sizedServer) {
		s.write(110)
		s.applyTime, s.interval = 100*time.Millisecond, 4*time.Minute
		s.restart()
		time.Sleep(time.Minute)
		s.want("a minute after the start", 2, 110)
	})
}

func TestDurableFSMReplaysNothing(t *testing.T) {
	withSizedServer(t, func(s *sizedServer) {
		s.isDurable, s.applyTime = true, time.Second
		s.restart()
		s.write(30)
		s.want("after 30 s of work", 1, 30)
	})
}

func TestOldSnapshotIsReplacedAcrossRestarts(t *testing.T) {
	withSizedServer(t, func(s *sizedServer) {
		s.write(30)
		must(t, s.Shutdown().Error())
		time.Sleep(6*time.Hour - time.Minute)
		s.start()
		s.write(0)
		s.want("before six hours", 1, 30)
		time.Sleep(time.Minute)
		s.want("after six hours", 2, 30)
	})
}

func TestOtherCountsKeepTheirMeaning(t *testing.T) {
	withSizedServer(t, func(s *sizedServer) {
		s.reload(testRule.Threshold+1, testRule.Trailing)
		s.write(100)
		s.want("with another SnapshotThreshold", 2, 10)
		s.reload(testRule.Threshold, 50)
		s.write(100)
		s.want("with another TrailingLogs", 3, 50)
		s.reload(testRule.Threshold, testRule.Trailing)
		s.write(100)
		s.want("with the defaults again", 3, 150)
		s.disk.Store(0)
		s.write(1)
		s.want("on a disk that reports no space", 4, 10)
	})
}

// A restart neither ends the longer log, nor lets it grow, although a backup before each restart
// keeps the part after the snapshot short.
func TestLongerLogAcrossRestarts(t *testing.T) {
	need.Slow(t)
	withSizedServer(t, func(s *sizedServer) {
		for round := range int64(4) {
			s.write(sizedQuarter / 2)
			must(t, s.Raft.Snapshot().Error())
			s.restart()
			if s.write(0); round > 0 {
				s.want("after a restart", round+2, sizedQuarter)
			}
		}
	})
}

func TestLongerLogGoesFirst(t *testing.T) {
	need.Slow(t)
	// The counts need space for three snapshots, an eighth of one, two margins and a short log.
	const enough = sizedState*25/8 + 2*minMargin + 100*sizedEntry
	for name, commands := range map[string]int{"kept after a snapshot": 0, "a snapshot is put off": 30} {
		t.Run(name, func(t *testing.T) {
			withSizedServer(t, func(s *sizedServer) {
				s.write(sizedQuarter + 20)
				s.write(commands)
				s.want("with ample space", 2, sizedQuarter)
				s.disk.Store(enough)
				for range 100 {
					time.Sleep(50 * time.Millisecond)
					if count, _ := s.snapshots(); s.Status().Space.Low || count < 2 && commands == 0 {
						t.Fatalf("%d snapshots are left, with %+v", count, s.Status().Space)
					}
				}
				s.want("with little space", 2+int64(min(commands, 1)), 10)
				s.disk.Store(1 << 30)
				s.write(30)
				taken := s.taken.Load()
				s.write(100)
				s.want("with ample space again", taken, 110+commands)
			})
		})
	}
}

// The disk has room for a second snapshot, but not for a temporary copy beside it.
func TestLongerLogLeavesRoomForATemporaryCopy(t *testing.T) {
	withSizedServer(t, func(s *sizedServer) {
		s.disk.Store(3 * sizedState)
		s.write(30)
		s.want("with room for three snapshots, but no more", 2, 10)
	})
}

// The state has grown so much that its snapshot fits only without the longer log.
func TestLongerLogGoesForAnUnfitSnapshot(t *testing.T) {
	need.Slow(t)
	withSizedServer(t, func(s *sizedServer) {
		s.write(sizedQuarter + 20)
		s.disk.Store(4 * sizedState)
		s.state.Store(3*sizedState - 3*minMargin)
		if s.Raft.Snapshot().Error() == nil {
			t.Fatal("the snapshot fits beside the longer log")
		}
		synctest.Wait()
		must(t, s.Raft.Snapshot().Error())
	})
}

// The disk holds two snapshots with ease, but not three. Each snapshot takes as long as it takes to
// write more than Threshold entries.
func TestNoSnapshotsInARowOnASmallDisk(t *testing.T) {
	withSizedServer(t, func(s *sizedServer) {
		s.disk.Store(sizedState * 28 / 10)
		s.persistTime = time.Second
		f := s.Raft.Snapshot()
		for range 9 * 25 {
			must(t, s.Raft.Apply(make([]byte, 1), 0).Error())
			time.Sleep(time.Second / 25)
		}
		must(t, f.Error())
		if got := s.taken.Load() - 2; got > 1 {
			t.Errorf("%d snapshots have followed within one SnapshotInterval", got)
		}
	})
}

// The FSM needs 100 seconds for its backlog, and the disk stays full until most of that is gone.
func TestFullLaggardTakesFewSnapshotsAndRecovers(t *testing.T) {
	withSizedServer(t, func(s *sizedServer) {
		s.state.Store(1)
		s.applyTime = time.Second / 20
		s.reload(1<<20, 10)
		s.write(1)
		must(t, s.Raft.Snapshot().Error())
		var last ApplyFuture
		for range 2000 {
			last = s.Raft.Apply(make([]byte, sizedEntry), 0)
		}
		time.Sleep(time.Second)
		s.taken.Store(0)
		s.disk.Store(4 << 20)
		time.Sleep(time.Minute)
		if taken, space := s.taken.Load(), s.Status().Space; taken == 0 || taken > 8 || !space.Full {
			t.Errorf("%d snapshots in a minute, with the space %+v", taken, space)
		}
		must(t, last.Error())
		time.Sleep(3 * spaceInterval)
		s.write(1)
	})
}

func TestLogOnAnotherVolumeCallsForNoSnapshot(t *testing.T) {
	withSizedServer(t, func(s *sizedServer) {
		s.state.Store(1)
		s.write(1)
		must(t, s.Raft.Snapshot().Error())
		must(t, s.Shutdown().Error())
		s.isLogApart = true
		s.disk.Store(sizedState + 8<<20) // the first snapshot is still there
		s.start()
		s.reload(1<<20, 10)
		s.write(1000)
		s.want("with room for snapshots", 2, 1000)
		s.disk.Store(4 << 20)
		s.write(0)
		s.want("on a tight disk", 3, 0)
	})
}

// After a Restore of an empty state, the size of the earlier state no longer counts.
func TestEmptyRestoreEndsLongerLog(t *testing.T) {
	withSizedServer(t, func(s *sizedServer) {
		s.state.Store(0)
		must(t, s.Raft.Restore(&SnapshotMeta{Version: SnapshotVersionMax}, bytes.NewReader(nil), 0))
		s.write(100)
		s.want("with an empty state", 2, 10)
	})
}

// A slow snapshot is followed by a whole SnapshotInterval, and by no snapshot that only the entries
// before it would have called for.
func TestPauseAfterSlowSnapshot(t *testing.T) {
	need.Slow(t)
	withSizedServer(t, func(s *sizedServer) {
		s.state.Store(1)
		must(t, s.Raft.Snapshot().Error())
		s.persistTime = time.Minute
		s.write(30)
		time.Sleep(5 * time.Minute)
		s.want("with no further commands", 3, 10)
		for range 5 {
			f := s.Raft.Snapshot()
			s.write(30)
			must(t, f.Error())
			taken := s.taken.Load()
			if time.Sleep(10*time.Second - 1); s.taken.Load() != taken {
				t.Fatal("a snapshot has begun less than SnapshotInterval after the last")
			}
			time.Sleep(2 * time.Minute)
		}
	})
}

// undeletableStore fails to delete entries while isBroken is set.
type undeletableStore struct {
	LogStore
	isBroken atomic.Bool
}

func (s *undeletableStore) DeleteRange(lo, hi uint64) error {
	if s.isBroken.Load() {
		return errors.New("cannot delete")
	}
	return s.LogStore.DeleteRange(lo, hi)
}

// A service that calls Snapshot more often than SnapshotInterval still gets the periodic check.
func TestFrequentSnapshotsLeaveThePeriodicCheck(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		conf, stable, snaps := DefaultConfig(), NewInmemStore(), NewInmemSnapshotStore()
		conf.LocalID, conf.Logger, conf.TrailingLogs = "a", hclog.NewNullLogger(), 10
		logs := &undeletableStore{LogStore: stable}
		addr, trans := NewInmemTransport("a")
		must(t, BootstrapCluster(conf, logs, stable, snaps, trans, Configuration{Servers: []Server{{ID: "a", Address: addr}}}))
		r, err := NewRaft(conf, new(MockFSM), logs, stable, snaps, trans)
		must(t, err)
		defer func() { must(t, r.Shutdown().Error()) }()
		<-r.LeaderCh()
		for range 100 {
			must(t, r.Apply(nil, 0).Error())
		}
		logs.isBroken.Store(true)
		_ = r.Snapshot().Error() // the compaction fails
		logs.isBroken.Store(false)
		for range 60 {
			time.Sleep(time.Minute)
			_ = r.Snapshot().Error() // there is nothing new
		}
		if first, _ := logs.FirstIndex(); first == 1 {
			t.Error("the failed compaction was not retried for an hour")
		}
	})
}

// heldBytes returns the size of the deleted files under dir that this process has open.
func heldBytes(dir string) (size int64) {
	links, _ := filepath.Glob("/proc/self/fd/*")
	for _, link := range links {
		name, _ := os.Readlink(link)
		if info, err := os.Stat(link); err == nil && strings.HasPrefix(name, dir) && strings.HasSuffix(name, "(deleted)") {
			size += info.Size()
		}
	}
	return size
}

// An old snapshot is freed in steps, which nothing waits for but what needs the space.
func TestStepsOfFreeingEnd(t *testing.T) {
	need.Slow(t)
	for name, end := range map[string]func(*Raft, *FileSnapshotStore) error{
		"at a shutdown": func(r *Raft, _ *FileSnapshotStore) error { return r.Shutdown().Error() },
		"at the next snapshot": func(_ *Raft, snaps *FileSnapshotStore) error {
			sink, err := snaps.Create(SnapshotVersionMax, 9, 9, Configuration{}, 0, nil)
			if err != nil {
				return err
			}
			return sink.Cancel()
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := &sizedServer{t: t, dir: t.TempDir(), store: NewInmemStore()}
			s.start()
			defer func() { must(t, s.Shutdown().Error()) }()
			must(t, cmp.Or(s.Barrier(0).Error(), s.Raft.Snapshot().Error()))
			snaps := s.snaps.(*FileSnapshotStore)
			states, _ := filepath.Glob(filepath.Join(s.dir, "snapshots", "*", stateName))
			free := vfs.SpaceOf(s.dir).Free
			if err := os.Truncate(states[0], free/4); err != nil { // a sparse file, which takes many steps
				t.Skip(err)
			}
			must(t, snaps.remove(filepath.Base(filepath.Dir(states[0]))))
			if heldBytes(s.dir) == 0 {
				t.Skip("this file system frees files at once")
			}
			must(t, end(s.Raft, snaps))
			if held := heldBytes(s.dir); held > 0 {
				t.Errorf("%d bytes are not freed", held)
			}
		})
	}
}

func TestSnapshotScheduleRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		s := &snapshotSchedule{stepInputs: in, log: new(raftLog), base: new(logBase), disk: new(spaceWatch)}
		withLog := func(call func()) func(string) {
			return func(size string) {
				s.log.last.index = map[string]uint64{"short": 1, "long": in.conf().SnapshotThreshold}[size]
				call()
			}
		}
		return phrases{
			"SnapshotInterval is _":         func(d time.Duration) { in.stepConfig.SnapshotInterval = d },
			"the last run was interrupted":  func() { s.retry.load("s", true, false, false) },
			"the last run failed at a cost": func() { s.retry.load("s", false, true, false) },
			"start with a _ log":            withLog(s.start),
			"check a _ log":                 withLog(s.check),
			"the node is a group":           func() { in.stepConfig.Coordinator = new(Coordinator) },
			"apply for _":                   s.noteApplied,
			"the state is taken":            s.noteStateTaken,
			"restore":                       func() { s.noteRestored(0) },
			"replay":                        func() time.Duration { return s.replay },
			"took":                          func() time.Duration { return s.took },
			"a user calls":                  func() { s.enqueue(new(snapshotCall)) },
			"request":                       s.request,
			"request early":                 s.requestEarly,
			"request for peers":             s.requestForPeers,
			"request for space":             func() bool { return s.requestForSpace(true) },
			"request for space, unchanged":  func() bool { return s.requestForSpace(false) },
			"may replace a lost one":        s.mayReplaceLost,
			"the outage ends":               s.forgetOutage,
			"take":                          s.take,
			"put off":                       s.putOff,
			"succeed":                       func() int { return len(s.finish(snapshotTakenEvent{})) }, // the calls served
			"fail":                          func() int { return len(s.finish(snapshotTakenEvent{err: errInjected})) },
			"fail at a cost":                func() { s.finish(snapshotTakenEvent{err: errInjected, isCostly: true}) },
			"wanted":                        s.isWanted,
			"hangs":                         s.hangs,
			"next check":                    func() time.Time { return s.checkAt },
		}
	}, []rule{
		{"the first check comes after one to two SnapshotIntervals", "start with a short log; next check = 3m"},
		{"the first check comes early if the log is already long", "start with a long log; next check = 11.25s"},
		{"the early checks of groups are spread over a SnapshotInterval", "the node is a group; start with a long log; next check = 1m7.5s"},
		{"the first check is not early after a costly failure", "the last run failed at a cost; start with a long log; next check = 3m"},
		{"a snapshot is due once the log has grown", "check a short log; wanted = false; next check = 3m; check a long log; wanted = true"},
		{"a check during a snapshot asks for no other", "take; check a long log; succeed; wanted = false"},
		{"a slow snapshot is followed by a pause as long as it took",
			"take; wait 30s; succeed; check a long log; wanted = false; next check = 30s; wait 30s; check a long log; wanted = true"},
		{"that pause is at most SnapshotInterval", "take; wait 1h; succeed; check a long log; next check = 2m"},
		{"one snapshot serves all reasons so far", "a user calls; a user calls; request; take; succeed = 2; wanted = false"},
		{"a call during a snapshot waits for the next one",
			"take; a user calls; wanted = false; succeed = 0; wanted = true; take; fail = 1"},
		{"a snapshot that is put off is wanted again, with its calls",
			"take; put off; wanted = true; a user calls; take; a user calls; put off; take; succeed = 2"},
		{"a snapshot hangs after ten minutes", "take; wait 10m; hangs = false; wait 1s; hangs = true; succeed; hangs = false"},

		{"a snapshot saves the replay of what was applied before it",
			"apply for 5s; take; apply for 1s; the state is taken; apply for 2s; wait 3s; succeed; replay = 2s; took = 3s"},
		{"a failed snapshot saves none", "apply for 5s; take; the state is taken; wait 3s; fail; replay = 5s; took = 0s"},
		{"a restored snapshot saves all", "apply for 5s; take; the state is taken; restore; apply for 1s; succeed; replay = 1s"},

		{"an interrupted snapshot is replaced soon, whatever the log's size",
			"the last run was interrupted; start with a short log; next check = 1s; wait 1s; check a short log; wanted = true"},
		{"each failed replacement doubles the pause",
			"the last run was interrupted; start with a short log; check a short log; take; fail; next check = 2s"},
		{"a costly failure drops the node's request, and postpones the check",
			"take; request; fail at a cost; wanted = false; next check = 3m"},
		{"no early snapshot follows a costly failure",
			"take; fail at a cost; request early = false; request for peers; request for space = false; wanted = false"},
		{"a costly failure does not hold back a grown log", "take; fail at a cost; check a long log; wanted = true"},
		{"a success allows early snapshots again", "take; fail at a cost; take; succeed; request early = true; wanted = true"},

		{"peers get one snapshot per SnapshotInterval",
			`SnapshotInterval is 10s; request for peers = true; wanted = true; wait 9s;
			request for peers = false; wait 1s; request for peers = true`},
		{"peers wait at most two minutes", "SnapshotInterval is 24h; request for peers; wait 2m; request for peers = true"},
		{"a running snapshot will do for peers", "take; request for peers = false"},
		{"peers may ask again at once after a harmless failure", "request for peers; take; fail; request for peers = true"},

		{"a lost snapshot is replaced at once, but not beside a running one", "may replace a lost one = true; take; wait 1h; may replace a lost one = false"},
		{"damage that returns waits for a SnapshotInterval after the snapshot's end",
			"SnapshotInterval is 30s; take; wait 1m; succeed; wait 29s; may replace a lost one = false; wait 1s; may replace a lost one = true"},
		{"a failed replacement is repeated after two minutes at most",
			"SnapshotInterval is 24h; take; fail; wait 119s; may replace a lost one = false; wait 1s; may replace a lost one = true"},

		{"each attempt to free space doubles the pause",
			`request for space; wanted = true; wait 5s; request for space = true; wait 9s;
			request for space = false; wait 1s; request for space = true`},
		{"an unchanged FSM needs no snapshot to free space", "request for space, unchanged = true; wanted = false"},
		{"a running snapshot will do to free space", "take; request for space = true; succeed; wanted = false"},
		{"a new outage does not inherit the pause",
			"request for space; the outage ends; request for space = true; wait 5s; request for space = true"},
	})
}

func TestPersistRetryRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		var r persistRetry
		return phrases{
			"load flagged":                func() { r.load("s", true, false, true) },
			"load failed":                 func() { r.load("s", false, true, true) },
			"load flagged and failed":     func() { r.load("s", true, true, true) },
			"succeed":                     r.succeed,
			"fail at a cost":              func() { r.failAtACost("s") },
			"receive a complete snapshot": r.gainComplete,
			"search":                      r.beginSearch,
			"find a complete snapshot":    func() bool { return r.endSearch(false) },
			"find nothing":                func() bool { return r.endSearch(true) },
			"holds back":                  r.holdsBack,
			"next attempt":                func() time.Time { return r.nextAttempt(in.now) },
		}
	}, []rule{
		{"without a failure there is nothing to retry", "holds back = false; next attempt = never; search = false"},
		{"an unfinished snapshot is replaced with growing pauses", "load flagged; next attempt = 1s; next attempt = 2s; next attempt = 4s"},
		{"a costly failure holds back, also across a restart", "load failed; holds back = true; next attempt = never"},
		{"a costly failure ends the replacing", "load flagged; fail at a cost; holds back = true; next attempt = never"},
		{"further failures cost nothing if no complete snapshot is left", "load flagged and failed; fail at a cost; next attempt = 1s"},
		{"a received snapshot is something to lose", "load flagged and failed; receive a complete snapshot; holds back = true"},
		{"a received snapshot alone holds nothing back", "receive a complete snapshot; holds back = false"},
		{"one search runs at a time", "fail at a cost; search = true; search = false; find a complete snapshot = false; search = true"},
		{"the retries begin once a search finds nothing to lose", "fail at a cost; search; find nothing = true; next attempt = 1s"},
		{"a success outdates the running search", "fail at a cost; search; succeed; find nothing = false; next attempt = never"},
		{"a success does not allow a second search beside it", "fail at a cost; search; succeed; fail at a cost; search = false"},
	})
}
