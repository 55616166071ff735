package raft

import (
	"cmp"
	"io/fs"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/testkit/race"
)

// treeStore counts the calls that are expensive in an LSM tree. Its DeleteRange must begin with the
// first entry, and ends where upTo says.
type treeStore struct {
	LogStore
	t              *testing.T
	upTo           func(hi uint64) uint64
	read           time.Duration // of each GetLog
	staysReadable  bool          // GetLog finds deleted entries, as through a cache
	failsIn        int           // the GetLog with this number fails, counted from now
	absent         error         // if not nil, GetLog returns this for a missing entry
	asked, deletes int
}

func (s *treeStore) FirstIndex() (uint64, error) {
	s.asked++
	return s.LogStore.FirstIndex()
}

func (s *treeStore) GetLog(index uint64, e *Log) error {
	if time.Sleep(s.read); s.staysReadable {
		return nil
	}
	if s.failsIn--; s.failsIn == 0 {
		return syscall.EMFILE
	}
	if err := s.LogStore.GetLog(index, e); err != nil {
		return cmp.Or(s.absent, err)
	}
	return nil
}

func hasEntry(logs LogStore, index uint64) bool { return logs.GetLog(index, new(Log)) == nil }

func (s *treeStore) DeleteRange(lo, hi uint64) error {
	first, _ := s.LogStore.FirstIndex()
	if last, _ := s.LastIndex(); lo != first && hi != last {
		s.t.Errorf("entries %d to %d are deleted from a log that begins at %d", lo, hi, first)
	}
	s.deletes++
	if s.upTo != nil {
		hi = s.upTo(hi)
	}
	if hi < lo {
		return nil
	}
	return s.LogStore.DeleteRange(lo, hi)
}

func newTreeStore(t *testing.T, entries int) *treeStore {
	s := &treeStore{LogStore: NewInmemStore(), t: t}
	must(t, s.StoreLogs(entriesOf(slices.Repeat([]uint64{1}, entries))))
	return s
}

// compact returns the store's first index after a compaction.
func (s *treeStore) compact(d *deleter, target uint64) uint64 {
	for more := true; more; {
		var err *StoreError
		if more, err = d.deleteChunk(target); err != nil {
			s.t.Fatal(err)
		}
	}
	first, _ := s.LogStore.FirstIndex()
	return first
}

// hashicorp/raft calls FirstIndex once for each compaction.
func TestCompactionRarelyAsksForTheFirstIndex(t *testing.T) {
	for _, tt := range []struct {
		name  string
		upTo  func(hi uint64) uint64
		first uint64 // after a compaction up to 7500
		asks  int    // in three compactions, at most
	}{
		{"an exact store", nil, 7501, 0},
		{"a store that keeps the last entry of a range", func(hi uint64) uint64 { return hi - 1 }, 7500, 0},
		{"a store that rounds down to whole files", func(hi uint64) uint64 { return hi / 1000 * 1000 }, 7001, 3},
		{"a store that rounds up to whole files", func(hi uint64) uint64 { return (hi + 999) / 1000 * 1000 }, 8001, 3},
		{"a store that deletes nothing", func(uint64) uint64 { return 0 }, 1, 3},
	} {
		race.Synctest(t, func(t *testing.T) {
			s := newTreeStore(t, 10_000)
			s.upTo = tt.upTo
			d := &deleter{logs: s, chunk: minChunk}
			d.expectFirst(1)
			s.compact(d, 2500)
			s.compact(d, 5000)
			if first := s.compact(d, 7500); first != tt.first || s.asked > tt.asks {
				t.Errorf("%s: the log begins at %d after %d calls of FirstIndex, want %d after at most %d", tt.name, first, s.asked, tt.first, tt.asks)
			}
		})
	}
}

func TestCompactionGoesOnInChunksIfReadsMislead(t *testing.T) {
	s := newTreeStore(t, 10_000)
	s.staysReadable = true
	d := &deleter{logs: s, chunk: minChunk}
	d.expectFirst(1)
	if first := s.compact(d, 9000); first != 9001 || s.asked != 1 || s.deletes < 5 {
		t.Errorf("the log begins at %d after %d calls of FirstIndex, and %d of DeleteRange", first, s.asked, s.deletes)
	}
}

// The store deletes only whole files, and fails the test if a deletion begins in the middle.
func TestFailedReadIsNoDeletedEntry(t *testing.T) {
	for read := 1; read <= 30; read++ {
		s := newTreeStore(t, 3000)
		s.upTo, s.failsIn = func(hi uint64) uint64 { return hi / 100 * 100 }, read
		d := &deleter{logs: s, chunk: minChunk}
		d.expectFirst(1)
		s.compact(d, 1050)
		if first := s.compact(d, 2550); first != 2501 {
			t.Errorf("read %d has failed, and the log begins at %d", read, first)
		}
	}
}

