package raftwal

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/internal/wal"
)

// This file tests how a store behaves when its disk fails, and which data the next process finds.

// middle holds the options for a store with medium-sized segments of 64 KiB.
var middle = Options{Dir: "d", SegmentSize: 64 << 10}

// store appends one entry with size bytes of data to the log.
func store(s *Store, size int) error {
	last, err := s.LastIndex()
	if err != nil {
		return err
	}
	return s.StoreLog(&raft.Log{Index: last + 1, Term: 1, Data: make([]byte, size)})
}

// checkEntries checks that the log ends at the index last, and that its entries can be read.
func checkEntries(t *testing.T, s *Store, last uint64) {
	t.Helper()
	first, _ := s.FirstIndex()
	if got, err := s.LastIndex(); got != last || err != nil {
		t.Errorf("the log ends with %d, %v, want %d", got, err, last)
	}
	for i := first; i <= last && i > 0; i++ {
		if err := s.GetLog(i, new(raft.Log)); err != nil {
			t.Errorf("entry %d: %v", i, err)
		}
	}
}

// After any fsync fails, with any error, the store reports a broken disk and writes nothing more.
// The next process, on a working disk, stores 20 more entries, and none of them is lost in a clean
// reboot.
func TestFailedFlush(t *testing.T) {
	roll := func(s *Store) error { return s.roll(nil) }
	entry := func(s *Store) error { return store(s, 9000) }
	term := func(s *Store) error { return s.SetUint64([]byte("term"), 7) }
	for name, tt := range map[string]struct {
		op    string
		write func(*Store) error
	}{
		"entry": {"sync", entry}, "term": {"sync", term}, "segment": {"sync", roll}, "name": {"syncdir", roll},
	} {
		for _, failure := range []syscall.Errno{syscall.EIO, syscall.ENOSPC, syscall.ENXIO} {
			t.Run(fmt.Sprint(name, " ", failure), func(t *testing.T) {
				d := newDisk()
				s, err := openStore(middle, d)
				must(t, err)
				for range 3 {
					must(t, store(s, 100))
				}
				d.Before = func(op, path string) error {
					if op == tt.op {
						return failure
					}
					return nil
				}
				if err := tt.write(s); !errors.Is(err, syscall.EIO) || !errors.Is(err, failure) {
					t.Errorf("the call returns %v", err)
				}
				d.Before = func(op, path string) error {
					if isChange(op) {
						t.Errorf("%s of %s after a flush has failed", op, path)
					}
					return nil
				}
				for _, write := range []func(*Store) error{entry, term, func(s *Store) error { return s.DeleteRange(1, 2) }} {
					if err := write(s); !errors.Is(err, syscall.EIO) || !strings.Contains(err.Error(), "opened again") {
						t.Errorf("a later write returns %v", err)
					}
				}
				checkEntries(t, s, 3)
				must(t, s.Close())

				next := d.Restart()
				s, err = openStore(middle, next)
				must(t, err)
				last, _ := s.LastIndex()
				for range 20 {
					must(t, store(s, 3000))
				}
				must(t, s.Close())
				s, err = openStore(middle, next.Crash(crashtest.Everything))
				must(t, err)
				checkEntries(t, s, last+20)
			})
		}
	}
}

// An earlier version of this library ignored failed fsyncs, so it may have acknowledged entries
// that exist only in the page cache. Open writes those entries to the disk, even if the kernel
// still reports the old fsync error.
func TestCacheAlone(t *testing.T) {
	d := newDisk()
	s, err := openStore(middle, d)
	must(t, err)
	must(t, store(s, 100))
	d.Before = func(op, path string) error {
		if op == "sync" {
			return crashtest.ErrPretend
		}
		return nil
	}
	for range 20 {
		must(t, store(s, 3000))
	}
	d.FailWriteback(syscall.EIO)
	next := d.Restart()
	s, err = openStore(middle, next)
	must(t, err)
	checkEntries(t, s, 21)
	s, err = openStore(middle, next.Crash(crashtest.Nothing))
	must(t, err)
	checkEntries(t, s, 21)
}

// When a single segment has filled the disk, compacting the log frees space again, also after a
// restart. A crash at any moment of the compaction loses nothing.
func TestFullDiskOfOneSegment(t *testing.T) {
	for limit := 0; ; limit++ {
		d := newDisk()
		d.Room = 56 << 10 // less than a segment
		s, err := openStore(middle, d)
		must(t, err)
		must(t, s.SetUint64([]byte("term"), 7))
		for err = nil; err == nil; {
			err = store(s, 1<<10)
		}
		if !errors.Is(err, syscall.ENOSPC) {
			t.Fatal(err)
		}
		if limit%2 == 1 {
			must(t, s.Close())
			s, err = openStore(middle, d)
			must(t, err)
			last, _ := s.LastIndex()
			// Store terms, as elections would, until the reserved space is used up.
			for s.reserve.IsKept() {
				must(t, s.SetUint64([]byte("term"), 7))
			}
			must(t, s.StoreLog(&raft.Log{Index: last + 1, Term: 7, Type: raft.LogNoop}))
		}
		last, _ := s.LastIndex()
		err = s.DeleteRange(1, last-10)
		if limit > 0 {
			d.limit = d.calls + limit
		}
		for n := uint64(1); n <= 15 && err == nil; n++ {
			if err = store(s, 1<<10); err == nil {
				last++
			}
		}
		if limit == 0 && err != nil {
			t.Fatalf("the disk stays full: %v", err)
		}
		after := d.Crash(crashtest.Some(1, uint64(limit)))
		s, openErr := openStore(middle, after)
		must(t, openErr)
		found, _ := s.LastIndex()
		if found != last && (err == nil || found != last+1) {
			t.Errorf("call %d: the log ends with %d, want %d", limit, found, last)
		}
		checkEntries(t, s, found)
		if term, err := s.GetUint64([]byte("term")); term != 7 || err != nil {
			t.Errorf("call %d: term %d, %v", limit, term, err)
		}
		if limit > 0 && err == nil {
			return
		}
	}
}

