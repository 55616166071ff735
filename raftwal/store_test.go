package raftwal

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/internal/wal"
)

func open1(t testing.TB, o Options) *Store {
	t.Helper()
	s, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// GetLog returns every field of a stored entry, also after the store is reopened.
func TestEntries(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "log")
	zone := time.FixedZone("", 3600)
	entries := []*raft.Log{
		{Index: 7, Term: 1},
		{Index: 8, Term: math.MaxUint64, Type: raft.LogConfiguration, Data: []byte("data"), Extensions: []byte("ext"), AppendedAt: time.Unix(1, 2).UTC()},
		{Index: 9, Term: 3, Type: raft.LogNoop, Extensions: []byte("e"), AppendedAt: time.Unix(1<<33, 999_999_999).In(zone)},
		{Index: 10, Term: 3, Data: bytes.Repeat([]byte{1, 2, 3}, 1<<20)},
	}
	s := open1(t, Options{Dir: dir})
	must(t, s.StoreLogs(entries[:3]))
	must(t, s.StoreLog(entries[3]))
	for range 2 {
		for _, want := range entries {
			got := raft.Log{Data: []byte("old"), Extensions: []byte("old")}
			must(t, s.GetLog(want.Index, &got))
			if !got.AppendedAt.Equal(want.AppendedAt) {
				t.Errorf("entry %d is of %v, want %v", want.Index, got.AppendedAt, want.AppendedAt)
			}
			got.AppendedAt = want.AppendedAt
			if !reflect.DeepEqual(got, *want) {
				t.Errorf("entry %+v, want %+v", got, *want)
			}
		}
		must(t, s.Close())
		s = open1(t, Options{Dir: dir})
	}
}

// The store refuses entries that do not follow the last one, and deletions that would leave a gap.
func TestInvalidCallsAreRefused(t *testing.T) {
	s := open1(t, Options{Dir: t.TempDir()})
	must(t, s.StoreLogs([]*raft.Log{{Index: 5, Term: 1}, {Index: 6, Term: 1}, {Index: 7, Term: 1}}))
	for _, logs := range [][]*raft.Log{{{Index: 9}}, {{Index: 7}}, {{Index: 8}, {Index: 10}}, {{Index: 0}}} {
		if err := s.StoreLogs(logs); err == nil || !strings.HasPrefix(err.Error(), "raftwal: entry") {
			t.Errorf("storing %d: %v", logs[0].Index, err)
		}
	}
	if err := s.DeleteRange(6, 6); err == nil || !strings.Contains(err.Error(), "gap") {
		t.Errorf("deleting from the middle: %v", err)
	}
	if err := s.GetLog(4, new(raft.Log)); err != raft.ErrLogNotFound {
		t.Errorf("reading below the log: %v", err)
	}
	must(t, s.Close())
	if err := s.StoreLog(&raft.Log{Index: 8}); !errors.Is(err, ErrClosed) {
		t.Errorf("storing after Close: %v", err)
	}
}

func TestDirectoryIsLockedUntilClose(t *testing.T) {
	dir := t.TempDir()
	s := open1(t, Options{Dir: dir})
	if _, err := New(Options{Dir: dir}); !errors.Is(err, ErrLocked) {
		t.Errorf("opened twice: %v", err)
	}
	must(t, s.Close())
	must(t, open1(t, Options{Dir: dir}).Close())
}

func TestCloseUnlocksBesideAChildProcess(t *testing.T) {
	dir := t.TempDir()
	s := open1(t, Options{Dir: dir})
	child.Inherit(t)
	must(t, s.Close())
	must(t, open1(t, Options{Dir: dir}).Close())
}

