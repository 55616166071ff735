package raftboltdb

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/reserve"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/storetest"
	"go.etcd.io/bbolt"
)

// This file tests what a store does after a write, a flush or a read of its file has failed.

// After a failed flush, with any errno, every call fails and nothing more is written to the file,
// not even by Close. The reopened store has all acknowledged data, whichever pages of the failed
// write have reached the disk.
func TestFlushFails(t *testing.T) {
	need.Slow(t)
	for name, number := range map[string]syscall.Errno{"EIO": syscall.EIO, "a bad block": syscall.Errno(61), "a device without room": syscall.ENOSPC} {
		for kind, write := range map[string]func(*BoltStore) error{
			"entries":    func(s *BoltStore) error { return s.StoreLogs(entries(6, 9, 1)) },
			"vote":       func(s *BoltStore) error { return s.SetUint64([]byte("CurrentTerm"), 8) },
			"compaction": func(s *BoltStore) error { return s.DeleteRange(1, 3) },
			"growth": func(s *BoltStore) error {
				// If growing the file fails, bbolt returns the error's text without the errno.
				return s.StoreLog(&raft.Log{Index: 6, Term: 1, Data: make([]byte, growStep)})
			},
		} {
			t.Run(name+"/"+kind, func(t *testing.T) {
				dir := crashtest.InChild(t, func(dir string) {
					path := filepath.Join(dir, "raft.db")
					s, err := NewBoltStore(path)
					must(t, err, s.StoreLogs(entries(1, 5, 1)), s.SetUint64([]byte("CurrentTerm"), 7))
					must(t, os.WriteFile(filepath.Join(dir, "before"), fileBytes(t, path), fileMode))
					crashtest.FailFlushes(t, number)
					if err := write(s); !errors.Is(err, syscall.EIO) {
						t.Errorf("the failed call returns %v, which does not stop a node", err)
					}
					failed := fileBytes(t, path)
					_, errRead := s.LastIndex()
					for what, err := range map[string]error{"a vote": s.SetUint64([]byte("CurrentTerm"), 9), "an entry": s.StoreLogs(entries(6, 6, 9)), "Sync": s.Sync(), "LastIndex": errRead} {
						if !errors.Is(err, syscall.EIO) {
							t.Errorf("%s after the failure returned %v, want EIO", what, err)
						}
					}
					must(t, s.Close())
					if !bytes.Equal(failed, fileBytes(t, path)) {
						t.Error("the file was written to after a flush of it had failed")
					}
				})
				path := filepath.Join(dir, "raft.db")
				before, after := fileBytes(t, filepath.Join(dir, "before")), fileBytes(t, path)
				for disk, lost := range map[string]func(at int) []byte{
					"all was stored":      func(at int) []byte { return after[at : at+pageSize] },
					"the old pages":       func(at int) []byte { return before[at : at+pageSize] },
					"zeros for new pages": func(int) []byte { return make([]byte, pageSize) },
				} {
					b := bytes.Clone(after)
					for at := 0; at < len(before); at += pageSize {
						if old := before[at : at+pageSize]; !bytes.Equal(old, after[at:at+pageSize]) {
							if page := lost(at); at < 2*pageSize && disk == "zeros for new pages" {
								// A meta page is never newly allocated, so a lost write leaves its
								// old content, not zeros.
								copy(b[at:], old)
							} else {
								copy(b[at:], page)
							}
						}
					}
					must(t, os.WriteFile(path, b, fileMode))
					s, err := New(Options{Path: path, NoSync: true})
					if err != nil {
						t.Errorf("%s: %v", disk, err)
						continue
					}
					term, err := s.GetUint64([]byte("CurrentTerm"))
					last, err2 := s.LastIndex()
					if errors.Join(err, err2) != nil || term < 7 || last < 5 {
						t.Errorf("%s: the store has term %d and last index %d, %v; want at least 7 and 5", disk, term, last, errors.Join(err, err2))
					}
					must(t, s.Close())
				}
			})
		}
	}
}

// Opening a store flushes its file, because pages of earlier writes may exist only in the page
// cache. If that flush fails, the store does not open.
func TestOpeningFlushes(t *testing.T) {
	crashtest.InChild(t, func(dir string) {
		path := filepath.Join(dir, "raft.db")
		s, err := NewBoltStore(path)
		must(t, err, s.Close())
		syncDir = func(string) error { return nil }
		crashtest.FailFlushes(t, syscall.EIO)
		if _, err := NewBoltStore(path); !errors.Is(err, syscall.EIO) {
			t.Errorf("opening with a failing flush returned %v, want EIO", err)
		}
	})
}

func fileBytes(t *testing.T, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	must(t, err)
	return b
}

