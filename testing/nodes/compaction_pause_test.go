package nodes

import (
	"encoding/binary"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests how much log a leader that does not measure the disk of its log keeps for a server
// that gets a snapshot.

// zeros is each command of these tests.
var zeros = make([]byte, 1<<20)

// sparseLog stores only the lengths of commands, which must consist of zeros.
type sparseLog struct {
	raft.LogStore
	perEntry time.Duration
}

func (s *sparseLog) StoreLogs(entries []*raft.Log) error {
	short := make([]*raft.Log, len(entries))
	for i, e := range entries {
		own := *e
		if e.Type == raft.LogCommand {
			own.Data = binary.AppendUvarint(nil, uint64(len(e.Data)))
		}
		short[i] = &own
	}
	time.Sleep(time.Duration(len(entries)) * s.perEntry)
	return s.LogStore.StoreLogs(short)
}

func (s *sparseLog) GetLog(index uint64, e *raft.Log) error {
	err := s.LogStore.GetLog(index, e)
	if err == nil && e.Type == raft.LogCommand {
		size, _ := binary.Uvarint(e.Data)
		e.Data = zeros[:size]
	}
	return err
}

// ignoringFSM is a journal that ignores commands.
type ignoringFSM struct{ raft.FSM }

func (ignoringFSM) Apply(*raft.Log) any { return nil }

// addBesideWrites adds a non-voter that takes the given times to restore a snapshot and to store an
// entry. The leader writes 10 MiB a second for 150 s, and takes a snapshot every five seconds. check
// gets the most entries that its log has had, and the number of snapshots that it has sent. If
// the leader measures, it does so for the disk of its snapshots, which has ample space.
func addBesideWrites(t *testing.T, measures bool, restore, perEntry time.Duration, check func(lead, added *node, longest uint64, sent int64)) {
	need.Slow(t)
	opts := options{size: 1, latency: time.Millisecond, prepare: func(n *node) {
		n.conf.TrailingLogs = 10
		n.logs = &sparseLog{LogStore: n.disk}
		n.user = func(j *journal) raft.FSM { return ignoringFSM{j} }
		if !measures {
			return
		}
		snapshots, err := private.OpenSnapshots(crashtest.NewDisk(), "/data", 2)
		if err != nil {
			t.Fatal(err)
		}
		private.WatchSpace(snapshots, vfs.SpaceWatch{Measure: func() vfs.Space { return vfs.Space{Total: 1 << 40, Free: 1 << 40} }})
		n.snaps = snapshots.(raft.SnapshotStore)
	}}
	bubble(t, opts, func(t *testing.T, c *cluster) {
		lead := c.leader()
		var sent atomic.Int64
		c.net.Intercept(func(m rafttest.Message) error {
			if _, isSnapshot := m.Request.(*raft.InstallSnapshotRequest); isSnapshot {
				sent.Add(1)
			}
			return nil
		})
		var longest uint64
		write := func(seconds int) {
			for second := 1; second <= seconds; second++ {
				for range 10 {
					c.must(lead.Apply(zeros, 0))
					time.Sleep(100 * time.Millisecond)
				}
				first, _ := lead.logs.FirstIndex()
				longest = max(longest, lead.LastIndex()-first)
				if second%5 == 0 {
					c.must(lead.Snapshot())
				}
			}
		}
		write(5)

		added := c.add()
		added.logs = &sparseLog{added.disk, perEntry}
		added.start()
		added.fsm.restore.Hold()
		defer time.AfterFunc(restore, added.fsm.restore.Release).Stop()
		c.must(lead.AddNonvoter(added.id, added.addr, 0, 0))
		write(150)
		check(lead, added, longest, sent.Load())
	})
}

func TestHangingRestoreDoesNotFillTheLeadersDisk(t *testing.T) {
	for _, measures := range []bool{false, true} {
		addBesideWrites(t, measures, time.Hour, 0, func(_, _ *node, longest uint64, _ int64) {
			if longest < 500 || longest > 600 {
				t.Errorf("the log had up to %d MiB, want 512 and the writes between two snapshots; another disk is measured: %t", longest, measures)
			}
		})
	}
}

// The server lacks 400 MiB after its restore, and gains 5 MiB a second. So the log grows by far more
// than 512 MiB before the server has caught up.
func TestServerThatIsGainingNeedsOneSnapshot(t *testing.T) {
	addBesideWrites(t, false, 40*time.Second, time.Second/15, func(lead, added *node, longest uint64, sent int64) {
		if lag := lead.LastIndex() - added.LastIndex(); sent != 1 || lag > 10 || longest > 600 {
			t.Errorf("the server got %d snapshots and lacks %d entries, and the log had up to %d MiB", sent, lag, longest)
		}
	})
}
