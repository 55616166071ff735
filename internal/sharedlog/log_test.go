package sharedlog

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/metrics"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/internal/wal"
)

func errOf[T any](_ T, err error) error { return err }

func wantErr(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("error %v, want %v", err, want)
	}
}

func TestGroups(t *testing.T) {
	d := crashtest.NewDisk()
	l := open(t, "d", small(d))
	a, b := storeOf(t, l, "a"), storeOf(t, l, "b")
	storeOf(t, l, "unused")
	must(t, errors.Join(add(a, 10), a.Set([]byte("k"), nil)))
	wantErr(t, errOf(l.Store("a")), ErrInUse)
	wantErr(t, l.Remove("a"), ErrInUse)
	must(t, a.Close())
	again := storeOf(t, l, "a")
	wantErr(t, a.Set([]byte("k"), nil), ErrClosed)
	must(t, a.Close())
	wantErr(t, l.Remove("a"), ErrInUse)
	must(t, errors.Join(again.Close(), l.Remove("a"), l.Remove("a")))
	must(t, add(b, 10))
	must(t, l.Close())
	wantErr(t, add(b, 10), ErrClosed)
	wantErr(t, errOf(l.Store("c")), ErrClosed)
	if n := d.OpenFiles(); n > 0 {
		t.Errorf("%d files are open after Close", n)
	}
	l = open(t, "d", small(d))
	wantErr(t, errOf(storeOf(t, l, "a").Get([]byte("k"))), ErrKeyNotFound)
	if got := l.Groups(); !slices.Equal(got, []string{"b"}) {
		t.Errorf("groups %q", got)
	}
}

// A log that is in use can be opened read-only, and the reader changes nothing.
func TestReadOnly(t *testing.T) {
	need.MovableOpenFiles(t)
	dir := t.TempDir()
	s := storeOf(t, open(t, dir, Options{SegmentSize: minSegmentSize}), "a")
	must(t, errors.Join(add(s, 3000), add(s, 3000)))
	reader := open(t, dir, Options{ReadOnly: true})
	r := storeOf(t, reader, "a")
	for _, err := range []error{add(r, 1), compact(r), r.DeleteRange(2, 2), reader.Remove("b")} {
		wantErr(t, err, vfs.ErrReadOnly)
	}
	must(t, compact(s))
	s.log.waitIdle()
	checkLog(t, r, 2)
	must(t, add(s, 3000)) // this write reuses the file of the first segment
	wantErr(t, r.GetLog(1, new(raft.Log)), wal.ErrChanged)
	must(t, reader.Close())
	checkLog(t, s, 3)
}

// While another Log appends to, truncates and cleans the same directory, a read-only Open either
// succeeds or returns ErrChanged. Open never reports that the last records are missing.
func TestReadOnlyWhileWriting(t *testing.T) {
	need.MovableOpenFiles(t)
	dir := t.TempDir()
	l := open(t, dir, small(&quickFS{FS: wal.OS}))
	must(t, add(storeOf(t, l, "quiet"), 100))
	busy := storeOf(t, l, "busy")
	for round := range 200 {
		var writer sync.WaitGroup
		writer.Go(func() {
			wantErr(t, errors.Join(add(busy, 700), add(busy, 700), add(busy, 700), compact(busy)), nil)
			if last, _ := busy.LastIndex(); round%3 == 0 {
				wantErr(t, busy.DeleteRange(last, last), nil)
			}
		})
		if reader, err := Open(dir, Options{ReadOnly: true, SegmentSize: minSegmentSize}); err == nil {
			wantErr(t, reader.Close(), nil)
		} else {
			wantErr(t, err, wal.ErrChanged)
		}
		writer.Wait()
	}
}

func TestInvalidCallsAreRefused(t *testing.T) {
	dir := t.TempDir()
	l := open(t, dir, Options{})
	s := storeOf(t, l, "a")
	must(t, s.StoreLogs([]*raft.Log{{Index: 5}, {Index: 6}, {Index: 7}}))
	for want, err := range map[string]error{
		"in use":            errOf(Open(dir, Options{})),
		"no directory":      errOf(Open("", Options{})),
		"segment size of 1": errOf(Open(dir, Options{SegmentSize: 1})),
		"not 0":             errOf(l.Store("")),
		"not 256":           l.Remove(strings.Repeat("x", MaxName+1)),
		"does not follow":   s.StoreLog(&raft.Log{Index: 9}),
		"leaves a gap":      s.DeleteRange(6, 6),
		"few small values":  s.Set([]byte("k"), make([]byte, maxShare)),
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want %q", err, want)
		}
	}
}

