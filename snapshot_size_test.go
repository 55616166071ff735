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
	snaps.files.Watch, snaps.rule = vfs.SpaceWatch{Measure: s.measure, LimitsLog: true}, testRule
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
	return vfs.Space{Total: testDisk, Free: s.disk.Load() - bytes - int64(s.entries())*sizedEntry}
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