// Segment files are created as the log grows, and removed or reused as it is compacted.
func TestSegments(t *testing.T) {
	dir := t.TempDir()
	s := open1(t, Options{Dir: dir, SegmentSize: 64 << 10})
	data := make([]byte, 1000)
	for i := range uint64(1000) {
		must(t, s.StoreLog(&raft.Log{Index: i + 1, Term: 1, Data: data}))
		if i > 200 {
			must(t, s.DeleteRange(1, i-200))
		}
	}
	s.dir.AwaitRemovals()
	files, err := filepath.Glob(filepath.Join(dir, "*"+wal.Suffix))
	must(t, err)
	if len(files) < 4 || len(files) > 6 {
		t.Errorf("%d files for 200 entries of 1000 bytes", len(files))
	}
	must(t, s.Close())
	s = open1(t, Options{Dir: dir, SegmentSize: 64 << 10})
	first, _ := s.FirstIndex()
	last, _ := s.LastIndex()
	if first != 800 || last != 1000 {
		t.Errorf("the log is %d to %d", first, last)
	}
}

// written creates a store with a few records, and returns its directory and the offset at which
// each record ends.
func written(t testing.TB) (dir string, ends []int64) {
	dir = t.TempDir()
	s := open1(t, Options{Dir: dir, SegmentSize: 8 << 10, NoSync: true})
	must(t, s.SetAll([]raft.StableValue{{Key: []byte("k"), Bytes: []byte("v")}}))
	for i := range uint64(5) {
		must(t, s.StoreLogs([]*raft.Log{{Index: 2*i + 1, Term: 1, Data: []byte("x")}, {Index: 2*i + 2, Term: 1, Data: make([]byte, 100)}}))
		ends = append(ends, s.segments[0].End)
	}
	must(t, s.Close())
	return dir, ends
}

// Open detects a damaged byte in any acknowledged record. If the file that records where the log
// ends (the mark) is lost too, a damaged last record looks like a torn write and is dropped.
func TestDamage(t *testing.T) {
	dir, ends := written(t)
	name, mark := wal.SegmentName(dir, 1), filepath.Join(dir, wal.MarkName)
	good, err := os.ReadFile(name)
	must(t, err)
	opened := func(at int64) (last uint64, err error) {
		bad := bytes.Clone(good)
		bad[at] ^= 0x10
		must(t, os.WriteFile(name, bad, 0o600))
		s, err := New(Options{Dir: dir, NoSync: true})
		if err != nil {
			return 0, err
		}
		last, _ = s.LastIndex()
		return last, s.Close()
	}
	before, end := ends[len(ends)-2], ends[len(ends)-1]
	step := need.Size[int64](5, 1)
	for at := int64(0); at < end; at += step {
		last, err := opened(at)
		if err == nil && last != 10 || err != nil && (!errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), remedy)) {
			t.Errorf("byte %d is damaged, and the log ends with %d, %v", at, last, err)
		}
	}
	for at := int64(0); at < end; at += step {
		if at < before && at%7 > 0 {
			continue // a sample of the offsets is enough
		}
		must(t, os.RemoveAll(mark))
		last, err := opened(at)
		ok := err == nil && last == 10 || errors.Is(err, ErrCorrupt)
		if at >= before { // without the mark, nothing shows that the last record was acknowledged
			ok = err == nil && (last == 8 || last == 10)
		}
		if !ok {
			t.Errorf("byte %d is damaged and the mark is lost, and the log ends with %d, %v", at, last, err)
		}
	}
}

