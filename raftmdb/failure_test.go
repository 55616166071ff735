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
	"github.com/hashicorp/raft/internal/testkit/storetest"
	"github.com/hashicorp/raft/internal/vfs"
)

// After a failed flush, with any errno, every call reports the failure and nothing more is written
// to the file, not even by Close. The reopened store has all acknowledged data.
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
						t.Errorf("call %d returned %v, want a disk failure with the errno and the advice to reopen", i, err)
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

// fileWithSync is a file whose Sync is replaced.
type fileWithSync struct {
	vfs.File
	sync func() error
}

func (f fileWithSync) Sync() error { return f.sync() }

// LMDB reports a failed flush with the same EIO as a short write. The store must not repeat that
// transaction, even if its own sync succeeds.
func TestFailedFlushIsNotRepeated(t *testing.T) {
	crashtest.InChild(t, func(base string) {
		s, err := NewMDBStore(base)
		must(t, err)
		s.dir.file = fileWithSync{s.dir.file, func() error { return nil }}
		crashtest.FailFlushes(t, syscall.EIO)
		attempts := 0
		err = s.write(func(tx txn) error {
			attempts++
			return tx.put(s.conf, []byte("key"), []byte("value"))
		})
		if attempts != 1 || !vfs.IsBroken(err) {
			t.Errorf("got %v after %d attempts, want the error of a broken disk after one", err, attempts)
		}
	})
}

// After a failed flush the page cache may hold data that the disk lacks. Opening a store therefore
// locks the file and reloads it before the first read, so that later writes build on the content of
// the disk.
func TestOpenReadsTheDisk(t *testing.T) {
	s := openNew(t)
	must(t, s.StoreLogs(entries(1, 3, 1)))
	disk, err := os.ReadFile(s.dir.data())
	must(t, err, s.StoreLogs(entries(4, 600, 1)), s.SetUint64([]byte("CurrentTerm"), 5), s.Close())

	defer func(f func(string) error) { reload = f }(reload)
	reload = func(name string) error {
		if _, err := NewMDBStore(s.base()); !errors.Is(err, ErrLocked) {
			t.Errorf("a second opening during the reload returned %v, want ErrLocked", err)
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

// If a page that holds part of an entry cannot be read, only the calls that read this entry fail.
func TestReadError(t *testing.T) {
	// Run in a child, because an unhandled memory fault would kill the process.
	crashtest.InChild(t, func(base string) {
		s := openIn(t, base)
		// These writes leave free pages, so only the large entry needs new pages at the end of the
		// file.
		for i := range uint64(9) {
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

// limitedFiles is a file system that can refuse to create files with ENOSPC. Its Remove method
// raises the process's file size limit, to simulate the space that the removal frees.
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
	err := l.FS.Remove(name)
	if err == nil {
		l.limit(8 << 20)
	}
	return err
}

// On a full disk, the store may use its reserved disk space to delete entries and to write stable
// values, but not to append entries. Once a deletion has freed pages in the file, the store accepts
// entries again, even though it cannot restore the reserve.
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
		t.Fatal("the entries have used the reserved space")
	}
	files.full = true
	// Write stable values until the reserved space is used up.
	for i := uint64(0); s.reserve.IsKept() && i < 100; i++ {
		must(t, s.DeleteRange(i, i), s.Set(uint64Bytes(i+1), make([]byte, 64<<10)))
	}
	if err := store(); !errors.Is(err, syscall.ENOSPC) || !strings.Contains(err.Error(), "refusing to store entries") {
		t.Error(err)
	}
	must(t, s.DeleteRange(1, last-10), store())
}

func TestFreePagesServeAsReserve(t *testing.T) {
	base := t.TempDir()
	storetest.CheckFreePagesServeAsReserve(t, reserveSize, func() (storetest.Store, *reserve.File) {
		s, err := NewMDBStore(base)
		must(t, err)
		return s, s.reserve
	})
}
