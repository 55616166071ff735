package raftboltdb

import (
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/vfs"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// After the error that bbolt returns for a full disk on Windows, the store opens its file again.
// Readers notice nothing, and a vote can be stored.
func TestFullDiskTakesTheMapping(t *testing.T) {
	s, err := New(Options{Path: filepath.Join(t.TempDir(), "raft.db"), NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := s.StoreLog(&raft.Log{Index: 1, Term: 1}); err != nil {
		t.Fatal(err)
	}
	var readers sync.WaitGroup
	defer readers.Wait()
	readers.Go(func() {
		for range 1000 {
			if err := s.GetLog(1, new(raft.Log)); err != nil {
				t.Error(err)
				return
			}
		}
	})
	for term := range uint64(10) {
		s.writing.Lock()
		before := s.db
		err := s.judge(fmt.Errorf("mmap allocate error: truncate: truncate raft.db: %v", syscall.ENOSPC))
		s.writing.Unlock()
		if !vfs.IsFull(err) || s.db == before {
			t.Fatalf("the error is %q, and the file was opened again: %t", err, s.db != before)
		}
		if err := errors.Join(s.SetUint64([]byte("CurrentTerm"), term), s.Sync()); err != nil {
			t.Fatal(err)
		}
	}
}

// At its MaxSize the file is like a full disk: entries are refused, and the store remains usable.
func TestMaxSizeIsAFullDisk(t *testing.T) {
	const maxSize = 16 << 20
	path := filepath.Join(t.TempDir(), "raft.db")
	s := open(t, Options{Path: path, NoSync: true, BoltOptions: &bbolt.Options{MaxSize: maxSize}})
	store := func(index uint64, size int) error {
		return s.StoreLog(&raft.Log{Index: index, Term: 1, Data: make([]byte, size)})
	}
	must(t, store(1, 1<<20))
	if err := store(2, maxSize); !vfs.IsFull(err) || !errors.Is(err, bolterrors.ErrMaxSizeReached) {
		t.Errorf("an entry that does not fit returned %v, want a full disk", err)
	}
	must(t, s.SetUint64([]byte("CurrentTerm"), 2), store(2, 1<<20), s.Close())
	must(t, open(t, Options{Path: path}).GetLog(2, new(raft.Log)))
}

func TestRelativePathOutlastsAChangeOfTheWorkingDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	s, err := New(Options{Path: "raft.db", NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	t.Chdir(t.TempDir())
	if err := errors.Join(s.StoreLog(&raft.Log{Index: 1, Term: 1}), s.reopen(), s.GetLog(1, new(raft.Log))); err != nil {
		t.Error(err)
	}
	if strays, _ := filepath.Glob("*"); len(strays) > 0 {
		t.Errorf("the new working directory has %q", strays)
	}
}