// If the last segment is cut off in the middle of a record, Open normally drops that record. But
// the file that records where the log ends may show that the record was durable. In that case Open
// reports corruption, as it does for a missing segment.
func TestCut(t *testing.T) {
	dir, ends := written(t)
	name := wal.SegmentName(dir, 1)
	good, err := os.ReadFile(name)
	must(t, err)
	for _, at := range ends {
		must(t, os.WriteFile(name, good[:at-1], 0o600))
		if _, err := New(Options{Dir: dir}); !errors.Is(err, ErrCorrupt) {
			t.Errorf("cut at %d after it was closed: %v", at-1, err)
		}
	}
	mark := filepath.Join(dir, wal.MarkName)
	must(t, os.Remove(mark))
	for at := ends[0]; at <= ends[4]; at += need.Size[int64](7, 1) {
		must(t, os.WriteFile(name, good[:at], 0o600))
		s, err := New(Options{Dir: dir, NoSync: true})
		must(t, err)
		want := uint64(0)
		for i, end := range ends {
			if at >= end {
				want = 2 * uint64(i+1)
			}
		}
		if index, _ := s.LastIndex(); index != want {
			t.Errorf("cut at %d: the log ends with %d, want %d", at, index, want)
		}
		must(t, s.Close())
		must(t, os.Remove(mark))
	}
	must(t, os.WriteFile(name, good, 0o600))
	s := open1(t, Options{Dir: dir})
	must(t, s.StoreLog(&raft.Log{Index: 11}))
	must(t, s.Close())
	must(t, os.WriteFile(name, good[:ends[3]], 0o600))
	if _, err := New(Options{Dir: dir}); !errors.Is(err, ErrCorrupt) {
		t.Errorf("opening a truncated segment returned %v, want ErrCorrupt", err)
	}
	must(t, os.Remove(name))
	if _, err := New(Options{Dir: dir}); !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), "missing") {
		t.Errorf("a file is missing: %v", err)
	}
}

// A call that fails on a full disk changes nothing, and the store works again once there is space.
// ENOSPC from an fsync counts as a broken disk instead, because the device has lost data that it
// had accepted.
func TestFullDisk(t *testing.T) {
	for seed := range uint64(60) {
		choices := rand.New(rand.NewPCG(seed, 2))
		d := newDisk()
		d.fail, d.err = 1+choices.IntN(80), syscall.ENOSPC
		s, err := openStore(small, d)
		must(t, err)
		m := model{values: map[string]string{}}
		for range 40 {
			after, err := act(s, m, choices)
			switch {
			case err == nil:
				m = after
			case !errors.Is(err, syscall.ENOSPC):
				t.Fatalf("seed %d: %v", seed, err)
			case vfs.IsBroken(err):
				must(t, s.Close())
				s, err = openStore(small, d)
				must(t, err)
				m, err = found(s, []model{m, after})
				must(t, err)
			}
			if err := m.matches(s); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
		}
		must(t, s.Close())
		m.back = nil
		s, err = openStore(small, d)
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		if err := m.matches(s); err != nil {
			t.Fatalf("seed %d: reopened: %v", seed, err)
		}
	}
}

func TestStable(t *testing.T) {
	dir := t.TempDir()
	s := open1(t, Options{Dir: dir})
	if _, err := s.Get([]byte("k")); err != ErrKeyNotFound {
		t.Errorf("a missing key: %v", err)
	}
	must(t, s.Set([]byte("empty"), nil))
	must(t, s.SetUint64([]byte("n"), math.MaxUint64))
	must(t, s.Set([]byte{0}, []byte("v")))
	for range 2 {
		if v, err := s.Get([]byte("empty")); err != nil || len(v) > 0 {
			t.Errorf("the empty value is %q, %v", v, err)
		}
		if n, err := s.GetUint64([]byte("n")); err != nil || n != math.MaxUint64 {
			t.Errorf("the number is %d, %v", n, err)
		}
		if _, err := s.GetUint64([]byte{0}); err == nil || err == ErrKeyNotFound {
			t.Errorf("a value that is no number: %v", err)
		}
		must(t, s.Close())
		s = open1(t, Options{Dir: dir})
	}
}

// A reader gets intact entries while another goroutine appends to the log and compacts it.
func TestConcurrency(t *testing.T) {
	s := open1(t, Options{Dir: t.TempDir(), SegmentSize: 8 << 10, NoSync: true})
	done := make(chan error)
	go func() {
		for i := uint64(1); i <= 2000; i++ {
			if err := s.StoreLog(&raft.Log{Index: i, Term: i, Data: fmt.Appendf(nil, "%d", i)}); err != nil {
				done <- err
				return
			}
			if i%10 == 0 {
				if err := s.DeleteRange(1, i-min(i, 50)); err != nil {
					done <- err
					return
				}
			}
		}
		done <- nil
	}()
	for {
		select {
		case err := <-done:
			must(t, err)
			return
		default:
		}
		last, err := s.LastIndex()
		must(t, err)
		var e raft.Log
		switch err := s.GetLog(last, &e); {
		case last == 0 || err == raft.ErrLogNotFound: // the entry may have been deleted meanwhile
		case err != nil || string(e.Data) != fmt.Sprint(last):
			t.Fatalf("entry %d: %q, %v", last, e.Data, err)
		}
	}
}

