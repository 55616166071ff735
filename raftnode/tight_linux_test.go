package raftnode_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/wal"
	"github.com/hashicorp/raft/raftnode"
)

func applyMany(t *testing.T, node *raftnode.Node, count, size int) {
	var last raft.Future
	for range count {
		last = node.Apply(make([]byte, size), 0)
	}
	must(t, last.Error())
	time.Sleep(time.Second)
}

// The state grows while a follower is cut off. The follower's disk has space for the leader's
// snapshot, but not for another of its own as well.
func TestReturningFollowerLeavesItsSpaceToTheTransfer(t *testing.T) {
	need.Slow(t)
	const before, after = 8 << 20, 24 << 20
	dir, resize := smallDisk(t, 0)
	synctest.Test(t, func(t *testing.T) {
		nodes, fsms, connect, cutOff := openPadded(t, before, t.TempDir(), t.TempDir(), dir)
		applyMany(t, nodes[0], 1, 1)
		for _, n := range nodes {
			must(t, n.Snapshot().Error())
		}
		applyMany(t, nodes[0], 9000, 1)
		time.Sleep(250 * time.Second)

		cutOff()
		applyMany(t, nodes[0], 12000, 600)
		for i := range 2 {
			fsms[i].size.Store(after)
			must(t, nodes[i].Snapshot().Error())
		}
		space := nodes[2].Status().Space
		used := space.Total - space.Free
		for range max(fsms[2].begun.Load()-1, 0) {
			used -= before // the older snapshot can go
		}
		resize(int(used+after) * 32 / 30) // two margins remain
		time.Sleep(5 * time.Second)

		connect()
		start, begun := time.Now(), fsms[2].begun.Load()
		for fsms[2].restored.Load() == 0 && time.Since(start) < 10*time.Minute {
			time.Sleep(time.Second)
		}
		took := time.Since(start)
		t.Logf("the transfer took %v; the follower began %d snapshots, and %d failed", took, fsms[2].begun.Load()-begun, fsms[2].failed.Load())
		if fsms[2].failed.Load() > 0 || took > time.Minute {
			t.Error("want one transfer of 50 s, and no failed snapshot")
		}
	})
}

// openPadded starts the servers a, b and c, and makes a the leader. cutOff disconnects c.
func openPadded(t *testing.T, size int64, dirs ...string) (nodes [3]*raftnode.Node, fsms *[3]padded, connect, cutOff func()) {
	ids := []string{"a", "b", "c"}
	var links [3]*raft.InmemTransport
	for i, id := range ids {
		_, links[i] = raft.NewInmemTransportWithTimeout(raft.ServerAddress(id), 10*time.Second)
	}
	fsms = new([3]padded)
	connect = func() {
		for _, from := range links {
			for _, to := range links {
				from.Connect(to.LocalAddr(), to)
			}
		}
	}
	connect()
	for i, id := range ids {
		conf := raft.DefaultConfig()
		conf.SnapshotSendRate = 500_000
		fsms[i].size.Store(size)
		var err error
		nodes[i], err = raftnode.Open(raftnode.Config{Dir: dirs[i], ID: id, Join: ids, Transport: links[i], Raft: conf, Logger: slog.New(slog.DiscardHandler)}, &fsms[i])
		must(t, err)
		t.Cleanup(func() { stop(t, nodes[i]) })
	}
	time.Sleep(20 * time.Second)
	for _, n := range nodes[1:] {
		if n.State() == raft.Leader {
			must(t, n.LeadershipTransferToServer("a", "a").Error())
		}
	}
	time.Sleep(5 * time.Second)
	return nodes, fsms, connect, func() {
		links[2].DisconnectAll()
		links[0].Disconnect("c")
		links[1].Disconnect("c")
	}
}

// A few writes arrive while the leader sends its snapshot. The leader's disk has space for them
// unless it also keeps the longer log below that snapshot, which the follower does not need.
func TestLongerLogGivesWayDuringATransfer(t *testing.T) {
	need.Slow(t)
	dir, resize := smallDisk(t, 0)
	resize(70 << 20)
	synctest.Test(t, func(t *testing.T) {
		nodes, fsms, connect, cutOff := openPadded(t, 24<<20, dir, t.TempDir(), t.TempDir())
		cutOff()
		applyMany(t, nodes[0], 8000, 1500)
		applyMany(t, nodes[0], 10500, 1)
		for _, n := range nodes[:2] {
			must(t, n.Snapshot().Error())
		}
		time.Sleep(5 * time.Second)

		connect()
		start, begun := time.Now(), fsms[0].begun.Load()
		time.Sleep(12 * time.Second)
		for range 20 {
			applyMany(t, nodes[0], 50, 2000)
		}
		var wasLow bool
		for fsms[2].restored.Load() == 0 && time.Since(start) < 10*time.Minute {
			time.Sleep(time.Second)
			wasLow = wasLow || nodes[0].Status().Space.Low
		}
		t.Logf("the transfer took %v; a began %d snapshots, was low: %v, and is %v", time.Since(start), fsms[0].begun.Load()-begun, wasLow, nodes[0].State())
		if wasLow || nodes[0].State() != raft.Leader {
			t.Error("want the same leader, and no low disk")
		}
	})
}

// A follower applies half of the commands, so its log grows until its disk is full.
func TestSlowFollowerFillsOnlyItsOwnDisk(t *testing.T) {
	need.Slow(t)
	dir, resize := smallDisk(t, 0)
	resize(16 << 20)
	synctest.Test(t, func(t *testing.T) {
		nodes, fsms, _, _ := openPadded(t, 0, t.TempDir(), t.TempDir(), dir)
		fsms[2].applyTime.Store(int64(time.Second))
		var wasFull bool
		for range 200 {
			applyMany(t, nodes[0], 2, 128<<10)
			wasFull = wasFull || nodes[2].Status().Space.Full
		}
		time.Sleep(5 * time.Minute)
		if s := nodes[2].Status(); !wasFull || s.AppliedIndex != nodes[0].LastIndex() || len(s.Problems) > 0 {
			t.Errorf("the disk was full: %t; the follower has applied %d of %d entries, and has the problems %v", wasFull, s.AppliedIndex, nodes[0].LastIndex(), s.Problems)
		}
	})
}

// Compaction frees only whole segments, so their size must suit the log's own disk.
func TestSegmentsFitTheDiskOfTheLog(t *testing.T) {
	logDir, _ := smallDisk(t, 0)
	dir := t.TempDir()
	must(t, os.Mkdir(logDir, 0o700), os.Symlink(logDir, filepath.Join(dir, "log")))
	synctest.Test(t, func(t *testing.T) {
		_, trans := raft.NewInmemTransport("a")
		node, err := raftnode.Open(raftnode.Config{Dir: dir, ID: "a", Transport: trans, Logger: slog.New(slog.DiscardHandler)}, new(padded))
		must(t, err)
		defer stop(t, node)
		propose(t, node, "first")
		for range 4 {
			applyMany(t, node, 1, diskSize/64)
		}
		if _, err := os.Stat(wal.SegmentName(logDir, 3)); err != nil {
			t.Errorf("a sixteenth of the disk has not filled two segments: %v", err)
		}
	})
}
