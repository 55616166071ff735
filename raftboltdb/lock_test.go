package raftboltdb

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// A child process that starts while the file is open does not keep it locked, whether the store is
// closed or fails to open.
func TestFileIsUnlockedBesideAChildProcess(t *testing.T) {
	inherited := func(name string, flag int, mode os.FileMode) (*os.File, error) {
		defer child.Inherit(t)
		return os.OpenFile(name, flag, mode)
	}
	for _, isDamaged := range []bool{false, true} {
		for _, isReadOnly := range []bool{false, true} {
			path := filepath.Join(t.TempDir(), "raft.db")
			s, err := New(Options{Path: path, NoSync: true})
			must(t, err)
			must(t, s.Close())
			if isDamaged {
				must(t, os.WriteFile(path, bytes.Repeat([]byte("damage"), 4096), fileMode))
			}
			s, err = New(Options{Path: path, NoSync: true, BoltOptions: &bbolt.Options{ReadOnly: isReadOnly, OpenFile: inherited}})
			if (err != nil) != isDamaged {
				t.Fatalf("damaged %t, read-only %t: New returned %v", isDamaged, isReadOnly, err)
			}
			if err == nil {
				must(t, errors.Join(s.Close(), s.Close()))
			}
			s, err = New(Options{Path: path, NoSync: true, BoltOptions: &bbolt.Options{Timeout: time.Nanosecond}})
			if errors.Is(err, bolterrors.ErrTimeout) {
				t.Errorf("damaged %t, read-only %t: the file is still locked", isDamaged, isReadOnly)
			} else if err == nil {
				must(t, s.Close())
			}
		}
	}
}