// New refuses invalid options with an error that gives the reason, and creates no directory.
func TestOptions(t *testing.T) {
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "file"), nil, 0o600))
	for want, o := range map[string]Options{
		"no directory is given":       {},
		filepath.Join(dir, "file"):    {Dir: filepath.Join(dir, "file")},
		filepath.Join(dir, "missing"): {Dir: filepath.Join(dir, "missing", "log")},
		"a segment size of -1":        {Dir: filepath.Join(dir, "log"), SegmentSize: -1},
		"is not between 0 and":        {Dir: filepath.Join(dir, "log"), SegmentSize: wal.MaxSegmentSize + 1},
	} {
		if s, err := New(o); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, %v, want %q", o, s, err, want)
		}
	}
	if _, err := os.Stat(filepath.Join(dir, "log")); err == nil {
		t.Error("New created the directory although it refused the options")
	}
}

// The store handles extreme indexes and sizes: it either stores them like any others or returns an
// error.
func TestBounds(t *testing.T) {
	d := newDisk()
	s, err := openStore(small, d)
	must(t, err)
	if err := s.StoreLog(&raft.Log{Index: math.MaxUint64}); err == nil {
		t.Error("an entry with the maximum index was stored, although no entry could follow it")
	}
	must(t, s.StageCommitIndex(9))
	must(t, s.StoreLogs([]*raft.Log{{Index: 5}, {Index: 6}}))
	must(t, s.StoreLogs([]*raft.Log{{Index: 7}, {Index: 8}, {Index: 9}}))
	if commit, _ := s.GetCommitIndex(); commit != 6 {
		t.Errorf("the commit index is %d, of a call that ended with 6", commit)
	}
	must(t, s.DeleteRange(0, math.MaxUint64))
	must(t, s.StoreLog(&raft.Log{Index: math.MaxUint64 - 1}))
	large := make([]byte, maxRecord/2)
	must(t, s.Set([]byte("k"), large))
	if err := s.Set([]byte("l"), large); err == nil {
		t.Error("stable values have no bound")
	}
	s, err = openStore(small, d)
	must(t, err)
	if last, _ := s.LastIndex(); last != math.MaxUint64-1 {
		t.Errorf("the log ends with %d", last)
	}
}

// Damage to the first record of a segment is reported as corruption. That record cannot be torn,
// because it was durable before the file got its name.
func TestDamagedState(t *testing.T) {
	d := newDisk()
	s, err := openStore(small, d)
	must(t, err)
	must(t, s.roll(nil))
	f, err := d.OpenReadWrite(wal.SegmentName("d", 1))
	must(t, err)
	b := make([]byte, 1)
	_, err = f.ReadAt(b, wal.HeaderSize+20)
	must(t, err)
	b[0] ^= 1
	_, err = f.WriteAt(b, wal.HeaderSize+20)
	must(t, errors.Join(err, f.Close()))
	if _, err := openStore(small, d); !errors.Is(err, ErrCorrupt) {
		t.Errorf("opening: %v", err)
	}
}

// A record of an unknown kind, which a later version may write, makes Open fail instead of being
// dropped as a torn write.
func TestUnknownKind(t *testing.T) {
	d := newDisk()
	s, err := openStore(small, d)
	must(t, err)
	must(t, s.write(wal.Head{Kind: wal.KindTruncate + 1}, true, 0, nil, nil))
	if _, err := openStore(small, d); !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), "kind 5") {
		t.Errorf("opening: %v", err)
	}
}

