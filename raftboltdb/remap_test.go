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

// From v1.5 on, bbolt refuses a transaction that would take the file beyond Options.MaxSize.
func TestMaxSizeIsAFullDisk(t *testing.T) {
	s, err := New(Options{Path: filepath.Join(t.TempDir(), "raft.db"), NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := s.judge(errors.New("database reached maximum size")); !vfs.IsFull(err) {
		t.Errorf("the error is %q", err)
	}
	if err := s.StoreLog(&raft.Log{Index: 1, Term: 1}); err != nil {
		t.Error(err)
	}
}
