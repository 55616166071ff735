//go:build cgo

package raftmdb

import (
	"bytes"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file tests the growth of LMDB's memory map, and a full disk.

// The memory map grows during writes while other goroutines read, and no entry is lost.
func TestMapGrows(t *testing.T) {
	s, err := open(t.TempDir(), 1, false)
	must(t, err)
	defer s.Close()
	must(t, s.StoreLogs(entries(1, 1, 1)))
	begin := s.env.mapSize()
	var done atomic.Bool
	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() {
			for !done.Load() {
				last, err := s.LastIndex()
				if err == nil {
					err = s.ReadLogs(last, last, func(l *raft.Log) bool {
						if !bytes.Equal(l.Data, entries(l.Index, l.Index, 1)[0].Data) {
							t.Errorf("entry %d differs from the stored entry", l.Index)
						}
						return true
					})
				}
				if err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for i := uint64(2); i < 6000; i += 100 {
		must(t, s.StoreLogs(entries(i, i+99, 1)))
	}
	done.Store(true)
	wg.Wait()
	if size := s.env.mapSize(); size < 8*begin {
		t.Errorf("the map has %d bytes, want at least 8 times its initial %d", size, begin)
	}
	must(t, s.Close(), verify(s.dir.data()))
}

// When all of LMDB's reader slots are taken, further readers wait instead of failing.
func TestManyReaders(t *testing.T) {
	s := openNew(t)
	var reading, ended sync.WaitGroup
	release := make(chan struct{})
	read := func(f func(txn) error) {
		ended.Go(func() {
			if err := s.read(f); err != nil {
				t.Error(err)
			}
		})
	}
	reading.Add(maxReaders)
	for range maxReaders {
		read(func(txn) error {
			reading.Done()
			<-release
			return nil
		})
	}
	reading.Wait()
	for range 10 {
		read(func(txn) error { return nil })
	}
	must(t, s.StoreLogs(entries(1, 3, 1))) // a write does not wait for the readers
	close(release)
	ended.Wait()
}

// A fatal LMDB error matches EIO in errors.Is. A node treats EIO as a broken disk and stops, and
// the store is reopened when the node restarts. The error for a full memory map does not match EIO.
func TestPanicOfLMDB(t *testing.T) {
	if !errors.Is(errPanic, syscall.EIO) || errors.Is(errMapFull, syscall.EIO) {
		t.Errorf("%v does not stop a node, or %v does", errPanic, errMapFull)
	}
}

// The memory map grows repeatedly until an entry that is larger than the map fits.
func TestLargeEntry(t *testing.T) {
	s, err := open(t.TempDir(), 1, false)
	must(t, err)
	defer s.Close()
	data := bytes.Repeat([]byte("x"), 4<<20)
	must(t, s.StoreLog(&raft.Log{Index: 1, Term: 1, Data: data}))
	var l raft.Log
	if err := s.GetLog(1, &l); err != nil || !bytes.Equal(l.Data, data) {
		t.Errorf("GetLog of the large entry returned %d bytes, %v", len(l.Data), err)
	}
}

// Another writer may ignore the store's lock and write an entry beyond the end of the store's
// memory map. The store can still read that entry.
func TestMapOfAnotherProcess(t *testing.T) {
	s, err := open(t.TempDir(), 1, false)
	must(t, err)
	defer s.Close()
	other, err := openEnv(s.dir.path, 64<<20, false)
	must(t, err, other.write(func(tx txn) error {
		db, err := tx.open("logs", false)
		return errors.Join(err, tx.put(db, uint64Bytes(1), stored(&raft.Log{Index: 1, Data: make([]byte, 2<<20)})))
	}))
	defer other.close()
	var l raft.Log
	if err := s.GetLog(1, &l); err != nil || len(l.Data) != 2<<20 {
		t.Errorf("GetLog of the large entry returned %d bytes, %v", len(l.Data), err)
	}
}

// When the memory map cannot grow, the attempt fails with ENOMEM and the store remains usable.
func TestNoRoomToMap(t *testing.T) {
	s := openNew(t)
	must(t, s.StoreLogs(entries(1, 3, 1)))
	err := s.remap(1 << 33)
	if !errors.Is(err, syscall.ENOMEM) || !strings.Contains(err.Error(), "mapping 1152921504606846976 bytes: ") {
		t.Error(err)
	}
	must(t, s.StoreLogs(entries(4, 4, 1)))
	if got := contents(t, s); got != "1..4: 1@1 2@1 3@1 4@1" {
		t.Error(got)
	}
	if _, err := NewMDBStoreWithSize(t.TempDir(), 1<<60); !errors.Is(err, syscall.ENOMEM) {
		t.Error(err)
	}
}

// fileSizeLimit also applies to the files that the test runner writes, so it must exceed their size.
const fileSizeLimit = 4 << 20

// fillDisk simulates a full disk with a limit on the size of files, until the test calls free.
func fillDisk(t *testing.T) (free func()) {
	var none syscall.Rlimit
	must(t, syscall.Getrlimit(syscall.RLIMIT_FSIZE, &none))
	limit := none
	limit.Cur = fileSizeLimit
	must(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &limit))
	free = func() { must(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &none)) }
	t.Cleanup(free)
	return free
}

// On a full disk StoreLogs returns the system's error and stores nothing, and it succeeds again
// once there is space.
func TestFullDisk(t *testing.T) {
	s := openNew(t)
	must(t, s.StoreLogs(entries(1, 100, 1)))
	before := contents(t, s)
	more := entries(101, 2000, 1)
	for _, e := range more {
		e.Data = make([]byte, 4<<10)
	}
	free := fillDisk(t)
	for range 3 {
		err := s.StoreLogs(more)
		if !errors.Is(err, syscall.EFBIG) || errors.Is(err, syscall.EIO) {
			t.Errorf("got %v, want %v", err, syscall.EFBIG)
		}
	}
	if got := contents(t, s); got != before {
		t.Errorf("got %s, want %s", got, before)
	}
	must(t, s.SetUint64([]byte("CurrentTerm"), 5), s.DeleteRange(1, 50))
	free()
	must(t, s.StoreLogs(more))
	if got := len(indexes(t, s)); got != 1950 {
		t.Errorf("the log has %d entries, want 1950", got)
	}
	must(t, s.Close(), verify(s.dir.data()))
}

// A full disk may have space again by the time the store looks for the cause of a short write. The
// store then repeats the transaction, and takes a second such failure for a broken disk.
func TestShortWriteOnADiskWithSpace(t *testing.T) {
	key, value := []byte("key"), make([]byte, fileSizeLimit)
	write := func(s *MDBStore, shortWrites int) error {
		free := func() {}
		s.dir.file = fileWithSync{s.dir.file, func() error { // judge syncs before it probes
			free()
			return nil
		}}
		return s.write(func(tx txn) error {
			if shortWrites > 0 {
				shortWrites--
				free = fillDisk(t)
			}
			return tx.put(s.conf, key, value)
		})
	}

	s := openNew(t)
	must(t, write(s, 1))
	if got, err := s.Get(key); err != nil || !bytes.Equal(got, value) {
		t.Errorf("after one short write, Get returned %d bytes and %v, want the value", len(got), err)
	}

	if err := write(openNew(t), 2); !vfs.IsBroken(err) {
		t.Errorf("two short writes returned %v, want the error of a broken disk", err)
	}
}
