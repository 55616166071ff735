package nodes

import (
	"bytes"
	"io/fs"
	"path/filepath"
	"regexp"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/race"
)

// restoreDuring restores a backup while fault fails operations on the disk, and checks that the
// server then goes on with its previous state.
func restoreDuring(t *testing.T, fault func(op, path string, elapsed time.Duration) bool, check func(*raft.Raft)) {
	race.Synctest(t, func(t *testing.T) {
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
		r, err := raft.NewRaft(conf, fsm, store, store, snapshots, trans)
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
		if err := r.RestoreBackup(t.Context(), &backup); err == nil {
			t.Fatal("the restore has succeeded")
		}
		check(r)
		_, _, err = r.Propose(t.Context(), []byte("later"))
		must(err)
		if logs := fsm.Logs(); len(logs) != 2 {
			t.Errorf("the state is %q, want both commands", logs)
		}
	})
}

// Without descriptors a leader can open neither a user's snapshot nor the one to roll back to. It
// gives up its leadership, and has its previous state again once the shortage is over.
func TestNodeRollbackOutlastsAShortage(t *testing.T) {
	restoreDuring(t, func(op, path string, elapsed time.Duration) bool {
		return op == "open" && filepath.Base(path) == "state.bin" && elapsed < 5*time.Minute
	}, func(r *raft.Raft) {
		if r.State() == raft.Leader {
			t.Error("the server still leads")
		}
	})
}

// The user's snapshot, which has a huge index, can't be opened, and at first not be removed.
func TestNodeRollbackRepeatsAFailedRemoval(t *testing.T) {
	var isRefused atomic.Bool
	var renames atomic.Int32
	restoreDuring(t, func(op, path string, _ time.Duration) bool {
		if op == "open" && regexp.MustCompile(`-\d{10,}-\d+.state.bin$`).MatchString(path) {
			isRefused.Store(true)
			return true
		}
		return op == "rename" && isRefused.Load() && renames.Add(1) <= 3
	}, func(*raft.Raft) {
		if renames.Load() < 4 {
			t.Errorf("the removal was tried %d times", renames.Load())
		}
	})
}