func TestErrorBeforeEmptyingKeepsTheEntries(t *testing.T) {
	s := storeOf(t, open(t, "d", small(crashtest.NewDisk())), "g")
	must(t, add(s, 10))
	refusal := errors.New("refused")
	s.BeforeEmptying = func(uint64) error { return refusal }
	wantErr(t, s.DeleteRange(1, 1), refusal)
	checkLog(t, s, 1)
}

// start runs call in a goroutine, and returns once the call has finished or is blocked on a flush.
// The returned function reports whether the call has finished.
func start(t *testing.T, call func() error) (isDone func() bool) {
	done := make(chan struct{}, 1)
	go func() {
		wantErr(t, call(), nil)
		done <- struct{}{}
	}()
	synctest.Wait()
	return func() bool {
		synctest.Wait()
		return len(done) > 0
	}
}

// Writes that arrive during a flush share the next one. Reads and Stats do not wait for the flush,
// but Close does.
func TestSharedFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fsys := &quickFS{FS: wal.OS}
		l := open(t, t.TempDir(), Options{FS: fsys})
		a := storeOf(t, l, "a")
		must(t, add(a, 10))
		gate := fsys.hold()
		first := start(t, func() error { return add(a, 10) })
		for i := range 100 {
			s := storeOf(t, l, fmt.Sprint(i))
			start(t, func() error { return add(s, 10) })
		}
		time.Sleep(time.Second)
		checkLog(t, a, 1)
		if age := l.Stats().FlushAge; age != time.Second {
			t.Errorf("the flush is %v old", age)
		}
		closed := start(t, l.Close)
		if gate <- struct{}{}; !first() || closed() {
			t.Errorf("after one flush its caller is done: %t, Close: %t", first(), closed())
		}
		close(gate)
		if !closed() || l.Stats().Flushes != 3 || l.Stats().FlushAge != 0 || l.Stats().UsualFlush == 0 {
			t.Errorf("%+v", l.Stats())
		}
	})
}

// A large write does not hold up the writes of other groups, and a vote overtakes queued entries.
func TestFairness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fsys := &quickFS{FS: wal.OS}
		l := open(t, t.TempDir(), Options{FS: fsys})
		large, modest, voter := storeOf(t, l, "large"), storeOf(t, l, "modest"), storeOf(t, l, "voter")
		must(t, add(modest, 10))
		gate := fsys.hold()
		largeDone := start(t, func() error {
			return large.StoreLogs([]*raft.Log{entry(large, 1, maxShare), entry(large, 2, maxShare)})
		})
		modestDone := start(t, func() error { return add(modest, 10) })
		for i := range maxFlush / maxShare {
			s := storeOf(t, l, fmt.Sprint(i))
			start(t, func() error { return add(s, maxShare) })
		}
		voted := start(t, func() error { return voter.SetUint64([]byte("term"), 1) })
		gate <- struct{}{}
		gate <- struct{}{}
		if largeDone() || !modestDone() || !voted() {
			t.Errorf("done after two flushes: large %t, modest %t, vote %t", largeDone(), modestDone(), voted())
		}
		close(gate)
		synctest.Wait()
		checkLog(t, large, 2)
	})
}

// If a group deletes a prefix of its log while an earlier record is being flushed, that record does
// not bring the prefix back.
func TestDeletionDuringFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fsys := &quickFS{FS: crashtest.NewDisk()}
		l := open(t, "d", small(fsys))
		s := storeOf(t, l, "a")
		must(t, errors.Join(add(s, 1), add(s, 1), add(s, 1)))
		gate := fsys.hold()
		start(t, func() error { return s.DeleteRange(1, 1) })
		must(t, s.DeleteRange(2, 2))
		closed := start(t, l.Close)
		close(gate)
		closed()
		if first, _ := storeOf(t, open(t, "d", small(fsys)), "a").FirstIndex(); first != 3 {
			t.Errorf("the log begins with %d", first)
		}
	})
}

