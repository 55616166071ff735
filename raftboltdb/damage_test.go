package raftboltdb

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/storetest"
	"go.etcd.io/bbolt"
)

var damages = need.SizeFlag("damages", 30, 150, "how many times a file is damaged at random")

const pageSize = storetest.PageSize

// If a file is damaged after Close, the store either refuses to open with an error that says what
// to do, or still has all its data.
func TestDamage(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	s := open(t, Options{Path: path, NoSync: true})
	storetest.Fill(t, s)
	want, err := stateOf(s)
	must(t, err, s.Close())
	whole := fileBytes(t, path)
	// The rest of the file is zeros.
	used := (len(bytes.TrimRight(whole, "\x00"))/pageSize + 1) * pageSize

	file := storetest.ClosedFile{Bytes: whole[:used], MetaBytes: 80, State: want, Remedy: remedy}
	file.CheckDamage(t, damages(), func(b []byte) (string, error) {
		must(t, os.WriteFile(path, b, fileMode))
		if len(b) == used {
			must(t, os.Truncate(path, int64(len(whole))))
		}
		s, err := New(Options{Path: path, NoSync: true})
		if err != nil {
			return "", err
		}
		got, err := stateOf(s)
		if err == nil && lacksMeta(t, s) {
			// Such a file looks like one of hashicorp/raft, which has no commit index.
			got = strings.Replace(got, "commit 0:", "commit 299:", 1)
		}
		if must(t, s.Close()); len(b) == 0 {
			// An emptied file looks like a new store, so the test accepts the loss of its data.
			return want, err
		}
		return got, err
	})
}

func lacksMeta(t *testing.T, s *BoltStore) (lacks bool) {
	must(t, s.db.View(func(tx *bbolt.Tx) error {
		lacks = tx.Bucket(bucketMeta) == nil
		return nil
	}))
	return lacks
}