// GetLog reads only the bytes of its entry, not the data that follows it in the file.
func TestReadsNoMore(t *testing.T) {
	d := newDisk()
	s, err := openStore(Options{Dir: "d"}, d)
	must(t, err)
	must(t, s.StoreLogs([]*raft.Log{{Index: 1}, {Index: 2, Data: make([]byte, 1<<20)}}))
	must(t, s.DeleteRange(2, 2))
	must(t, s.Set([]byte("k"), make([]byte, 1<<20)))
	if n := testing.AllocsPerRun(10, func() { must(t, s.GetLog(1, new(raft.Log))) }); n > 10 {
		t.Errorf("%v allocations", n)
	}
	if size := s.segments[0].frames[0].Size; size > 100 {
		t.Errorf("%d bytes are read for an entry without data", size)
	}
}

// On a full disk, the store accepts entries again after a prefix of the log is deleted.
func TestFullDiskEmptied(t *testing.T) {
	d := newDisk()
	s, err := openStore(small, d)
	must(t, err)
	for i := range uint64(40) {
		must(t, s.StoreLog(&raft.Log{Index: i + 1, Data: make([]byte, 500)}))
	}
	d.Room = 1
	for err = nil; err == nil; {
		last, _ := s.LastIndex()
		err = s.StoreLog(&raft.Log{Index: last + 1, Data: make([]byte, 500)})
	}
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatal(err)
	}
	d.Room = 3 << 10 // too little to preallocate space in a segment
	last, _ := s.LastIndex()
	must(t, s.DeleteRange(1, last-1))
	for i := range uint64(20) {
		if err := s.StoreLog(&raft.Log{Index: last + 1 + i, Data: make([]byte, 500)}); err != nil {
			t.Fatalf("the disk stays full: %v", err)
		}
	}
}

// Compaction frees space on a full disk, even if a vote has used the last free bytes.
func TestFullDiskCompacted(t *testing.T) {
	for _, voted := range []bool{false, true} {
		d := newDisk()
		s, err := openStore(small, d)
		must(t, err)
		store := func() error {
			last, _ := s.LastIndex()
			return s.StoreLog(&raft.Log{Index: last + 1, Data: make([]byte, 500)})
		}
		for range 40 {
			must(t, store())
		}
		d.Room = 1
		for err == nil {
			err = store()
		}
		if voted {
			must(t, s.SetUint64([]byte("term"), 2))
		}
		must(t, s.DeleteRange(1, s.segments[0].next()-1))
		_ = store() // the first attempt may still fail; a node would retry
		if err := store(); err != nil {
			t.Errorf("after a vote %t: the disk stays full: %v", voted, err)
		}
	}
}

// When all entries are deleted and the log restarts at a lower index, the old commit index is
// discarded.
func TestCommitIndexOfNewLog(t *testing.T) {
	s := open1(t, Options{Dir: t.TempDir()})
	store := func(first, last, commit uint64) {
		t.Helper()
		must(t, s.StageCommitIndex(commit))
		for i := first; i <= last; i++ {
			must(t, s.StoreLog(&raft.Log{Index: i}))
		}
	}
	store(5, 9, 5)
	must(t, s.DeleteRange(5, 9))
	store(1, 6, 1)
	if got, err := s.GetCommitIndex(); got != 1 || err != nil {
		t.Errorf("the commit index is %d, error %v", got, err)
	}
}

// On a full disk the store refuses entries but still stores many terms and votes, also after a
// restart.
func TestRoomForVotes(t *testing.T) {
	d := newDisk()
	d.Room = 20 << 10
	s, err := openStore(small, d)
	must(t, err)
	store := func() error {
		last, _ := s.LastIndex()
		return s.StoreLog(&raft.Log{Index: last + 1, Data: make([]byte, 100)})
	}
	for err == nil {
		err = store()
	}
	for term := range uint64(9) {
		if err := s.SetUint64([]byte("term"), term); err != nil {
			t.Fatalf("term %d on a full disk: %v", term, err)
		}
		if err := store(); !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("an entry on a full disk: %v", err)
		}
		if term%3 == 2 {
			must(t, s.Close())
			s, err = openStore(small, d)
			must(t, err)
		}
	}
	d.Room = 10 << 10
	must(t, store())
}

