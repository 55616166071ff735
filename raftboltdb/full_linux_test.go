package raftboltdb

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/reserve"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/vfs"
)

// fullDisk has no room for new files. Removing one gives the others room.
type fullDisk struct {
	vfs.FS
	remove func()
}

func (fullDisk) Create(string) (vfs.File, error) { return nil, syscall.ENOSPC }

func (d fullDisk) Remove(name string) error {
	d.remove()
	return d.FS.Remove(name)
}

// On a full disk what is no entry gets the room that was kept, and entries wait until some have been deleted: then there is
// room in the file, but none to keep. The disk stays usable all the while.
func TestRoomForDeleting(t *testing.T) {
	crashtest.InChild(t, func(dir string) {
		limit := func(size uint64) { // no file may be larger, which stands for a disk without room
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
			t.Fatalf("storing entries returns %v, and has taken the room that is for others: %v", err, !s.reserve.IsKept())
		}

		must(t, s.Close()) // what follows has to work after a restart
		s, err = NewBoltStore(path)
		must(t, err)
		if !s.reserve.IsKept() {
			t.Fatal("the room that was kept is forgotten")
		}
		s.reusesPages = true // also where temporary files are copied on write
		s.reserve = reserve.New(fullDisk{vfs.OS{}, func() { limit(12 << 20) }}, path+reserved, reserveSize)
		for i := uint64(0); s.reserve.IsKept(); i++ { // until there is no other room
			must(t, s.Set(uint64Bytes(i+1), make([]byte, 64<<10)))
		}
		if err := store(); !isFull(err) || !strings.Contains(err.Error(), "no entries are stored while") {
			t.Errorf("an entry without room to spare: %v", err)
		}
		must(t, s.DeleteRange(1, last-10), store())
	})
}
