package boltfile

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// raftctl opens files read-only, and damaged ones too. Neither may stay locked.
func TestReaderUnlocksBesideAChildProcess(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	isLocked := func() bool {
		db, err := Open(path, 0o600, bbolt.Options{Timeout: time.Nanosecond})
		if err == nil {
			_ = db.Close()
		}
		return errors.Is(err, bolterrors.ErrTimeout)
	}
	reading := bbolt.Options{ReadOnly: true, OpenFile: func(name string, flag int, mode os.FileMode) (*os.File, error) {
		defer child.Inherit(t)
		return os.OpenFile(name, flag, mode)
	}}

	isLocked() // creates the file
	db, err := Open(path, 0, reading)
	if err != nil {
		t.Fatal(err)
	}
	if !isLocked() {
		t.Error("an open file is not locked")
	}
	if err := db.Close(); err != nil || isLocked() {
		t.Errorf("Close returned %v, or left the file locked", err)
	}

	if err := os.WriteFile(path, make([]byte, 1<<16), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(path, 0, reading); err == nil || isLocked() {
		t.Errorf("opening a damaged file returned %v, or left it locked", err)
	}
}