// Open reports corruption if a segment file is missing, or if the mark, the file that records where
// the log ends, belongs to another store. A missing or damaged mark is not an error.
func TestMissingFiles(t *testing.T) {
	other, _ := written(t)
	for what, want := range map[string]bool{"last": false, "all": false, "swapped": false, "mark": true, "damaged mark": true} {
		dir, _ := written(t)
		s := open1(t, Options{Dir: dir, NoSync: true})
		must(t, s.roll(nil))
		must(t, s.StoreLog(&raft.Log{Index: 11}))
		must(t, s.Close())
		mark := filepath.Join(dir, wal.MarkName)
		switch what {
		case "all":
			must(t, os.Remove(wal.SegmentName(dir, 1)))
			must(t, os.Remove(wal.SegmentName(dir, 2)))
		case "last":
			must(t, os.Remove(wal.SegmentName(dir, 2)))
		case "swapped":
			must(t, os.Remove(wal.SegmentName(dir, 2)))
			must(t, os.Rename(filepath.Join(other, wal.MarkName), mark))
		case "mark":
			must(t, os.Remove(mark))
		case "damaged mark":
			must(t, os.Truncate(mark, 30))
		}
		s, err := New(Options{Dir: dir, NoSync: true})
		if (err == nil) != want || err != nil && !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: %v", what, err)
		}
		if err == nil {
			must(t, s.Close())
		}
	}
}

// If creating a segment fails at any step, no temporary file is left to take up disk space.
func TestFailedRoll(t *testing.T) {
	for call := 1; ; call++ {
		d := newDisk()
		s, err := openStore(small, d)
		must(t, err)
		d.fail, d.err = call, syscall.ENOSPC
		if err := s.StoreLog(&raft.Log{Index: 1}); err == nil || len(s.segments) > 0 {
			return // the new segment was created, so every step has been tried
		}
		files, err := d.ReadDir("d")
		must(t, err)
		for _, f := range files {
			if filepath.Ext(f.Name()) == wal.TmpSuffix && f.Name() != reserveName {
				t.Errorf("call %d fails, and %s is left", call, f.Name())
			}
		}
		must(t, s.StoreLog(&raft.Log{Index: 1}))
	}
}

// After a failed write, the store writes the next record at the same offset. A crash must never
// leave a mixture of the two records. Checksums would not reveal such a mixture, because they cover
// single entries, and each entry would be intact.
func TestNoMixture(t *testing.T) {
	write := func(s *Store, term uint64) error {
		at := s.segments[0].End + wal.HeadSize
		// pad returns data of the length that makes the first entry end at the given offset.
		pad := func(to int64) []byte {
			empty, err := wal.AppendFrame(nil, &raft.Log{}, 0)
			must(t, err)
			return bytes.Repeat([]byte{byte(term)}, int(to-at)-len(empty))
		}
		return s.StoreLogs([]*raft.Log{{Index: 1, Term: term, Data: pad(crashtest.Sector)}, {Index: 2, Term: term, Data: pad(crashtest.Sector)}})
	}
	for calls := range 16 {
		d := newDisk()
		s, err := openStore(small, d)
		must(t, err)
		must(t, s.Set([]byte("k"), nil))
		// Reserve space now, so that the next disk call is the record's write.
		must(t, s.keepReserve())
		d.fail, d.err = d.calls+2, errDisk // fail the fsync, after the whole record is written
		if err := write(s, 1); !errors.Is(err, errDisk) {
			t.Fatal(err)
		}
		d.limit = d.calls + 1 + calls
		_ = write(s, 2)
		for _, crashed := range d.Crashes(100, 1) {
			s, err = openStore(small, newDiskOf(crashed))
			must(t, err)
			var a, b raft.Log
			if s.GetLog(1, &a) == nil && s.GetLog(2, &b) == nil && a.Term != b.Term {
				t.Fatalf("a crash after %d calls: terms %d and %d are of two records", calls, a.Term, b.Term)
			}
		}
	}
}

