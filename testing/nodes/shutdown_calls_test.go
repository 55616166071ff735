package nodes

import (
	"context"
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests that a service may close its database once Shutdown has returned nil.

// database stands for what a service's FSM and stores share. The next call named slowCall takes
// a while.
type database struct {
	t        *testing.T
	slowCall atomic.Pointer[string]
	took     time.Duration
	running  atomic.Int32
	isClosed atomic.Bool
}

func (d *database) call(name string) {
	if slow := d.slowCall.Load(); slow != nil && *slow == name && d.slowCall.CompareAndSwap(slow, nil) {
		d.running.Add(1)
		defer d.running.Add(-1)
		time.Sleep(d.took)
	}
	if d.isClosed.Load() {
		d.t.Errorf("%s has used the closed database", name)
	}
}

type databaseLog struct {
	raft.LogStore
	*database
}

func (s databaseLog) GetLog(index uint64, e *raft.Log) error {
	s.call("GetLog")
	return s.LogStore.GetLog(index, e)
}

func (s databaseLog) DeleteRange(lo, hi uint64) error {
	s.call("DeleteRange")
	return s.LogStore.DeleteRange(lo, hi)
}

type databaseSnapshots struct {
	raft.SnapshotStore
	*database
}

func (s databaseSnapshots) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	s.call("Create")
	return s.SnapshotStore.Create(v, index, term, c, at, t)
}

func (s databaseSnapshots) List() ([]*raft.SnapshotMeta, error) {
	s.call("List")
	return s.SnapshotStore.List()
}

func (s databaseSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	s.call("Open")
	meta, state, err := s.SnapshotStore.Open(id)
	return meta, databaseReader{state, s.database}, err
}

type databaseReader struct {
	io.ReadCloser
	*database
}

func (r databaseReader) Read(b []byte) (int, error) { r.call("Read"); return r.ReadCloser.Read(b) }
func (r databaseReader) Close() error               { r.call("Close"); return r.ReadCloser.Close() }

type databaseFSM struct {
	*journal
	*database
}

func (f databaseFSM) Digest() (string, func(context.Context) ([]byte, error)) {
	return "constant", func(context.Context) ([]byte, error) { f.call("Digest"); return nil, nil }
}

// onDatabase runs a sole server whose stores and FSM use a database, and whose log is compacted.
func onDatabase(t *testing.T, test func(c *cluster, lead *node, db *database)) {
	db := &database{t: t}
	opts := options{size: 1, latency: time.Millisecond, prepare: func(n *node) {
		n.user = func(j *journal) raft.FSM { return databaseFSM{j, new(database)} }
		if n.id == "n1" {
			n.conf.TrailingLogs = 5
			n.logs, n.snaps = databaseLog{n.disk, db}, databaseSnapshots{n.snaps, db}
			n.user = func(j *journal) raft.FSM { return databaseFSM{j, db} }
		}
	}}
	bubble(t, opts, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.fill(20)
		c.must(lead.Snapshot())
		lead.fill(20)
		lead.restart() // so that no entry is in memory
		c.must(c.leader().Barrier(0))
		test(c, lead, db)
	})
}

func addNonvoter(c *cluster, lead *node) {
	n := c.add()
	n.start()
	lead.AddNonvoter(n.id, n.addr, 0, 0)
}

func TestShutdownWaitsForEachCallOrNamesIt(t *testing.T) {
	const read = "a read from the stores"
	snapshot := func(_ *cluster, lead *node) { lead.Snapshot() }
	backup := func(_ *cluster, lead *node) { go lead.Backup(context.Background(), io.Discard) }
	for _, tt := range []struct {
		name, call string
		cause      func(c *cluster, lead *node)
		names      string
	}{
		{"a comparison", "Digest", func(c *cluster, lead *node) {
			c.addEmpty()
			go lead.CompareStates(context.Background())
		}, "a digest of the FSM"},
		{"entries for a follower", "GetLog", addNonvoter, read},
		{"opening a snapshot for a follower", "Open", addNonvoter, read},
		{"sending a snapshot", "Read", addNonvoter, read},
		{"closing a sent snapshot", "Close", addNonvoter, read},
		{"a compaction", "DeleteRange", snapshot, "a write to the stores"},
		{"opening a backup", "Open", backup, read},
		{"writing a backup", "Read", backup, read},
		{"a restore", "Create", func(_ *cluster, lead *node) {
			go lead.Restore(&raft.SnapshotMeta{Version: 1}, strings.NewReader(""), 0)
		}, "a snapshot being stored"},
	} {
		for _, took := range []time.Duration{time.Second / 2, time.Minute} {
			t.Run(tt.name+"/"+took.String(), func(t *testing.T) {
				onDatabase(t, func(c *cluster, lead *node, db *database) {
					db.took = took
					db.slowCall.Store(&tt.call)
					tt.cause(c, lead)
					c.wait("the call", func() bool { return db.running.Load() > 0 })
					lead.up = false
					err := lead.Shutdown().Error()
					db.isClosed.Store(err == nil)
					if took < time.Second && err != nil || took > time.Second && (err == nil || !strings.Contains(err.Error(), tt.names)) {
						t.Errorf("Shutdown: %v", err)
					}
					time.Sleep(time.Minute)
				})
			})
		}
	}
}

// A hanging RPC is no reason for an error, although its sender has a snapshot open.
func TestShutdownClosesTheSnapshotOfAHangingTransfer(t *testing.T) {
	onDatabase(t, func(c *cluster, lead *node, db *database) {
		var isSending atomic.Bool
		c.net.Intercept(func(m rafttest.Message) error {
			if _, isSnapshot := m.Request.(*raft.InstallSnapshotRequest); isSnapshot {
				isSending.Store(true)
				time.Sleep(time.Minute)
				return errors.New("timed out")
			}
			return nil
		})
		addNonvoter(c, lead)
		c.wait("the transfer", isSending.Load)
		lead.stop()
		db.isClosed.Store(true)
		time.Sleep(time.Minute)
	})
}

func TestShutdownSucceedsBesideAStalledUpload(t *testing.T) {
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		upload, sender := io.Pipe()
		defer sender.Close()
		go lead.Restore(&raft.SnapshotMeta{Version: 1, Size: 100}, upload, 0)
		if _, err := sender.Write([]byte("the start")); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		lead.stop()
	})
}
