package raftgroups

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/simdisk"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/internal/wal"
)

const (
	largeDisk  = 1 << 30
	largeState = 8 << 20
	twoChecks  = 8 * time.Minute
)

// foundLarge creates the group "a" with a large state and a snapshot, on a host with ample space.
func (c *cluster) foundLarge() (*machine, *bulky) {
	drive, fsm := crashtest.NewDisk(), &bulky{size: largeState}
	drive.Room = largeDisk
	m := c.boot("a", drive)
	c.foundBulky(fsm)
	must(c, m.Node("a").Snapshot().Error())
	return m, fsm
}

func (c *cluster) apply(m *machine, commands, size int) {
	var last raft.ApplyFuture
	for range commands {
		last = m.Node("a").Apply(make([]byte, size), 0)
	}
	must(c, last.Error())
}

func (c *cluster) wantLog(when string, fsm *bulky, snapshots int64, entries uint64) {
	c.Helper()
	held := c.hosts["a"].space.all()[0].store.Holding()
	if got := held.Next - held.First; fsm.snapshots.Load() != snapshots || got < entries || got > entries+entries/10 {
		c.Errorf("%s: %d snapshots were taken, and the log has %d entries, want %d and %d", when, fsm.snapshots.Load(), got, snapshots, entries)
	}
}

func TestGroupTakesSnapshotsBySize(t *testing.T) {
	virtual(t, func(c *cluster) {
		m, fsm := c.foundLarge()
		const quarter = largeState / 4 / 1024
		c.apply(m, quarter-100, 1024-64)
		time.Sleep(twoChecks)
		c.wantLog("below a quarter of the state", fsm, 1, quarter-100)
		c.apply(m, 500, 1024-64)
		time.Sleep(twoChecks)
		c.wantLog("above a quarter", fsm, 2, quarter)
		c.apply(m, 40, shortLog/32)
		time.Sleep(twoChecks)
		c.wantLog("after a few large commands", fsm, 3, 32)
	})
}

func TestLongerLogOfAGroupEnds(t *testing.T) {
	const commands = 1500
	for name, tt := range map[string]struct {
		cause func(*cluster, *machine)
		kept  uint64
	}{
		"without room for a copy of the snapshot": {func(c *cluster, m *machine) {
			m.drive.SetRoom(int(m.space.report.Load().Needed) + largeState/2)
		}, trailingLogs},
		"with a lost snapshot": {func(c *cluster, m *machine) {
			t := m.space.all()[0]
			must(c, m.drive.RemoveAll(filepath.Join(t.snapshots.Dir, *t.base.Load())))
		}, commands},
		"with unreadable entries": {func(_ *cluster, m *machine) { m.space.needsSnapshot("a", true) }, trailingLogs},
	} {
		virtual(t, func(c *cluster) {
			m, fsm := c.foundLarge()
			c.apply(m, commands, 1)
			m.space.needsSnapshot("a", false) // copying so few entries is cheaper
			time.Sleep(twoChecks)
			c.wantLog("at first", fsm, 1, commands)
			tt.cause(c, m)
			time.Sleep(twoChecks)
			c.wantLog(name, fsm, 2, tt.kept)
		})
	}
}

// The snapshot that is asked for may fail, so the periodic checks go by the counts.
func TestCountsDecideUntilUnreadableEntriesAreGone(t *testing.T) {
	virtual(t, func(c *cluster) {
		m, fsm := c.foundLarge()
		m.space.needsSnapshot("a", true)
		for round := range 2 {
			time.Sleep(twoChecks)
			c.apply(m, 1500, 1)
			time.Sleep(twoChecks)
			c.wantLog("after further entries", fsm, 3, 1500*uint64(round+1))
		}
	})
}

func TestPositionsOfEntriesAreBounded(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.config.MemoryBudget = minMemoryBudget
		m, fsm := c.foundLarge()
		const most = minMemoryBudget / positionBytes
		fsm.size = 4 * 66 * most // the log stays below a quarter of that
		must(c, m.Node("a").Snapshot().Error())
		c.apply(m, most-100, 0)
		time.Sleep(twoChecks)
		c.wantLog("within the budget", fsm, 2, most-100)
		c.apply(m, 200, 0)
		time.Sleep(twoChecks)
		c.wantLog("beyond it", fsm, 3, trailingLogs)
	})
}

