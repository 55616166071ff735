package raftnode_test

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftwal"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests how Open treats logs of other formats. The conversion of a real log of
// hashicorp/raft-wal is tested in testing/suites/compat, because only that module may import the
// package.

// place creates a file below dir. The file is a BoltDB log if its name ends in raft.db or .dat, and
// is empty otherwise.
func place(t *testing.T, dir, name string) {
	t.Helper()
	path := filepath.Join(dir, name)
	must(t, os.MkdirAll(filepath.Dir(path), 0o700))
	if !strings.HasSuffix(name, "raft.db") && filepath.Ext(name) != ".dat" {
		must(t, os.WriteFile(path, nil, 0o600))
		return
	}
	store, err := raftboltdb.New(raftboltdb.Options{Path: path, NoSync: true})
	must(t, err)
	must(t, store.Close())
}

func refusal(t *testing.T, dir string) string {
	t.Helper()
	node, err := raftnode.Open(raftnode.Config{Dir: dir, ID: "a"}, new(rafttest.MockFSM))
	if err == nil {
		stop(t, node)
		t.Fatal("Open has succeeded, want a refusal")
	}
	return err.Error()
}

func TestOpenRefusesForeignLog(t *testing.T) {
	for name, want := range map[string]string{
		"wal/wal-meta.db": "hashicorp/raft-wal",
		"wal-meta.db":     "hashicorp/raft-wal",
		"entries/00000000000000000001-0000000000000000.wal": "hashicorp/raft-wal",
		"raft/wal/wal-meta.db":                              "set Dir to",
		"server/raft/raft.db":                               "set Dir to",
		"logs.dat":                                          "raftboltdb",
		"mdb/data.mdb":                                      "raftmdb",
		"wal/0000000000000001.wal":                          "package raftwal",
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			place(t, dir, name)
			if text := refusal(t, dir); !strings.Contains(text, want) || !strings.Contains(text, "raftwal.Move") {
				t.Errorf("%s; want %q", text, want)
			}
			for _, own := range []string{"log", "snapshots"} {
				if _, err := os.Stat(filepath.Join(dir, own)); !errors.Is(err, fs.ErrNotExist) {
					t.Errorf("the refusal leaves %s behind: %v", own, err)
				}
			}
			empty, err := raftwal.Open(filepath.Join(dir, "log"))
			must(t, err)
			must(t, empty.Set([]byte("ServerID"), []byte("a")), empty.Close())
			if text := refusal(t, dir); !strings.Contains(text, "has no entries") {
				t.Errorf("the error does not say that the default log is empty: %s", text)
			}
		})
	}
}

// If DIR/log contains a log of hashicorp/raft-wal, the error of Open names that format instead of
// reporting damage.
func TestOpenRefusesForeignLogInItsPlace(t *testing.T) {
	dir := t.TempDir()
	place(t, dir, "log/00000000000000000001-0000000000000000.wal")
	if text := refusal(t, dir); !strings.Contains(text, "hashicorp/raft-wal") {
		t.Error(text)
	}
}

// Open does not mistake a service's own database files for a Raft log. If raftnode's own log
// already has entries, a log in another format causes only a warning.
func TestOpenBesideOtherFiles(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"data.mdb", "state/data.mdb", "wal-staging/00000001.wal", "empty.db"} {
		place(t, dir, name)
	}
	state, err := bbolt.Open(filepath.Join(dir, "state.db"), 0o600, nil)
	must(t, err)
	defer state.Close()
	must(t, state.Update(func(tx *bbolt.Tx) error { _, err := tx.CreateBucket([]byte("logs")); return err }))
	for _, isForeign := range []bool{false, true} {
		if isForeign {
			place(t, dir, "wal/wal-meta.db")
		}
		var lines bytes.Buffer
		node, err := raftnode.Open(raftnode.Config{Dir: dir, Logger: slog.New(slog.NewTextHandler(&lines, nil))}, new(rafttest.MockFSM))
		must(t, err)
		if problems := fmt.Sprint(node.Status().Problems); strings.Contains(problems, "is ignored") != isForeign {
			t.Errorf("a problem with another log is expected: %v; the Status has %s", isForeign, problems)
		}
		stop(t, node)
		if strings.Contains(lines.String(), "has another log") != isForeign {
			t.Errorf("a warning about another log is expected: %v; the log messages are:\n%s", isForeign, &lines)
		}
	}
}