func TestTenThousandGroups(t *testing.T) {
	need.Slow(t)
	const groups, writers = 10_000, 50
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // the second collection empties every sync.Pool
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	dir, options := t.TempDir(), Options{FS: &quickFS{FS: wal.OS}, SegmentSize: 1 << 20}
	before, l := heap(), open(t, dir, options)
	stores := make([]*Store, groups)
	for i := range stores {
		stores[i] = storeOf(t, l, fmt.Sprint("group-", i))
	}
	var wg sync.WaitGroup
	for some := range slices.Chunk(stores, groups/writers) {
		wg.Go(func() {
			for _, s := range some {
				wantErr(t, errors.Join(s.Set([]byte("vote"), make([]byte, 200)), add(s, 20), add(s, 20)), nil)
			}
		})
	}
	wg.Wait()
	churn(t, storeOf(t, l, "busy"), 10)
	each := (heap() - before) / groups
	if t.Logf("%d bytes for each group; %+v", each, l.Stats()); each > 1<<10 || l.segments[0].Number == 1 {
		t.Error("want at most 1 KiB, and the first segment emptied")
	}
	must(t, l.Close())
	l = open(t, dir, options)
	for _, s := range stores {
		checkLog(t, storeOf(t, l, s.group.name), 2)
	}
}

// BeginStoreLogs reports the result of a write only once the write is durable. It accepts a write
// only if the write is small, the entries leave no gap in the log, and no other write is in
// progress. All other writes must use StoreLogs.
func TestBeginStoreLogs(t *testing.T) {
	disk := &quickFS{FS: crashtest.NewDisk()}
	s := storeOf(t, open(t, "/log", Options{FS: disk}), "g")
	done := make(chan error, 1)
	begin := func(index uint64, size int) bool {
		return s.BeginStoreLogs([]*raft.Log{entry(s, index, size)}, 1, func(err error) { done <- err })
	}
	must(t, add(s, 10))
	if begin(3, 10) || begin(2, maxBegun+1) {
		t.Fatal("BeginStoreLogs accepted a write that is large or leaves a gap in the log")
	}
	gate := disk.hold()
	if !begin(2, 10) || begin(2, 10) {
		t.Fatal("the store must begin the first of two writes, and not the second")
	}
	if last, _ := s.LastIndex(); last != 1 || len(done) > 0 {
		t.Errorf("before the fsync the last index is %d, and %d results are reported", last, len(done))
	}
	close(gate)
	must(t, <-done)
	if commit, _ := s.GetCommitIndex(); commit != 1 {
		t.Errorf("the commit index is %d, want 1", commit)
	}
	must(t, add(s, 10))
	checkLog(t, s, 3)
}

// A reader that stops early has caused little reading in vain, and one that goes on gets large
// pieces.
func TestPiecesGrow(t *testing.T) {
	s := storeOf(t, open(t, t.TempDir(), Options{}), "g")
	var entries []*raft.Log
	for index := range uint64(200) {
		entries = append(entries, entry(s, index+1, 4<<10))
	}
	must(t, s.StoreLogs(entries))
	var p piece
	for index, limit := uint64(1), firstPieceSize; limit <= pieceSize; index, limit = index+uint64(len(p.frames)), 2*limit {
		must(t, s.readPiece(index, 200, &p))
		if len(p.buf) > limit || len(p.buf) <= limit/2 {
			t.Errorf("the piece from entry %d has %d bytes, want nearly %d", index, len(p.buf), limit)
		}
	}
}

// A write that begins a segment waits for the new file and for the fsync of the directory.
func TestFlushTimesIncludeANewSegment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, times := crashtest.NewDisk(), &metrics.NewTotals(time.Now(), nil).DiskWrites
		options := small(d)
		options.FlushTimes = times
		s := storeOf(t, open(t, "log", options), "a")
		d.SetBefore(func(op, _ string) error {
			if op == "rename" {
				time.Sleep(time.Second)
			}
			return nil
		})
		began := time.Now()
		for range 3 {
			must(t, add(s, minSegmentSize/2))
		}
		if waited := time.Since(began).Seconds(); waited == 0 || times.Seconds() != waited {
			t.Errorf("the writes have taken %v s, and the histogram has %v s", waited, times.Seconds())
		}
	})
}