// When the store copies entries into a new segment, it syncs them before the segment gets its final
// name, so a crash can't tear them. Damage to these entries is therefore reported as corruption,
// even if no record follows them.
func TestDamagedEntriesCarriedOver(t *testing.T) {
	d := newDisk()
	s, err := openStore(small, d)
	must(t, err)
	for range 30 {
		must(t, store(s, 500))
	}
	must(t, s.DeleteRange(1, 28))
	if !s.carryOver() || len(s.segments) != 1 {
		t.Fatalf("%d segments", len(s.segments))
	}
	f, err := d.OpenReadWrite(s.segments[0].Name)
	must(t, err)
	_, err = f.WriteAt([]byte{1}, s.segments[0].End-100)
	must(t, errors.Join(err, f.Close()))
	if _, err := openStore(small, d); !errors.Is(err, ErrCorrupt) {
		t.Errorf("opening: %v", err)
	}
}

// A store whose process is killed and restarted many times accumulates neither files nor open
// descriptors.
func TestManyStarts(t *testing.T) {
	d := newDisk()
	for i := range uint64(100) {
		s, err := openStore(middle, d)
		must(t, err)
		must(t, s.SetUint64([]byte("term"), i))
		must(t, store(s, 10))
		if files, err := d.ReadDir("d"); d.OpenFiles() > 2 || len(files) > 4 || err != nil {
			t.Fatalf("start %d: %d open files, and there are %v", i, d.OpenFiles(), files)
		}
		d = d.restarted()
	}
}

// Reloading a segment makes sure that its cached data is on the disk. Only the first Open of a long
// log reloads all segments. Later calls reload just the last segment, because the older segments
// are known to be durable.
func TestSettledSegmentsAreNotReloaded(t *testing.T) {
	d := newDisk()
	s, err := openStore(small, d)
	must(t, err)
	for range 40 {
		must(t, store(s, 500))
	}
	must(t, s.Close())
	for i, g := range s.segments { // clear the Settled flag, which earlier versions did not write
		f, err := d.OpenReadWrite(g.Name)
		must(t, err)
		b := make([]byte, wal.HeadSize)
		_, err = f.ReadAt(b, wal.HeaderSize)
		must(t, err)
		h, err := wal.ParseHead(b, g.Salt, wal.HeaderSize)
		must(t, err)
		if !h.Settled {
			t.Errorf("segment %d lacks the Settled flag", i)
		}
		h.Settled = false
		h.Put(b, g.Salt, wal.HeaderSize)
		_, err = f.WriteAt(b, wal.HeaderSize)
		must(t, errors.Join(err, f.Sync(), f.Close()))
	}
	for _, all := range []bool{true, false} {
		r := &reloads{FS: d}
		s, err = openStore(small, r)
		must(t, err)
		if want := len(s.segments); all && r.count != want || !all && r.count != 1 {
			t.Errorf("%d files of %d were reloaded", r.count, want)
		}
		must(t, store(s, 500))
		must(t, s.Close())
	}
}

// reloads is a file system that counts the calls of Reload on segment files.
type reloads struct {
	vfs.FS
	count int
}

func (r *reloads) Reload(name string) error {
	if filepath.Ext(name) == wal.Suffix {
		r.count++
	}
	return r.FS.Reload(name)
}

// This version opens the files of every released version without loss, and can append to them. The
// files come from stores whose process was killed. A directory named "V-after-downgrade" was first
// written by this version. The older version V then truncated and continued the log, without
// updating the file that records where the log ends.
func TestReleasedVersions(t *testing.T) {
	versions, err := os.ReadDir("testdata")
	if err != nil || len(versions) == 0 {
		t.Fatalf("%d versions, %v", len(versions), err)
	}
	for _, v := range versions {
		dir := t.TempDir()
		must(t, os.CopyFS(dir, os.DirFS(filepath.Join("testdata", v.Name()))))
		s := open1(t, Options{Dir: dir})
		for range 2 {
			first, _ := s.FirstIndex()
			last, _ := s.LastIndex()
			term, _ := s.GetUint64([]byte("CurrentTerm"))
			if value, _ := s.Get([]byte("k")); first != 21 || last != 40 || term != 7 || string(value) != "v" {
				t.Errorf("%s: a log from %d to %d, term %d, value %q", v.Name(), first, last, term, value)
			}
			for i := first; i <= last; i++ {
				var e raft.Log
				want := bytes.Repeat([]byte{'a' + byte(i/26)}, 300)
				if err := s.GetLog(i, &e); err != nil || e.Term != 2 || !bytes.Equal(e.Data, want) {
					t.Errorf("%s: entry %d of term %d has %q, %v", v.Name(), i, e.Term, e.Data, err)
				}
			}
			must(t, s.StoreLog(&raft.Log{Index: 41, Term: 7}))
			must(t, s.DeleteRange(41, 41))
			must(t, s.Close())
			s = open1(t, Options{Dir: dir})
		}
	}
}
