package nodes

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
)

// restoreDuring restores a backup while fault fails operations on the disk, and checks that the
// server then goes on with its previous state.
func restoreDuring(t *testing.T, fault func(op, path string, elapsed time.Duration) bool, check func(*raft.Raft, error)) {
	synctest.Test(t, func(t *testing.T) {
		must := func(err error) {
			if t.Helper(); err != nil {
				t.Fatal(err)
			}
		}
		disk, store, fsm, conf := crashtest.NewDisk(), raft.NewInmemStore(), new(raft.MockFSM), raft.DefaultConfig()
		conf.LocalID, conf.Logger = "a", hclog.NewNullLogger()
		opened, err := private.OpenSnapshots(disk, "/data", 2)
		must(err)
		snapshots := opened.(raft.SnapshotStore)
		addr, trans := raft.NewInmemTransport("a")
		must(raft.BootstrapCluster(conf, store, store, snapshots, trans, raft.Configuration{Servers: []raft.Server{{ID: "a", Address: addr}}}))
		r, err := raft.NewRaft(conf, terseFSM{fsm}, store, store, snapshots, trans)
		must(err)
		defer func() { must(r.Shutdown().Error()) }()
		var backup bytes.Buffer
		must(r.Backup(t.Context(), &backup))
		_, _, err = r.Propose(t.Context(), []byte("kept"))
		must(err)

		start := time.Now()
		disk.SetBefore(func(op, path string) error {
			if fault(op, path, time.Since(start)) {
				return &fs.PathError{Op: op, Path: path, Err: syscall.EMFILE}
			}
			return nil
		})
		if err = r.RestoreBackup(t.Context(), &backup); err == nil {
			t.Fatal("the restore has succeeded")
		}
		check(r, err)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		_, _, err = r.Propose(ctx, []byte("later"))
		must(err)
		if logs, text := fsm.Logs(), r.Status().StoreError; len(logs) != 2 || text != "" {
			t.Errorf("the state is %q, want both commands; the server reports %q", logs, text)
		}
	})
}

// terseFSM does not say why a restore has failed.
type terseFSM struct{ raft.FSM }

func (f terseFSM) Restore(state io.ReadCloser) error {
	if f.FSM.Restore(state) != nil {
		return errors.New("failed to decode the state")
	}
	return nil
}

// usersState matches the state of a user's snapshot, which has a huge index.
var usersState = regexp.MustCompile(`-\d{10,}-\d+.state.bin$`)

// expectUndone checks that the server still leads, and that the error blames no backup.
func expectUndone(t *testing.T) func(*raft.Raft, error) {
	return func(r *raft.Raft, err error) {
		if r.State() != raft.Leader || strings.Contains(err.Error(), "from this service") {
			t.Errorf("the server is %v after: %v", r.State(), err)
		}
	}
}

// expectWaiting checks that the server has stepped down, and that it says why. The outcome is open,
// because the shortage may keep the StableStore from recording the failure.
func expectWaiting(t *testing.T) func(*raft.Raft, error) {
	return func(r *raft.Raft, err error) {
		time.Sleep(time.Minute)
		if s := r.Status(); r.State() != raft.Follower || !strings.Contains(s.StoreError, syscall.EMFILE.Error()) {
			t.Errorf("the server is %v, and reports %q", r.State(), s.StoreError)
		}
		if !strings.Contains(err.Error(), "may still load the snapshot") {
			t.Errorf("the error hides the risk of a restart: %v", err)
		}
	}
}

// The FSM is never called, so the server needs no snapshot to go back to.
func TestNodeKeepsItsStateIfAUsersSnapshotCannotBeOpened(t *testing.T) {
	restoreDuring(t, func(op, path string, _ time.Duration) bool {
		return op == "open" && filepath.Base(path) == "state.bin"
	}, expectUndone(t))
}

// The FSM fails to read a user's snapshot, and the one to roll back to can't be opened. The server
// gives up its leadership, and has its previous state again once the shortage is over.
func TestNodeRollbackOutlastsAShortage(t *testing.T) {
	var hasFailed atomic.Bool
	restoreDuring(t, func(op, path string, elapsed time.Duration) bool {
		if op == "read" && usersState.MatchString(path) {
			hasFailed.Store(true)
			return true
		}
		return hasFailed.Load() && op == "open" && filepath.Base(path) == "state.bin" && elapsed < 5*time.Minute
	}, expectWaiting(t))
}