// A file that has been written to but lacks its buckets is refused as damaged. It is not treated as
// a new store.
func TestLostBuckets(t *testing.T) {
	source := openNew(t)
	must(t, source.StoreLogs(entries(1, 200, 1)), source.SetUint64([]byte("CurrentTerm"), 7))
	path := closeStore(t, source)
	for _, tt := range []struct {
		name string
		edit func(tx *bbolt.Tx) error
	}{
		{"both", func(tx *bbolt.Tx) error { return errors.Join(tx.DeleteBucket(bucketLogs), tx.DeleteBucket(bucketConf)) }},
		{"the log", func(tx *bbolt.Tx) error { return tx.DeleteBucket(bucketLogs) }},
		{"term and vote", func(tx *bbolt.Tx) error { return tx.DeleteBucket(bucketConf) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			path := copyFile(t, path)
			db, err := bbolt.Open(path, fileMode, nil)
			must(t, err, db.Update(tt.edit), db.Close())
			before := fileBytes(t, path)
			for range 2 {
				if _, err := NewBoltStore(path); err == nil || !strings.Contains(err.Error(), remedy) {
					t.Errorf("opening returned %v, want an error with the remedy", err)
				}
			}
			if !bytes.Equal(before, fileBytes(t, path)) {
				t.Error("the refused file was modified")
			}
		})
	}

	// Put a leaf page in the place of the newest root page. A copy of a file that was in use can
	// look like this.
	b := fileBytes(t, path)
	m, err := newestMeta(bytes.NewReader(b), pageSize)
	must(t, err)
	for id := uint64(2); ; id++ {
		p := b[id*pageSize : (id+1)*pageSize]
		if binary.NativeEndian.Uint16(p[8:]) == leafPage && binary.NativeEndian.Uint16(p[10:]) > 10 {
			copy(b[m.root*pageSize:], p)
			binary.NativeEndian.PutUint64(b[m.root*pageSize:], m.root)
			break
		}
	}
	must(t, os.WriteFile(path, b, fileMode))
	if _, err := NewBoltStore(path); err == nil || !strings.Contains(err.Error(), remedy) {
		t.Errorf("opening a file with a stale root page returned %v, want an error with the remedy", err)
	}
}

// A new bbolt file without buckets opens as an empty store. A crash during the first start of
// raft-boltdb leaves such a file.
func TestFirstStart(t *testing.T) {
	for name, options := range map[string]*bbolt.Options{"raft-boltdb": nil, "without a free list": {NoFreelistSync: true}} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "raft.db")
			for range 2 { // the first start may be interrupted twice
				db, err := bbolt.Open(path, fileMode, options)
				must(t, err, db.Close())
			}
			s := open(t, Options{Path: path})
			must(t, s.StoreLogs(entries(1, 2, 1)))
		})
	}
}

// If a page cannot be read, the call that reads it returns EIO instead of crashing the process. The
// store then refuses writes.
func TestReadFails(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows cannot truncate a mapped file")
	}
	for name, read := range map[string]func(*BoltStore) error{
		"GetLog":      func(s *BoltStore) error { return s.GetLog(1000, new(raft.Log)) },
		"ReadLogs":    func(s *BoltStore) error { return s.ReadLogs(1, 1000, func(*raft.Log) bool { return true }) },
		"LastIndex":   func(s *BoltStore) error { _, err := s.LastIndex(); return err },
		"DeleteRange": func(s *BoltStore) error { return s.DeleteRange(500, 600) },
		"StoreLogs":   func(s *BoltStore) error { return s.StoreLogs(entries(1001, 1001, 1)) },
	} {
		t.Run(name, func(t *testing.T) {
			s := openNew(t)
			must(t, s.StoreLogs(entries(1, 1000, 1)))
			// A read beyond the end raises the same signal as an unreadable page.
			must(t, os.Truncate(s.path, 2*pageSize))
			if err := read(s); !errors.Is(err, syscall.EIO) {
				t.Errorf("the call returned %v, want EIO", err)
			}
			if err := s.SetUint64([]byte("CurrentTerm"), 8); !errors.Is(err, syscall.EIO) {
				t.Errorf("a write after the failed read returned %v, want EIO", err)
			}
			must(t, s.Close())
		})
	}
}

// A panic in the callback of ReadLogs reaches the caller unchanged, and the store remains usable.
func TestVisitPanics(t *testing.T) {
	s := openNew(t)
	must(t, s.StoreLogs(entries(1, 2, 1)))
	defer func() {
		if p := recover(); fmt.Sprint(p) != "mine" {
			t.Errorf("recovered %v, want the callback's own panic", p)
		}
		must(t, s.StoreLogs(entries(3, 3, 1)))
	}()
	_ = s.ReadLogs(1, 2, func(*raft.Log) bool { panic("mine") })
}

// A program that had to wait for the file's lock sees all writes of the lock's previous holder,
// because opening a store never replaces the file.
func TestWaitsForSameFile(t *testing.T) {
	s := openNew(t)
	must(t, s.StoreLogs(entries(1, 5, 1)))
	path := s.path
	opened := make(chan *bbolt.DB, 1)
	go func() { // open the file as hashicorp/raft-boltdb does
		db, err := bbolt.Open(path, fileMode, nil)
		if err != nil {
			t.Error(err)
		}
		opened <- db
	}()
	must(t, s.StoreLogs(entries(6, 9, 1)), s.Close())
	db := <-opened
	again := make(chan *BoltStore, 1)
	go func() {
		s, err := NewBoltStore(path)
		if err != nil {
			t.Error(err)
		}
		again <- s
	}()
	must(t, db.Update(func(tx *bbolt.Tx) error { return tx.Bucket(bucketLogs).Delete(uint64Bytes(9)) }), db.Close())
	s = <-again
	if last, err := s.LastIndex(); last != 8 || err != nil {
		t.Errorf("the last index is %d, %v, want 8", last, err)
	}
	must(t, s.Close())
}

func TestFreePagesServeAsReserve(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	storetest.CheckFreePagesServeAsReserve(t, reserveSize, func() (storetest.Store, *reserve.File) {
		s := open(t, Options{Path: path})
		return s, s.reserve
	})
}

// A write that the system has refused leaves the store usable, unless the disk is broken.
func TestRefusedWriteIsNotRemembered(t *testing.T) {
	for number, isUsable := range map[syscall.Errno]bool{syscall.ENOMEM: true, syscall.EIO: false} {
		s, err := NewBoltStore(filepath.Join(t.TempDir(), "raft.db"))
		must(t, err)
		_ = s.judge(&os.PathError{Op: "write", Path: s.path, Err: number})
		if err := s.SetUint64([]byte("CurrentTerm"), 1); (err == nil) != isUsable {
			t.Errorf("after the error %q the next write returns %v", number, err)
		}
		must(t, s.Close())
	}
}
