// Package disktest writes the files of stopped servers for tests.
package disktest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/raftwal"
)

// Disk describes the files of a stopped server, which the method Make creates for a test.
type Disk struct {
	Store   string // the kind of log store: "wal" or "bolt"
	Entries uint64 // the index of the last entry; with 0, the log has only the bootstrap entry

	// Snapshot is the index of the newest snapshot, or 0 for none; an older snapshot ends 10
	// entries earlier.
	Snapshot uint64

	Deleted uint64 // the entries up to this index are deleted from the log
	Running bool   // the files are those of a server that was killed
}

const testTerm = 5

// Members is the configuration in the files.
var Members = raft.Configuration{Servers: []raft.Server{
	{ID: "n1", Address: "127.0.0.1:1"}, {ID: "n2", Address: "127.0.0.1:2"}, {ID: "n3", Address: "127.0.0.1:3"},
}}

// Make writes the files and returns their directory.
func (d Disk) Make(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	store := OpenLog(t, d.Store, dir)
	snaps, err := raft.NewFileSnapshotStore(dir, 2, io.Discard)
	must(t, err)
	_, trans := raft.NewInmemTransport("127.0.0.1:1")
	conf := raft.DefaultConfig()
	conf.LocalID = "n1"
	must(t, raft.BootstrapCluster(conf, store, store, snaps, trans, Members))
	must(t, store.Set([]byte("ServerID"), []byte("n1")))
	if d.Entries > 0 {
		must(t, store.SetUint64([]byte("CurrentTerm"), testTerm))
		must(t, store.Set([]byte("LastVoteCand"), []byte("127.0.0.1:2")))
		must(t, store.SetUint64([]byte("LastVoteTerm"), testTerm))
	}
	for i := uint64(2); i <= d.Entries; i++ {
		must(t, store.StoreLog(&raft.Log{Index: i, Term: max(2, testTerm*i/d.Entries), Data: fmt.Appendf(nil, "entry %d %s", i, strings.Repeat("x", 400))}))
	}
	for _, i := range []uint64{d.Snapshot - 10, d.Snapshot} {
		if d.Snapshot == 0 {
			break
		}
		term := uint64(testTerm)
		var e raft.Log
		if store.GetLog(i, &e) == nil {
			term = e.Term
		}
		sink, err := snaps.Create(1, i, term, Members, 1, trans)
		must(t, err)
		_, err = sink.Write(bytes.Repeat([]byte("state "), 500))
		must(t, errors.Join(err, sink.Close()))
	}
	if d.Deleted > 0 {
		must(t, store.DeleteRange(1, d.Deleted))
	}
	if d.Running {
		copied := t.TempDir()
		must(t, os.CopyFS(copied, os.DirFS(dir)))
		dir = copied
	}
	must(t, store.Close())
	return dir
}

// OpenLog opens or creates the log of the kind "wal" or "bolt" in a directory.
func OpenLog(t *testing.T, kind, dir string) LogStore {
	t.Helper()
	var store LogStore
	var err error
	if kind == "wal" {
		store, err = raftwal.New(raftwal.Options{Dir: filepath.Join(dir, "log"), SegmentSize: 8 << 10, NoSync: true})
	} else {
		store, err = raftboltdb.New(raftboltdb.Options{Path: filepath.Join(dir, layout.BoltName), NoSync: true})
	}
	must(t, err)
	return store
}

// LogStore is an open log with its stable store.
type LogStore interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
