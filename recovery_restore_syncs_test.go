package raft

import (
	"bytes"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/race"
)

// A snapshot is synced in small pieces for the sake of the log's writes, which a restore discards or
// holds up. RestoreBackup writes two snapshots: the backup, and the state to roll back to.
func TestRestoreSyncsInLargePieces(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		const pieces, piece = 8, 256 << 10
		var syncs atomic.Int64
		disk, store, fsm := crashtest.NewDisk(), NewInmemStore(), new(sizedServer)
		disk.Before = func(op, path string) error {
			if op == "sync" && filepath.Base(path) == stateName {
				syncs.Add(1)
			}
			return nil
		}
		snaps, err := openFileSnapshotStore(disk, "/data", 2, hclog.NewNullLogger())
		must(t, err)
		snaps.files.Flush = piece
		fsm.state.Store(pieces * piece)
		conf := DefaultConfig()
		conf.LocalID, conf.Logger = "a", hclog.NewNullLogger()
		addr, trans := NewInmemTransport("a")
		must(t, BootstrapCluster(conf, store, store, snaps, trans, Configuration{Servers: []Server{{ID: "a", Address: addr}}}))
		r, err := NewRaft(conf, fsm, store, store, snaps, trans)
		must(t, err)
		defer func() { must(t, r.Shutdown().Error()) }()
		<-r.LeaderCh()
		count := func(call func() error) int64 {
			must(t, r.Apply(nil, 0).Error())
			syncs.Store(0)
			must(t, call())
			return syncs.Load()
		}

		var backup bytes.Buffer
		if got := count(func() error { return r.Backup(t.Context(), &backup) }); got < pieces/2 {
			t.Errorf("a snapshot beside the log's writes takes only %d syncs", got)
		}
		meta := &SnapshotMeta{Version: SnapshotVersionMax, Size: pieces * piece}
		if got := count(func() error { return r.Restore(meta, bytes.NewReader(make([]byte, meta.Size)), 0) }); got != 1 {
			t.Errorf("Restore takes %d syncs, want 1", got)
		}
		if got := count(func() error { return r.RestoreBackup(t.Context(), &backup) }); got != 2 {
			t.Errorf("RestoreBackup takes %d syncs, want 2", got)
		}
	})
}
