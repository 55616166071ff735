package raftboltdb

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/reserve"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/vfs"
)

// fullDisk is a file system on which creating a file fails with ENOSPC. Its Remove method first
// calls the hook "remove", with which the test simulates the freed space.
type fullDisk struct {
	vfs.FS
	remove func()
}

func (fullDisk) Create(string) (vfs.File, error) { return nil, syscall.ENOSPC }

func (d fullDisk) Remove(name string) error {
	d.remove()
	return d.FS.Remove(name)
}

// On a full disk, the store may use its reserved disk space to delete entries and to write stable
// values, but not to append entries. Once a deletion has freed pages in the file, the store accepts
// entries again, even though it cannot restore the reserve.
func TestRoomForDeleting(t *testing.T) {
	need.Slow(t)
	crashtest.InChild(t, func(dir string) {
		limit := func(size uint64) { // a limit on the size of files simulates a full disk
			must(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: size, Max: 1 << 30}))
		}
		path := filepath.Join(dir, "raft.db")
		s, err := NewBoltStore(path)
		must(t, err)
		last := uint64(0)
		store := func() error {
			err := s.StoreLog(&raft.Log{Index: last + 1, Term: 1, Data: make([]byte, 3000)})
			if err == nil {
				last++
			}
			return err
		}
		must(t, store())
		limit(6 << 20)
		for store() == nil {
		}
		if err := store(); !isFull(err) || !s.reserve.IsKept() {
			t.Fatalf("storing an entry returned %v, want a full disk; the entries have used the reserve: %v", err, !s.reserve.IsKept())
		}

		must(t, s.Close()) // the rest of the test must work after a restart
		s, err = NewBoltStore(path)
		must(t, err)
		if !s.reserve.IsKept() {
			t.Fatal("the reopened store does not know its reserve")
		}
		s.reusesPages = true // behave the same even if the test runs on a copy-on-write file system
		s.reserve = reserve.New(fullDisk{vfs.OS{}, func() { limit(12 << 20) }}, path+reserved, reserveSize)
		// Write stable values until the reserved space is used up.
		for i := uint64(0); s.reserve.IsKept(); i++ {
			must(t, s.Set(uint64Bytes(i+1), make([]byte, 64<<10)))
		}
		if err := store(); !isFull(err) || !strings.Contains(err.Error(), "refusing to store entries") {
			t.Errorf("storing an entry without a reserve returned %v, want a refusal because the disk is full", err)
		}
		must(t, s.DeleteRange(1, last-10), store())
	})
}