// Many decoders return an error that does not wrap the reader's.
func TestNodeRollbackOutlastsReadErrorsThatTheFSMHides(t *testing.T) {
	restoreDuring(t, func(op, path string, elapsed time.Duration) bool {
		return op == "read" && filepath.Base(path) == "state.bin" && elapsed < 5*time.Minute
	}, expectWaiting(t))
}

// The refused snapshot is no longer listed, so its files are only a leftover.
func TestNodeRollbackEndsAlthoughFilesCannotBeDeleted(t *testing.T) {
	restoreDuring(t, func(op, path string, _ time.Duration) bool {
		return op == "open" && usersState.MatchString(path) || strings.HasPrefix(op, "remove") && strings.HasSuffix(path, ".tmp")
	}, expectUndone(t))
}

func TestNodeRollbackRepeatsAFailedRemoval(t *testing.T) {
	var hasFailed atomic.Bool
	restoreDuring(t, func(op, path string, elapsed time.Duration) bool {
		if op == "open" && usersState.MatchString(path) {
			hasFailed.Store(true)
			return true
		}
		return hasFailed.Load() && op == "rename" && elapsed < 5*time.Minute
	}, expectWaiting(t))
}

// A restart would cure the FSM, so the server must not wait for it.
func TestNodeStopsIfItsFSMFailsTheRollbackWithAnErrorOfTheSystem(t *testing.T) {
	locked := func(n *node) { n.user = func(j *journal) raft.FSM { return lockedFSM{j} } }
	bubble(t, options{size: 1, prepare: locked}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.apply("a")
		c.must(lead.Snapshot())
		state := encodeJournal()
		if err := lead.Restore(&raft.SnapshotMeta{Version: 1, Size: int64(len(state))}, bytes.NewReader(state), 0); err == nil {
			t.Error("the restore has succeeded")
		}
		c.wait("the stop", func() bool { return lead.State() == raft.Shutdown })
	})
}

type lockedFSM struct{ raft.FSM }

func (lockedFSM) Restore(io.ReadCloser) error {
	return &fs.PathError{Op: "read", Path: "state.db", Err: syscall.EAGAIN}
}

// The server has the longest log and campaigns first, but can neither apply nor send its entries.
func TestNodeThatCannotReadItsLogLeavesTheLeadToOthers(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		sick, others := c.split()
		sick.fill(2000)
		c.converge()
		for _, n := range others {
			n.stop()
		}
		sick.Apply([]byte("only here"), 0)
		c.wait("the entry", func() bool { return sick.disk.last() > others[0].disk.last() })
		sick.stop()
		sick.conf.HeartbeatTimeout, sick.conf.ElectionTimeout, sick.conf.LeaderLeaseTimeout = 200*time.Millisecond, 200*time.Millisecond, 100*time.Millisecond
		for _, n := range c.nodes {
			n.start()
		}
		sick.disk.failReads(&fs.PathError{Op: "read", Path: "log", Err: syscall.EMFILE})
		c.wait("its election", func() bool { return sick.State() == raft.Leader })
		c.leaderOf(others...).apply("later")
		sick.disk.failReads(nil)
		c.converge()
	})
}

// One read is refused. The replay then takes long, and the server has the only log that can win.
func TestNodeCampaignsAfterARefusedRead(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		sick, behind := followers[0], followers[1]
		lead.fill(3000)
		c.converge()
		sick.stop()
		sick.user = func(j *journal) raft.FSM { j.applyTime = 50 * time.Millisecond; return j }
		c.isolate(sick)
		sick.start()
		sick.disk.failReads(&fs.PathError{Op: "read", Path: "log", Err: syscall.EMFILE})
		c.heal()
		c.wait("the refusal", func() bool {
			return slices.ContainsFunc(sick.Status().Problems, func(p raft.Problem) bool { return p.Condition == "log_unreadable" })
		})
		sick.disk.failReads(nil)
		time.Sleep(11 * time.Second)
		c.isolate(behind)
		lead.apply("last")
		lead.stop()
		c.heal()
		lost := time.Now()
		c.wait("a leader", func() bool { return sick.State() == raft.Leader || behind.State() == raft.Leader })
		if took := time.Since(lost); took > 10*sick.conf.ElectionTimeout {
			t.Errorf("the election took %v", took)
		}
		c.stopAll()
	})
}