func TestCompactionAsksOnceIfTheStoreHasItsOwnErrorForAMissingEntry(t *testing.T) {
	s := newTreeStore(t, 10_000)
	s.absent = fs.ErrNotExist
	d := &deleter{logs: s, chunk: minChunk}
	d.expectFirst(1)
	if first := s.compact(d, 9000); first != 9001 || s.asked != 1 {
		t.Errorf("the log begins at %d after %d calls of FirstIndex", first, s.asked)
	}
}

// The reads of a chunk count towards its time, but are no reason for small chunks.
func TestChunksBesideSlowReads(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		finding, deleting time.Duration
		next              uint64
	}{{3 * ms, ms, 2048}, {3 * ms, 4 * ms, 1024}, {3 * ms, 6 * ms, 512}, {0, 6 * ms, 1024}} {
		race.Synctest(t, func(t *testing.T) {
			s := newTreeStore(t, 2000)
			s.read, s.upTo = tt.finding, func(hi uint64) uint64 { time.Sleep(tt.deleting); return hi }
			d := &deleter{logs: s, chunk: 1024}
			d.expectFirst(1) // so there is only one entry to read
			if _, err := d.deleteChunk(1500); err != nil || d.chunk != tt.next {
				t.Errorf("%+v: the next chunk has %d entries; %v", tt, d.chunk, err)
			}
		})
	}
}

// The entries before a gap stay the head of the log as long as the store keeps any of them.
func TestGapIsNotTheHeadOfTheLog(t *testing.T) {
	s := newTreeStore(t, 100)
	s.upTo = func(hi uint64) uint64 { return min(hi, 50) }
	w := newWriter(s, nil, nil)
	w.deleter.expectFirst(1)
	w.deleter.chunk = 1000
	if err := w.reset(entryID{1000, 2}); err != nil {
		t.Fatal(err)
	}
	must(t, s.StoreLogs([]*Log{{Index: 1001}, {Index: 1002}}))
	s.compact(&w.deleter, 1000)
	s.upTo = nil
	if s.compact(&w.deleter, 1001); hasEntry(s, 100) {
		t.Errorf("the store has %s", storedIDs(t, s))
	}
}

// A leader's snapshot leaves the old entries in a store that allows gaps.
func TestCompactionSkipsAGap(t *testing.T) {
	s := newTreeStore(t, 100)
	must(t, s.StoreLogs([]*Log{{Index: 1_000_001}, {Index: 1_000_002}}))
	d := &deleter{logs: s, chunk: minChunk}
	d.expectFirst(1)
	if s.compact(d, 1_000_000); hasEntry(s, 100) || !hasEntry(s, 1_000_001) || s.asked > 1 {
		t.Errorf("after %d calls of FirstIndex the store has %s", s.asked, storedIDs(t, s))
	}
}

func TestTruncationDoesNotAskForTheFirstIndex(t *testing.T) {
	s := newTreeStore(t, 5)
	w := newWriter(s, nil, nil)
	if err := w.deleteFrom(4); err != nil || s.asked > 0 || hasEntry(s, 4) {
		t.Errorf("after %d calls of FirstIndex: %v", s.asked, err)
	}
}

// The first compaction after a start knows where the log begins.
func TestRestartedNodeCompactsInChunks(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		conf, stable, snaps := DefaultConfig(), NewInmemStore(), NewInmemSnapshotStore()
		conf.LocalID, conf.Logger, conf.TrailingLogs = "a", hclog.NewNullLogger(), 10
		logs := &treeStore{LogStore: stable, t: t}
		addr, trans := NewInmemTransport("a")
		must(t, BootstrapCluster(conf, logs, stable, snaps, trans, Configuration{Servers: []Server{{ID: "a", Address: addr}}}))
		for range 2 {
			r, err := NewRaft(conf, new(MockFSM), logs, stable, snaps, trans)
			must(t, err)
			<-r.LeaderCh()
			for range 300 {
				must(t, r.Apply(nil, 0).Error())
			}
			asked, deletes := logs.asked, logs.deletes
			must(t, cmp.Or(r.Snapshot().Error(), r.Shutdown().Error()))
			if logs.asked > asked || logs.deletes < deletes+2 {
				t.Errorf("the compaction has made %d calls of FirstIndex, and %d of DeleteRange", logs.asked-asked, logs.deletes-deletes)
			}
		}
	})
}

// That the log begins right after a gap does not show that the store deletes exactly.
func TestWholeFilesAfterAGap(t *testing.T) {
	s := newTreeStore(t, 5000)
	must(t, s.LogStore.DeleteRange(1, 400))
	s.upTo = func(hi uint64) uint64 { return hi / 1000 * 1000 }
	d := &deleter{logs: s, chunk: minChunk, lastFirst: 300, next: 401, gapEnd: 400}
	if first := s.compact(d, 4500); first != 4001 {
		t.Errorf("the log begins at %d", first)
	}
}
