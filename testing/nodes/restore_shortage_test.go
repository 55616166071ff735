package nodes

import (
	"bytes"
	"io/fs"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/race"
)

// Without descriptors a leader can open neither a user's snapshot nor the one to roll back to. It
// gives up its leadership, and has its previous state again once the shortage is over.
func TestNodeRollbackOutlastsAShortage(t *testing.T) {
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

		over := time.Now().Add(5 * time.Minute)
		disk.SetBefore(func(op, path string) error {
			if op == "open" && filepath.Base(path) == "state.bin" && time.Now().Before(over) {
				return &fs.PathError{Op: op, Path: path, Err: syscall.EMFILE}
			}
			return nil
		})
		if err := r.RestoreBackup(t.Context(), &backup); err == nil || r.State() == raft.Leader {
			t.Fatalf("the restore has returned %v, and the server is %v", err, r.State())
		}
		_, _, err = r.Propose(t.Context(), []byte("later"))
		must(err)
		if logs := fsm.Logs(); len(logs) != 2 {
			t.Errorf("the state is %q, want both commands", logs)
		}
	})
}
