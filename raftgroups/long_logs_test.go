package raftgroups

import (
	"math"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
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

func TestMaxEntries(t *testing.T) {
	const memory = 1000 * positionBytes
	for _, tt := range []struct {
		entries  uint64
		groups   int
		hasSpace bool
		want     uint64
	}{
		{0, 0, true, math.MaxUint64},
		{1000, 10, true, math.MaxUint64},
		{1001, 10, true, 100},
		{5000, 2000, true, 1},
		{0, 10, false, 0},
	} {
		if got := maxEntries(tt.entries, tt.groups, memory, tt.hasSpace); got != tt.want {
			t.Errorf("%+v: got %d", tt, got)
		}
	}
}