func TestSharesOfTheLogs(t *testing.T) {
	const memory, cores = 1000 * positionBytes, 2
	for _, tt := range []struct {
		load    logLoad
		entries uint64
		replay  time.Duration
	}{
		{logLoad{}, math.MaxUint64, 0},
		{logLoad{groups: 10, entries: 1000, replay: 20 * time.Second}, math.MaxUint64, 0},
		{logLoad{groups: 10, entries: 1001, replay: 21 * time.Second}, 100, 2 * time.Second},
		{logLoad{groups: 1, entries: 500, closed: 600, replay: time.Minute}, 400, 10 * time.Second},
		{logLoad{groups: 2000, entries: 5000}, 1, 0},
	} {
		if entries, replay := tt.load.maxEntries(memory, true), tt.load.maxReplay(cores); entries != tt.entries || replay != tt.replay {
			t.Errorf("%+v: a group may have %d entries and replay for %v, want %d and %v", tt.load, entries, replay, tt.entries, tt.replay)
		}
	}
}

// slowBulky takes five milliseconds for a command.
type slowBulky struct{ bulky }

func (*slowBulky) Apply(*raft.Log) any { time.Sleep(5 * time.Millisecond); return nil }

// No group would replay for ten seconds, but all of them together would take longer.
func TestGroupsShareTheTimeForAStart(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	virtual(t, func(c *cluster) {
		m, _ := c.foundLarge()
		fsms := []*slowBulky{{bulky{size: largeState}}, {bulky{size: largeState}}}
		for i, fsm := range fsms {
			node, err := m.Open(fmt.Sprint(i), fsm, "a")
			must(c, err)
			must(c, c.propose("a", fmt.Sprint(i), 1))
			must(c, node.Snapshot().Error())
			for range 1500 {
				node.Apply(nil, 0)
			}
			time.Sleep(twoChecks)
			if taken := fsms[0].snapshots.Load() + fsms[1].snapshots.Load(); taken != int64(1+2*i) {
				c.Errorf("with %d busy groups, %d snapshots were taken", i+1, taken)
			}
		}
	})
}

// Each group replaces its entries in an unreadable file by a snapshot, whatever its size.
func TestAllGroupsLeaveAnUnreadableSegment(t *testing.T) {
	virtual(t, func(c *cluster) {
		var isBad atomic.Bool
		boot := func(drive *crashtest.Disk) *machine {
			m := &machine{drive: drive, stream: simnet.NewBlackhole(c.network.Listen("a"))}
			config := c.config
			config.ID, config.Stream = "a", m.stream
			var err error
			m.Host, err = open(config, simdisk.New(drive, simdisk.Options{
				SegmentSize: 256 << 10, Space: func() vfs.Space { return vfs.Space{Total: largeDisk, Free: largeDisk} },
				Before: func(op, name string) error {
					if isBad.Load() && op == "read" && name == wal.SegmentName(layout.SharedLog("/data"), 1) {
						return syscall.EIO
					}
					return nil
				},
			}).FS())
			must(c, err)
			c.hosts["a"] = m
			return m
		}
		m := boot(crashtest.NewDisk())
		quiet := c.foundBulky(new(bulky), &bulky{size: 1 << 20}, &bulky{size: 1 << 20})[1:]
		write := func(groups []string, rounds int) {
			for range rounds {
				c.write("a", time.Second, groups...)
			}
		}
		for _, group := range quiet {
			must(c, m.Node(group).Snapshot().Error())
		}
		write(quiet, 100)
		c.apply(m, 300, 1024)
		write(quiet, trailingLogs+1) // the trailing entries are in a later file
		isBad.Store(true)
		for range 40 {
			c.apply(m, 100, 1024)
			time.Sleep(10 * time.Second)
		}
		c.kill("a")
		m = boot(m.drive.Restart())
		for _, group := range quiet {
			node, err := m.Open(group, &bulky{size: 1 << 20})
			must(c, err)
			if _, err := node.ReadIndex(c.Context()); err != nil {
				c.Errorf("%s: %v", group, err)
			}
		}
	})
}

// The host measures the disk of its directory, which says nothing about a log on another volume.
func TestCountsDecideForALogOnAnotherVolume(t *testing.T) {
	volume, err := os.MkdirTemp("/dev/shm", "shared")
	if err != nil {
		t.Skip("needs a second file system: ", err)
	}
	defer os.RemoveAll(volume)
	for _, logDir := range []string{t.TempDir(), volume} {
		dir := t.TempDir()
		must(t, os.Symlink(logDir, layout.SharedLog(dir)))
		virtual(t, func(c *cluster) {
			c.config.ID, c.config.Dir, c.config.Stream = "a", dir, c.network.Listen("a")
			h, err := Open(c.config)
			must(c, err)
			defer h.Close(c.Context())
			_, err = h.Open("g", new(counter), "a")
			must(c, err)
			tenant, isMeasured := h.space.all()[0], !vfs.OnDifferentDevices(dir, logDir)
			if tenant.snapshots.Watch.LimitsLog != isMeasured || !isMeasured && tenant.MaxEntries() > 0 {
				c.Errorf("the log in %s counts as measured: %t, and may have %d entries", logDir, tenant.snapshots.Watch.LimitsLog, tenant.MaxEntries())
			}
		})
	}
}
