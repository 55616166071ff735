//go:build cgo

package raftmdb

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/reserve"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/vfs"
)

// After a flush has failed, whatever the number of its error, every call says so, and nothing is written any more, by
// Close neither. What was acknowledged before is there when the store is opened again.
func TestFailedFlush(t *testing.T) {
	for _, number := range []syscall.Errno{syscall.EIO, syscall.ENOSPC, syscall.ENODATA} {
		t.Run(number.Error(), func(t *testing.T) {
			base := crashtest.InChild(t, func(base string) {
				s, err := NewMDBStore(base)
				must(t, err, s.StoreLogs(entries(1, 3, 1)))
				crashtest.FailFlushes(t, number)
				errs := []error{s.StoreLogs(entries(4, 6, 1))}
				left, err := os.ReadFile(s.dir.data())
				must(t, err)
				_, lastErr := s.LastIndex()
				errs = append(errs, s.SetUint64([]byte("CurrentTerm"), 5), s.DeleteRange(1, 2), s.StoreLogs(entries(4, 4, 2)), lastErr)
				for i, err := range errs {
					if !vfs.IsBroken(err) || !errors.Is(err, number) || !strings.Contains(err.Error(), "open the store again") {
						t.Errorf("call %d: %v", i, err)
					}
				}
				must(t, s.Close())
				if now, err := os.ReadFile(s.dir.data()); err != nil || !bytes.Equal(now, left) {
					t.Errorf("the file was written to after the failure, %v", err)
				}
			})
			s, err := NewMDBStore(base)
			must(t, err)
			defer s.Close()
			if got := contents(t, s); got != "1..3: 1@1 2@1 3@1" {
				t.Error(got)
			}
		})
	}
}

// The kernel shows what a failed flush has not written until it forgets it. A store that is opened reads nothing before that,
// and what it stores then belongs to what the disk holds.
func TestOpenReadsTheDisk(t *testing.T) {
	s := openNew(t)
	must(t, s.StoreLogs(entries(1, 3, 1)))
	disk, err := os.ReadFile(s.dir.data())
	must(t, err, s.StoreLogs(entries(4, 600, 1)), s.SetUint64([]byte("CurrentTerm"), 5), s.Close())

	defer func(f func(string) error) { reload = f }(reload)
	reload = func(name string) error {
		if _, err := NewMDBStore(s.base()); !errors.Is(err, ErrLocked) {
			t.Errorf("others could write meanwhile: %v", err)
		}
		return os.WriteFile(name, disk, fileMode)
	}
	again, err := NewMDBStore(s.base())
	must(t, err)
	if got := contents(t, again); got != "1..3: 1@1 2@1 3@1" {
		t.Error(got)
	}
	must(t, again.StoreLogs(entries(4, 5, 2)), again.Close())
	if got := contents(t, openIn(t, s.base())); got != "1..5: 1@1 2@1 3@1 4@2 5@2" {
		t.Error(got)
	}
}

// A page of an entry that the disk can't read is an error of the call that wants it.
func TestReadError(t *testing.T) {
	crashtest.InChild(t, func(base string) { // it would end the process
		s := openIn(t, base)
		for i := range uint64(9) { // leaves free pages for all but the large entry
			must(t, s.StoreLogs(entries(i+1, i+1, 1)))
		}
		must(t, s.StoreLog(&raft.Log{Index: 10, Term: 1, Data: make([]byte, 1<<20)}), os.Truncate(s.dir.data(), 512<<10))
		var l raft.Log
		for _, err := range []error{s.GetLog(10, &l), s.ReadLogs(9, 10, func(*raft.Log) bool { return true })} {
			if !vfs.IsBroken(err) || !strings.Contains(err.Error(), "raftmdb: reading") {
				t.Error(err)
			}
		}
		must(t, s.GetLog(9, &l), s.StoreLogs(entries(11, 12, 1)))
	})
}

// limitedFiles is a disk on which files may have some size. Removing one gives others room.
type limitedFiles struct {
	vfs.FS
	limit func(size uint64)
	full  bool
}

func (l *limitedFiles) Create(name string) (vfs.File, error) {
	if l.full {
		return nil, syscall.ENOSPC
	}
	return l.FS.Create(name)
}

func (l *limitedFiles) Remove(name string) error {
	l.limit(8 << 20)
	return l.FS.Remove(name)
}

// On a full disk what is no entry gets the room that was kept, and entries wait until some have been deleted: then there is
// room in the file, but none to keep.
func TestRoomForDeleting(t *testing.T) {
	var none syscall.Rlimit
	must(t, syscall.Getrlimit(syscall.RLIMIT_FSIZE, &none))
	limit := func(size uint64) {
		must(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: size, Max: none.Max}))
	}
	defer limit(none.Cur)

	s := openNew(t)
	files := &limitedFiles{FS: osFiles, limit: limit}
	s.reserve = reserve.New(files, filepath.Join(s.dir.path, reserveFile), reserveSize)
	limit(4 << 20)
	last := uint64(0)
	store := func() error {
		err := s.StoreLog(&raft.Log{Index: last + 1, Term: 1, Data: make([]byte, 3000)})
		if err == nil {
			last++
		}
		return err
	}
	for store() == nil {
	}
	if !s.reserve.IsKept() {
		t.Fatal("storing entries has taken the room that is for others")
	}
	files.full = true
	for i := uint64(0); s.reserve.IsKept() && i < 100; i++ { // until there is no other room
		must(t, s.DeleteRange(i, i), s.Set(uint64Bytes(i+1), make([]byte, 64<<10)))
	}
	if err := store(); !errors.Is(err, syscall.ENOSPC) || !strings.Contains(err.Error(), "no entries are stored while") {
		t.Error(err)
	}
	must(t, s.DeleteRange(1, last-10), store())
}

// A store without a reserve uses its free pages, and creates the reserve only when entries could use them up.
func TestFreePagesServeAsReserve(t *testing.T) {
	path := t.TempDir()
	s, err := NewMDBStore(path)
	must(t, err)
	store := func(index uint64, size int) error {
		return s.StoreLog(&raft.Log{Index: index, Data: make([]byte, size)})
	}
	must(t, store(1, 2*reserveSize), s.DeleteRange(1, 1))
	s.reserve.Give()
	must(t, s.Close())

	s, err = NewMDBStore(path)
	must(t, err)
	defer s.Close()
	if must(t, store(2, 100)); s.reserve.IsKept() {
		t.Error("space was reserved although the file has enough free pages")
	}
	if must(t, store(3, 3*reserveSize/2)); !s.reserve.IsKept() {
		t.Error("an entry took the free pages, and no space was reserved")
	}
}