// The store closes its files before it renames or removes them, as Windows requires.
func TestClosedFiles(t *testing.T) {
	d := newDisk()
	s, err := openStore(small, d)
	must(t, err)
	for i := range uint64(200) {
		must(t, s.StoreLog(&raft.Log{Index: i + 1, Data: make([]byte, 100)}))
		if i > 50 {
			must(t, s.DeleteRange(1, i-50))
		}
	}
	must(t, s.Close())
	if n := d.OpenFiles(); n != 0 {
		t.Errorf("%d files are open after Close", n)
	}
}

// syncedDirs is a file system that records which directories are synced.
type syncedDirs struct {
	vfs.FS
	names []string
}

func (s *syncedDirs) SyncDir(dir string) error {
	s.names = append(s.names, dir)
	return s.FS.SyncDir(dir)
}

// MakeDir makes the store's directory durable, even if the directory exists: the process that
// created it may have crashed before syncing it.
func TestDirectoryIsDurable(t *testing.T) {
	parent := t.TempDir()
	for _, found := range []bool{false, true} {
		disk := &syncedDirs{FS: wal.OS}
		must(t, wal.MakeDir(disk, filepath.Join(parent, "wal"), true))
		if !slices.Contains(disk.names, parent) {
			t.Errorf("found %t: the name of the directory is not durable: only %q were synced", found, disk.names)
		}
	}
}

// The store does not keep the buffer of an unusually large batch.
func TestLargeBufferIsNotKept(t *testing.T) {
	s := open1(t, Options{Dir: t.TempDir()})
	must(t, s.StoreLog(&raft.Log{Index: 1, Term: 1, Data: make([]byte, 2*maxKept)}))
	if cap(s.buf) > maxKept {
		t.Errorf("%d MiB are kept", cap(s.buf)>>20)
	}
}

// After a restart the store appends to its last segment instead of creating a new one, so a service
// that restarts many times does not fill its disk with files.
func TestStartsTakeLittleRoom(t *testing.T) {
	dir := t.TempDir()
	for i := range uint64(20) {
		s := open1(t, Options{Dir: dir, NoSync: true})
		must(t, s.StoreLog(&raft.Log{Index: i + 1, Term: 1}))
		must(t, s.Close())
	}
	files, _ := filepath.Glob(filepath.Join(dir, "*"+wal.Suffix))
	var size int64
	for _, f := range files {
		info, err := os.Stat(f)
		must(t, err)
		size += info.Size()
	}
	if len(files) > 1 || size > 2*wal.GrowStep {
		t.Errorf("%d files have %d bytes", len(files), size)
	}
}

// The last record of an older segment was acknowledged, so damage to it is never taken for a torn
// write.
func TestOlderSegmentIsNeverTorn(t *testing.T) {
	dir := t.TempDir()
	s := open1(t, Options{Dir: dir, SegmentSize: 4 << 10, NoSync: true})
	must(t, s.StoreLog(&raft.Log{Index: 1}))
	for len(s.segments) < 2 {
		must(t, s.Set([]byte("k"), make([]byte, 500)))
	}
	name, end := s.segments[0].Name, s.segments[0].End
	must(t, s.Close())
	must(t, os.Truncate(name, end-100))
	if _, err := New(Options{Dir: dir}); !errors.Is(err, ErrCorrupt) {
		t.Errorf("an older segment has lost its end: %v", err)
	}
}

func TestRelativeDirOutlastsAChangeOfTheWorkingDirectory(t *testing.T) {
	home := t.TempDir()
	t.Chdir(home)
	s, err := New(Options{Dir: "log", SegmentSize: 4 << 10, NoSync: true})
	must(t, err)
	t.Chdir(t.TempDir())
	for i := range uint64(8) {
		must(t, s.StoreLog(&raft.Log{Index: i + 1, Data: make([]byte, 4<<10)}))
	}
	must(t, s.Close())
	s, err = Open(filepath.Join(home, "log"))
	must(t, err)
	defer s.Close()
	must(t, s.GetLog(8, new(raft.Log)))
}
