package raft

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"weak"

	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file tests the log: its entries, the stores and caches that hold them, and the node's view
// of the log in memory.

// rangeStores returns several stores that hold the same entries. Some implement ReadLogs and some
// do not. Each of the two kinds also appears wrapped in a LogCache.
func rangeStores(t *testing.T, entries []*Log) map[string]LogStore {
	t.Helper()
	disk := newSimDisk()
	inmem := NewInmemStore()
	plain := struct{ LogStore }{inmem}
	stores := map[string]LogStore{"ranges": disk, "in memory": inmem, "one by one": plain}
	for name, store := range map[string]LogStore{"cache above ranges": disk, "cache above one by one": plain} {
		c, err := NewLogCache(3, store)
		if err != nil {
			t.Fatal(err)
		}
		stores[name] = c
	}
	for _, s := range []LogStore{stores["cache above ranges"], stores["cache above one by one"]} {
		if err := s.StoreLogs(entries); err != nil {
			t.Fatal(err)
		}
	}
	return stores
}

func TestReadEntries(t *testing.T) {
	need.Slow(t)
	entries := entriesOf([]uint64{1, 1, 2, 2, 2, 3, 3, 3, 3})
	for i, e := range entries {
		e.Data, e.Extensions = bytes.Repeat([]byte{byte(i)}, 100), []byte{}
	}
	entries[3].Data = nil
	entries[5].Data = bytes.Repeat([]byte("large"), dataPiece)
	entries = append(entries[:7:7], entries[8]) // Entry 8 is left out.
	size := logSize(entries[0])
	for name, store := range rangeStores(t, entries) {
		for _, tt := range []struct {
			lo       uint64
			n, bytes int
			want     string
		}{
			{1, 3, 1 << 20, "1@1 2@1 3@2"},
			{4, 1, 1 << 20, "4@2"},
			{1, 1 << 30, 1 << 30, "1@1 2@1 3@2 4@2 5@2 6@3 7@3"}, // The read stops at the gap.
			{9, 5, 1 << 20, "9@3"},
			{1, 9, 1, "1@1"}, // At least one entry is returned, whatever the byte limit.
			{1, 9, 2 * size, "1@1 2@1"},
			{1, 9, 2*size + 1, "1@1 2@1 3@2"},
			{6, 9, 1000, "6@3"},
			{8, 2, 1 << 20, "log not found"},
			{10, 1, 1 << 20, "log not found"},
		} {
			got, err := readEntries(store, tt.lo, tt.n, tt.bytes)
			if text := strings.Trim(entriesString(got), "[]"); text != tt.want && !(errors.Is(err, ErrLogNotFound) && tt.want == ErrLogNotFound.Error()) {
				t.Errorf("%s: %d entries from %d on, up to %d bytes, are %s, error %v, want %s", name, tt.n, tt.lo, tt.bytes, text, err, tt.want)
			}
			for _, e := range got {
				var want Log
				if err := store.GetLog(e.Index, &want); err != nil || fmt.Sprint(*e) != fmt.Sprint(want) || (e.Data == nil) != (want.Data == nil) {
					t.Errorf("%s: entry %d is %+v, want %+v, %v", name, e.Index, e, want, err)
				}
			}
		}
	}
}

// readEntries needs few allocations because entries share buffers, but appending to one entry's
// data never overwrites another's.
func TestReadEntriesAllocates(t *testing.T) {
	const n = 1024
	entries := entriesOf(make([]uint64, n))
	for _, e := range entries {
		e.Data = make([]byte, 256)
	}
	s := NewInmemStore()
	if err := s.StoreLogs(entries); err != nil {
		t.Fatal(err)
	}
	var got []*Log
	allocs := testing.AllocsPerRun(10, func() { got, _ = readEntries(s, 1, n, 1<<20) })
	if most := float64(n / 6); len(got) != n || allocs > most {
		t.Errorf("%d entries in %v allocations, want %d in %v at most", len(got), allocs, n, most)
	}
	for _, e := range got {
		if cap(e.Data) != len(e.Data) {
			t.Fatalf("appending to the data of entry %d writes into that of another", e.Index)
		}
	}
}

// meteredStore embeds a store that has ReadLogs, and overrides GetLog to count its calls.
type meteredStore struct {
	*InmemStore
	gets int
}

func (s *meteredStore) GetLog(index uint64, log *Log) error {
	s.gets++
	return s.InmemStore.GetLog(index, log)
}

// uncomparable is a store whose type does not support ==, so Raft cannot check that ReadsLogsOf
// returns this same store.
type uncomparable struct {
	LogStore
	_ []int
}

func (s uncomparable) ReadLogs(uint64, uint64, func(*Log) bool) error {
	panic("uncomparable.ReadLogs must not be called")
}
func (s uncomparable) ReadsLogsOf() LogStore { return s }

// A store may embed a type that has ReadLogs and override only GetLog. Raft must then call GetLog,
// not the inherited ReadLogs.
func TestReadLogsIsNotInherited(t *testing.T) {
	s := &meteredStore{InmemStore: NewInmemStore()}
	if err := s.StoreLogs(entriesOf([]uint64{1, 1, 1})); err != nil {
		t.Fatal(err)
	}
	for _, store := range []LogStore{s, uncomparable{LogStore: s}} {
		s.gets = 0
		if got, err := readEntries(store, 1, 3, 1<<20); len(got) != 3 || err != nil || s.gets != 3 {
			t.Errorf("%T: read %s, %v, with %d calls of GetLog", store, entriesString(got), err, s.gets)
		}
	}
}

// rangesFunc is a store whose ReadLogs visits a fixed list of entries, whatever range is requested.
type rangesFunc struct {
	*InmemStore
	visited []*Log
}

func (s *rangesFunc) ReadLogs(_, _ uint64, visit func(*Log) bool) error {
	for _, e := range s.visited {
		if !visit(e) {
			break
		}
	}
	return nil
}

func (s *rangesFunc) ReadsLogsOf() LogStore { return s }

// If a store's ReadLogs skips entries, readEntries and openLog fail, so that no FSM or follower
// gets the wrong entries.
func TestReadLogsIsChecked(t *testing.T) {
	s := &rangesFunc{InmemStore: NewInmemStore()}
	if err := s.StoreLogs(parseEntries(t, "1@1 2@1 3@1")); err != nil {
		t.Fatal(err)
	}
	for _, visited := range []string{"", "2@1 3@1", "1@1 3@1"} {
		s.visited = parseEntries(t, visited)
		if got, err := readEntries(s, 1, 3, 1<<20); err == nil {
			t.Errorf("ReadLogs visited only %s, but readEntries returned %s", visited, entriesString(got))
		}
		if l, err := openLog(s, entryID{}, addrTransport{}); err == nil {
			t.Errorf("ReadLogs visited only %s, but openLog returned %s", visited, describeLog(l))
		}
	}
	s.visited = parseEntries(t, "1@1 2@1")
	if l, err := openLog(s, entryID{}, addrTransport{}); err == nil {
		t.Errorf("ReadLogs skipped the last entry, but openLog returned %s", describeLog(l))
	}
}

// smallStore fails any write of more than 100 entries, optionally after storing some of them.
type smallStore struct {
	InmemStore
	partly int
	err    error
	writes []int
}

func (s *smallStore) StoreLogs(entries []*Log) error {
	s.writes = append(s.writes, len(entries))
	if len(entries) <= 100 {
		return s.InmemStore.StoreLogs(entries)
	}
	return errors.Join(s.err, s.InmemStore.StoreLogs(entries[:s.partly]))
}

func TestStoreLogsOfASmallStore(t *testing.T) {
	tooMany := errors.New("too many entries for a transaction")
	for _, tt := range []struct {
		name   string
		n      int
		partly int
		err    error
		writes []int
		last   uint64
	}{
		{"few", 100, 0, tooMany, []int{100}, 100},
		{"many", 150, 0, tooMany, []int{150, 64, 64, 22}, 150},
		{"some of them stored before the error", 150, 120, tooMany, []int{150, 64, 64, 22}, 150},
		{"an I/O error is not retried in smaller writes", 150, 0, syscall.EIO, []int{150}, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := &smallStore{partly: tt.partly, err: tt.err}
			var entries []*Log
			for i := range tt.n {
				entries = append(entries, &Log{Index: uint64(i + 1), Term: 1})
			}
			err := storeLogs(s, entries, func() {})
			if last, _ := s.LastIndex(); last != tt.last || (err == nil) != (last > 0) {
				t.Errorf("the last entry is %d, and the error %v", last, err)
			}
			if !slices.Equal(s.writes, tt.writes) {
				t.Errorf("writes of %v entries, want %v", s.writes, tt.writes)
			}
		})
	}
}

// checksummingStore is a smallStore that modifies the entries that it is given before it stores
// them.
type checksummingStore struct{ smallStore }

func (s *checksummingStore) StoreLogs(entries []*Log) error {
	for _, e := range entries {
		e.Extensions = append(slices.Clone(e.Extensions), '+')
	}
	return s.smallStore.StoreLogs(entries)
}

// When a failed write is retried in smaller parts, the store gets the original entries, even if the
// store modified them during the first attempt.
func TestRetriedWriteGetsUnmodifiedEntries(t *testing.T) {
	s := &checksummingStore{smallStore{err: errors.New("too many entries for a transaction")}}
	w := newWriter(s, NewInmemStore(), nil)
	b := new(batch)
	for i := range 150 {
		b.entries = append(b.entries, &Log{Index: uint64(i + 1), Term: 1})
	}
	if err := w.storeEntries(b); err != nil {
		t.Fatal(err)
	}
	for i, e := range b.edited {
		if string(e.Extensions) != "+" {
			t.Fatalf("entry %d was stored with %q", i+1, e.Extensions)
		}
	}
	if len(b.edited) != len(b.entries) {
		t.Errorf("%d of %d entries count as edited", len(b.edited), len(b.entries))
	}
}

// fickleStore is an InmemStore that counts reads, and can fail a write either before or after
// carrying it out.
type fickleStore struct {
	InmemStore
	reads      int
	failBefore error
	failAfter  error
	monotonic  bool
}

func (s *fickleStore) IsMonotonic() bool { return s.monotonic }

func (s *fickleStore) GetLog(index uint64, log *Log) error {
	s.reads++
	return s.InmemStore.GetLog(index, log)
}

func (s *fickleStore) StoreLogs(logs []*Log) error {
	if s.failBefore != nil {
		return s.failBefore
	}
	return errors.Join(s.InmemStore.StoreLogs(logs), s.failAfter)
}

func newTestCache(t *testing.T, capacity int, store LogStore) *LogCache {
	t.Helper()
	c, err := NewLogCache(capacity, store)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// cached formats the range of indexes that the cache holds.
func cached(c *LogCache) string {
	first, n, _ := c.recent.contents()
	if n == 0 {
		return "none"
	}
	return fmt.Sprintf("%d..%d", first, first+n-1)
}

func TestNewLogCacheCapacity(t *testing.T) {
	for _, capacity := range []int{0, -1} {
		if _, err := NewLogCache(capacity, NewInmemStore()); err == nil || err.Error() != "capacity must be positive" {
			t.Errorf("capacity %d gave error %v, want a refusal", capacity, err)
		}
	}
}

func TestLogCacheHolds(t *testing.T) {
	for _, tt := range []struct {
		name string
		do   func(c *LogCache) error
		want string
	}{
		{"the newest", func(c *LogCache) error { return c.StoreLogs(entriesFrom(1, 6, 1)) }, "3..6"},
		{"single entries", func(c *LogCache) error {
			return errors.Join(c.StoreLog(&Log{Index: 1}), c.StoreLog(&Log{Index: 2}))
		}, "1..2"},
		{"nothing after an overwritten entry", func(c *LogCache) error {
			return errors.Join(c.StoreLogs(entriesFrom(1, 4, 1)), c.StoreLogs(entriesFrom(2, 2, 2)))
		}, "1..2"},
		{"only the entries after a gap", func(c *LogCache) error {
			return errors.Join(c.StoreLogs(entriesFrom(1, 3, 1)), c.StoreLogs(entriesFrom(8, 9, 1)))
		}, "8..9"},
		{"only new entries below all others", func(c *LogCache) error {
			return errors.Join(c.StoreLogs(entriesFrom(8, 9, 1)), c.StoreLogs(entriesFrom(1, 2, 1)))
		}, "1..2"},
		{"no deleted prefix", func(c *LogCache) error {
			return errors.Join(c.StoreLogs(entriesFrom(1, 4, 1)), c.DeleteRange(0, 2))
		}, "3..4"},
		{"no deleted suffix", func(c *LogCache) error {
			return errors.Join(c.StoreLogs(entriesFrom(1, 4, 1)), c.DeleteRange(3, math.MaxUint64))
		}, "1..2"},
		{"nothing at all", func(c *LogCache) error {
			return errors.Join(c.StoreLogs(entriesFrom(1, 4, 1)), c.DeleteRange(0, math.MaxUint64))
		}, "none"},
		{"all but an older prefix", func(c *LogCache) error {
			return errors.Join(c.StoreLogs(entriesFrom(1, 9, 1)), c.DeleteRange(1, 5), c.DeleteRange(12, 13), c.DeleteRange(9, 8))
		}, "6..9"},
		{"no hole", func(c *LogCache) error {
			return errors.Join(c.StoreLogs(entriesFrom(1, 4, 1)), c.DeleteRange(2, 3))
		}, "1..1"},
		{"the last index there is", func(c *LogCache) error {
			return errors.Join(c.StoreLog(&Log{Index: math.MaxUint64}), c.DeleteRange(math.MaxUint64, math.MaxUint64))
		}, "none"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := newTestCache(t, 4, NewInmemStore())
			if err := tt.do(c); err != nil {
				t.Fatal(err)
			}
			if got := cached(c); got != tt.want {
				t.Errorf("the cache holds %s, want %s", got, tt.want)
			}
		})
	}
}

// LogCache limits its size in bytes too, so that a few large entries cannot use much memory.
func TestLogCacheIsBoundedByBytes(t *testing.T) {
	c := newTestCache(t, 100, NewInmemStore())
	if got := c.recent.maxBytes; got != 64<<20 {
		t.Errorf("a new cache may hold %d bytes, want the documented 64 MiB", got)
	}
	c.recent = newEntryRing(100, 1000)
	for i := uint64(1); i <= 20; i++ {
		if err := c.StoreLog(&Log{Index: i, Data: make([]byte, 200-64), Extensions: make([]byte, 10)}); err != nil {
			t.Fatal(err)
		}
	}
	if got, want := cached(c), "17..20"; got != want {
		t.Errorf("the cache holds %s, want %s", got, want)
	}
	if err := c.StoreLog(&Log{Index: 21, Data: make([]byte, 1000)}); err != nil {
		t.Fatal(err)
	}
	_, _, size := c.recent.contents()
	if got := cached(c); got != "none" || size != 0 {
		t.Errorf("the cache holds %s and counts %d bytes, want nothing: the last entry alone exceeds the limit", got, size)
	}
}

func TestLogCacheSparesReads(t *testing.T) {
	store := &fickleStore{}
	c := newTestCache(t, 2, store)
	if err := c.StoreLogs(entriesFrom(1, 3, 1)); err != nil {
		t.Fatal(err)
	}
	if got, want := contents(t, c), "1..3: 1@1 2@1 3@1"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if want := 21 - 2; store.reads != want {
		t.Errorf("%d reads of the store for indexes 0 to 20, want %d: 2 and 3 are in the cache", store.reads, want)
	}
	var l Log
	if err := c.GetLog(3, &l); err != nil {
		t.Fatal(err)
	}
	l.Term = 99 // Changing the caller's copy must not change the cache.
	if got, want := contents(t, c), "1..3: 1@1 2@1 3@1"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// After a failed write LogCache reads the affected entries from the store, because the write may or
// may not have happened.
func TestLogCacheOfFailedStore(t *testing.T) {
	full := errors.New("disk full")
	for _, tt := range []struct {
		name          string
		before, after error
		want          string
	}{
		{"not written", full, nil, "1..3: 1@1 2@1 3@1"},
		{"written", nil, full, "1..4: 1@1 2@2 3@2 4@2"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			store := &fickleStore{}
			c := newTestCache(t, 10, store)
			if err := c.StoreLogs(entriesFrom(1, 3, 1)); err != nil {
				t.Fatal(err)
			}
			store.failBefore, store.failAfter = tt.before, tt.after
			err := c.StoreLogs(entriesFrom(2, 4, 2))
			if !errors.Is(err, full) {
				t.Errorf("got %v, which hides the store's error", err)
			}
			if want := `unable to store logs within log store, err: "disk full"`; err.Error() != want {
				t.Errorf("got %s, want %s", err, want)
			}
			if got := contents(t, c); got != tt.want {
				t.Errorf("got %s, want %s", got, tt.want)
			}
		})
	}
}

func TestLogCacheIsMonotonic(t *testing.T) {
	for _, tt := range []struct {
		store LogStore
		want  bool
	}{
		{NewInmemStore(), false},
		{&fickleStore{}, false},
		{&fickleStore{monotonic: true}, true},
		{newTestCache(t, 1, &fickleStore{monotonic: true}), true},
	} {
		if got := newTestCache(t, 1, tt.store).IsMonotonic(); got != tt.want {
			t.Errorf("above a %T, IsMonotonic is %v, want %v", tt.store, got, tt.want)
		}
	}
}

// commitTracker finds a CommitTrackingLogStore below a LogCache, so that RestoreCommittedLogs works
// with a cache.
func TestCommitTracker(t *testing.T) {
	tracking := NewInmemCommitTrackingStore()
	cache := newTestCache(t, 4, tracking)
	for _, tt := range []struct {
		name  string
		store LogStore
		want  bool
	}{
		{"plain", NewInmemStore(), false},
		{"cache above plain", newTestCache(t, 4, NewInmemStore()), false},
		{"tracking", tracking, true},
		{"cache above tracking", cache, true},
		{"two caches", newTestCache(t, 4, cache), true},
	} {
		if _, ok := commitTracker(tt.store); ok != tt.want {
			t.Errorf("%s: found a commit tracker: %v, want %v", tt.name, ok, tt.want)
		}
	}

	s, _ := commitTracker(cache)
	if err := errors.Join(s.StageCommitIndex(2), s.StoreLogs(entriesFrom(1, 3, 1))); err != nil {
		t.Fatal(err)
	}
	if n, err := s.GetCommitIndex(); n != 2 || err != nil {
		t.Errorf("commit index %d, %v, want 2", n, err)
	}
	if got := cached(cache); got != "1..3" {
		t.Errorf("the cache holds %s, want 1..3: the tracker's writes bypass the cache", got)
	}
}

// A LogCache returns the same entries as its store after any sequence of writes and deletes.
func TestLogCacheAgreesWithStore(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	store := NewInmemStore()
	c := newTestCache(t, 5, store)
	c.recent = newEntryRing(5, 300)
	for step := range 5000 {
		lo := rng.Uint64N(18) + 1
		hi := lo + rng.Uint64N(4)
		var err error
		if rng.IntN(3) == 0 {
			err = c.DeleteRange(lo, hi)
		} else {
			err = c.StoreLogs(entriesFrom(lo, min(hi, 20), uint64(step)))
		}
		if err != nil {
			t.Fatal(err)
		}
		if got, want := contents(t, c), contents(t, store); got != want {
			t.Fatalf("step %d: got %s, want %s", step, got, want)
		}
		if _, n, size := c.recent.contents(); size > 300 || n > 5 {
			t.Fatalf("step %d: the cache exceeds its limits with %d entries of %d bytes", step, n, size)
		}
	}
}

// A transport may modify the entries of a request, so it gets copies and its entries are copied. No
// step makes these copies, because heartbeats would wait for a large entry.
func TestStepsCopyNoEntries(t *testing.T) {
	s := staged(t, "cluster 2")
	leader, follower := s.node("n1"), s.node("n2").raft
	var sent *AppendEntriesRequest
	s.sending = func(_, _ ServerID, cmd any) {
		if req, ok := cmd.(*AppendEntriesRequest); ok && len(req.Entries) > 0 {
			sent = req
		}
	}
	data := leader.apply(string(bytes.Repeat([]byte("large"), 1<<19))).log.Data
	if sent == nil || !sameBytes(sent.Entries[0].Data, data) {
		t.Fatal("the leader's step has not sent the entry of its log")
	}
	queued := *sent
	handed := leader.raft.handOut(&replicatorRequest{req: &queued})
	rpc := follower.withOwnEntries(RPC{Command: handed, RespChan: make(chan RPCResponse, 1)})
	own := rpc.Command.(*AppendEntriesRequest).Entries[0]
	if sameBytes(handed.Entries[0].Data, data) || sameBytes(own.Data, handed.Entries[0].Data) || !bytes.Equal(own.Data, data) {
		t.Error("the transport shares the entry with a node, or the entry has changed")
	}
	if follower.step(rpc, s.now); !sameBytes(follower.log.recent(own.Index, own.Index, 1, 1)[0].Data, own.Data) {
		t.Error("the follower's step has copied the entry")
	}
}

// After any additions and drops, the ring holds consecutive entries and stays within its limits on
// entries and bytes.
func TestRing(t *testing.T) {
	const unit = 1000
	r := newEntryRing(3, 10*unit)
	add := func(index uint64, size int) func() {
		return func() { r.add(index, &Log{Data: make([]byte, size*unit-logSize(&Log{}))}) }
	}
	for _, step := range []struct {
		name     string
		do       func()
		first, n uint64
		bytes    int
	}{
		{"the first entry", add(5, 1), 5, 1, 1},
		{"the next entry", add(6, 2), 5, 2, 3},
		{"the last free slot", add(7, 3), 5, 3, 6},
		{"an entry beyond the capacity", add(8, 1), 6, 3, 6},
		{"an entry beyond the byte limit", add(9, 8), 8, 2, 9},
		{"dropping a suffix", func() { r.drop(9, 20) }, 8, 1, 1},
		{"an entry after a gap", add(12, 2), 12, 1, 2},
		{"the entry after that", add(13, 3), 12, 2, 5},
		{"dropping a prefix", func() { r.drop(1, 12) }, 13, 1, 3},
	} {
		step.do()
		first, n, bytes := r.contents()
		if first != step.first || n != step.n || bytes != step.bytes*unit {
			t.Fatalf("after %s: %d entries from %d with %d bytes, want %d from %d with %d", step.name, n, first, bytes, step.n, step.first, step.bytes*unit)
		}
		if r.get(first-1) != nil || r.get(first) == nil || r.get(first+n) != nil {
			t.Fatalf("after %s: get does not return exactly the %d entries from %d", step.name, n, first)
		}
	}
}

// The copies of a batch's commands share few allocations, and yet no bytes.
func TestCommandCopier(t *testing.T) {
	var c commandCopier
	command, copies := make([]byte, 100), make([]*Log, 1000)
	allocations := testing.AllocsPerRun(1, func() {
		for i := range copies {
			command[0] = byte(i)
			copies[i] = c.copy(&Log{Data: command})
		}
		c.endBatch()
	})
	if allocations > 100 {
		t.Errorf("%v allocations for %d commands", allocations, len(copies))
	}
	for i, e := range copies {
		if _ = append(e.Data, 0xff); len(e.Data) != len(command) || e.Data[0] != byte(i) {
			t.Fatalf("command %d has become %x", i, e.Data)
		}
	}
	c.release()
	if c.copy(&Log{Data: command}); cap(c.chunks.logs) != 1 || cap(c.chunks.data) != len(command) {
		t.Errorf("a lone command takes room for %d entries and %d bytes", cap(c.chunks.logs), cap(c.chunks.data))
	}
}

// An entry is new to the servers that get it before its commit, but not to one that catches up.
func TestAppendWatchTellsNewEntries(t *testing.T) {
	s := newStage(t)
	play := func(commands ...string) {
		for _, c := range commands {
			s.do(strings.Fields(c))
		}
	}
	play("cluster 3", "lead n1", "run")
	isNew := map[string]bool{}
	for _, id := range []string{"n1", "n2", "n3"} {
		note := func(entries []*Log, firstNew uint64) { isNew[id] = entries[0].Index >= firstNew }
		s.node(id).raft.appendWatch.watcher.Store(&note)
	}
	play("cut n3", "apply n1 a", "run", "heal", "wait 1s n1")
	if want := map[string]bool{"n1": true, "n2": true, "n3": false}; !maps.Equal(isNew, want) {
		t.Errorf("the entry is new to %v, want %v", isNew, want)
	}
}

// An FSM that keeps the data of one entry holds the chunk that it lies in.
func TestCopiesShareAtMost2KiB(t *testing.T) {
	for _, size := range []int{1, 200, 512, 513, 4000} {
		var c entryCopier
		if c.copy(&Log{Data: make([]byte, size)}, 10_000); cap(c.data) > 2<<10 {
			t.Errorf("a command of %d bytes lies in a chunk of %d", size, cap(c.data))
		}
	}
}

// naiveLog is a simple model of raftLog: a plain list without memory limits.
type naiveLog struct {
	terms   []uint64 // the terms of entries 1, 2, …, including the compacted ones
	base    uint64   // Entries up to this index are compacted.
	snap    uint64
	durable uint64
	entries map[uint64]*Log // the entries that the real log may have in memory
}

func (n *naiveLog) last() uint64 { return uint64(len(n.terms)) }

func (n *naiveLog) term(index uint64) (uint64, bool) {
	if index < n.base || index > n.last() {
		return 0, false
	}
	return termAt(n.terms, index), true
}

// After any sequence of operations, raftLog gives the same answers as a plain list of terms.
func TestRaftLogAgainstNaive(t *testing.T) {
	// Some entries are so large that the in-memory cache of the log gets trimmed.
	payload := make([]byte, 3<<20)
	for seed := range uint64(400) {
		rng := rand.New(rand.NewPCG(seed, 0))
		log, model := new(raftLog), &naiveLog{entries: map[uint64]*Log{}}
		large := rng.IntN(4) == 0
		var trace strings.Builder
		for range 60 {
			switch rng.IntN(8) {
			case 0, 1, 2:
				n, term := 1+rng.IntN(6), max(1, log.last.term)
				var entries []*Log
				for range n {
					term += rng.Uint64N(4) / 3
					e := &Log{Index: log.last.index + 1 + uint64(len(entries)), Term: term, Data: payload[:rng.IntN(200)]}
					if large {
						e.Data = payload
					}
					entries = append(entries, e)
					model.terms = append(model.terms, term)
					model.entries[e.Index] = e
				}
				fmt.Fprintf(&trace, " append%s", entriesString(entries))
				log.append(entries)
			case 3: // This case truncates only entries above the snapshot, as the main loop does.
				from := model.snap + 1 + rng.Uint64N(model.last()-model.snap+2)
				fmt.Fprintf(&trace, " truncate(%d)", from)
				log.truncate(from)
				if from <= model.last() {
					for i := from; i <= model.last(); i++ {
						delete(model.entries, i)
					}
					model.terms = model.terms[:from-1]
					model.durable = min(model.durable, from-1)
				}
			case 4:
				model.durable += rng.Uint64N(model.last() - model.durable + 1)
				fmt.Fprintf(&trace, " durable(%d)", model.durable)
				log.durable = model.durable
				log.trim()
			case 5:
				model.snap += rng.Uint64N(model.durable - model.snap + 1)
				term, _ := model.term(model.snap)
				log.snapshotEnd = entryID{model.snap, term}
				to := model.base + rng.Uint64N(10)
				fmt.Fprintf(&trace, " snapshot(%v) compact(%d)", log.snapshotEnd, to)
				log.compact(to)
				model.base = max(model.base, min(to, model.snap))
			case 6:
				if rng.IntN(3) > 0 {
					continue
				}
				snap := entryID{model.last() + rng.Uint64N(5) + 1, log.last.term + 1}
				fmt.Fprintf(&trace, " reset(%v)", snap)
				log.reset(snap)
				for model.last() < snap.index {
					model.terms = append(model.terms, snap.term)
				}
				model.base, model.snap, model.durable = snap.index, snap.index, snap.index
				model.entries = map[uint64]*Log{}
			case 7:
				fmt.Fprintf(&trace, " lend")
				log.lend()
			}
			if err := compareLogs(log, model, rng); err != nil {
				t.Fatalf("seed %d: %v after%s", seed, err, trace.String())
			}
		}
	}
}

func compareLogs(log *raftLog, model *naiveLog, rng *rand.Rand) error {
	if log.last.index != model.last() || log.durable != model.durable || log.snapshotEnd.index != model.snap || log.lastCompacted.index != model.base {
		return fmt.Errorf("log %+v, model %+v", *log, *model)
	}
	for i := range model.last() + 3 {
		got, ok := log.term(i)
		want, wantOK := model.term(i)
		if got != want || ok != wantOK {
			return fmt.Errorf("term(%d) = %d, %t, want %d, %t", i, got, ok, want, wantOK)
		}
		if log.contains(entryID{i, want}) != wantOK || log.contains(entryID{i, want + 1}) {
			return fmt.Errorf("contains is wrong at %d", i)
		}
		if log.inMemory(i) && model.entries[i] == nil {
			return fmt.Errorf("entry %d is in memory and not in the log", i)
		}
		if i > model.durable && i <= model.last() && !log.inMemory(i) {
			return fmt.Errorf("entry %d is neither durable nor in memory", i)
		}
	}
	size := 0
	for _, e := range log.tail {
		size += logSize(e)
	}
	if size != log.tailBytes {
		return fmt.Errorf("tail has %d entries of %d bytes, counted %d bytes", len(log.tail), size, log.tailBytes)
	}
	if size > tailBudget && log.tail[0].Index <= log.durable {
		return fmt.Errorf("tail from %d on has %d bytes, durable %d", log.tail[0].Index, size, log.durable)
	}
	if log.last.index == 0 {
		return nil
	}
	lo := 1 + rng.Uint64N(log.last.index)
	hi := lo + rng.Uint64N(log.last.index-lo+1)
	maxEntries, maxBytes := 1+rng.IntN(5), 1+rng.IntN(600)
	return compareRecent(log, model, lo, hi, maxEntries, maxBytes)
}

func compareRecent(log *raftLog, model *naiveLog, lo, hi uint64, maxEntries, maxBytes int) error {
	var want []*Log
	for i, size := lo, 0; log.inMemory(lo) && i <= hi && len(want) < maxEntries; i++ {
		if size += logSize(model.entries[i]); len(want) > 0 && size > maxBytes {
			break
		}
		want = append(want, model.entries[i])
	}
	if got := log.recent(lo, hi, maxEntries, maxBytes); !slices.Equal(got, want) {
		return fmt.Errorf("recent(%d, %d, %d, %d) = %s, want %s", lo, hi, maxEntries, maxBytes, entriesString(got), entriesString(want))
	}
	return nil
}

// Requests in flight hold slices of the log's in-memory entries. Entries that are appended after a
// truncation must not overwrite those slices.
func TestRaftLogRequestsKeepTheirEntries(t *testing.T) {
	log := logWithTerms(t, "1 1 1 1")
	held := log.recent(2, 4, 10, 1<<20)
	log.truncate(3)
	log.append(parseEntries(t, "3@2 4@2 5@2"))
	if got := entriesString(held); got != "[2@1 3@1 4@1]" {
		t.Errorf("a request holds %s now", got)
	}
	again := log.recent(2, 5, 10, 1<<20)
	if got := entriesString(again); got != "[2@1 3@2 4@2 5@2]" {
		t.Errorf("the log has %s", got)
	}
}

// The log's in-memory entries are trimmed to their size limit, but entries that are not yet on disk
// are always kept.
func TestRaftLogTrim(t *testing.T) {
	data := make([]byte, tailBudget/4)
	log := new(raftLog)
	for i := range uint64(6) {
		log.append([]*Log{{Index: i + 1, Term: 1, Data: data}})
	}
	if len(log.tail) != 6 {
		t.Fatalf("undurable entries were dropped: %d are left", len(log.tail))
	}
	for _, tt := range []struct{ durable, first uint64 }{{1, 2}, {2, 3}, {6, 4}} {
		log.durable = tt.durable
		log.trim()
		if log.tail[0].Index != tt.first {
			t.Errorf("durable through %d: tail begins at %d, want %d", tt.durable, log.tail[0].Index, tt.first)
		}
	}
}

// Large entries that are trimmed from the in-memory log are freed promptly. This holds even if
// earlier, small entries have grown the log's array so that it has thousands of free slots.
func TestRaftLogForgetsLargeEntries(t *testing.T) {
	const large = 64 << 10
	for _, leads := range []bool{true, false} {
		log := new(raftLog)
		add := func(size int) *Log {
			e := &Log{Index: log.last.index + 1, Term: 1, Data: make([]byte, size)}
			log.append([]*Log{e})
			log.durable = e.Index
			log.trim()
			return e
		}
		for log.tailBytes < tailBudget-1000 || cap(log.tail)-len(log.tail) < 5000 {
			add(100)
		}
		var added []weak.Pointer[Log]
		for range 1000 {
			added = append(added, weak.Make(add(large)))
			if !leads {
				log.giveAway(log.last.index, log.last.index)
			}
		}
		runtime.GC()
		kept := 0
		for _, e := range added {
			if e.Value() != nil {
				kept++
			}
		}
		if most := 2*tailBudget/large + 1; kept > most {
			t.Errorf("leads %t: %d of %d large entries are in memory, want %d at most", leads, kept, len(added), most)
		}
		runtime.KeepAlive(log)
	}
}

// With entries of equal size, the in-memory log is copied to a new array only when the old array is
// full.
func TestRaftLogMovesSeldom(t *testing.T) {
	log, moves := new(raftLog), 0
	for i := range uint64(200_000) {
		before := cap(log.tail)
		log.append([]*Log{{Index: i + 1, Term: 1, Data: make([]byte, 1000)}})
		log.durable = i + 1
		if log.trim(); cap(log.tail) > before {
			moves++
		}
	}
	if most := 20 + 200_000/(tailBudget/1100/2); moves > most {
		t.Errorf("the tail was copied %d times, want %d at most", moves, most)
	}
}

func TestRaftLogAsserts(t *testing.T) {
	for _, tt := range []struct {
		name string
		do   func(*raftLog)
	}{
		{"a gap", func(l *raftLog) { l.append(parseEntries(t, "6@2")) }},
		{"a repeated entry", func(l *raftLog) { l.append(parseEntries(t, "4@2")) }},
		{"a term going back", func(l *raftLog) { l.append(parseEntries(t, "5@1")) }},
		{"truncation at the floor", func(l *raftLog) { l.truncate(2) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			defer func() {
				if recover() == nil {
					t.Error("the invalid operation did not panic")
				}
			}()
			tt.do(logWithTerms(t, "[1 1] 1 2"))
		})
	}
}

// countingStore counts calls of GetLog, and fails them for one index.
type countingStore struct {
	InmemStore
	gets   int
	broken uint64
}

var errBroken = errors.New("broken sector")

func (s *countingStore) GetLog(index uint64, log *Log) error {
	s.gets++
	if index == s.broken {
		return errBroken
	}
	return s.InmemStore.GetLog(index, log)
}

func storeWith(t *testing.T, entries []*Log) *countingStore {
	t.Helper()
	s := new(countingStore)
	if err := s.StoreLogs(entries); err != nil {
		t.Fatal(err)
	}
	return s
}

// describeLog formats the important fields of an opened log.
func describeLog(l *loadedLog) string {
	var b strings.Builder
	fmt.Fprintf(&b, "floor %v", l.lastCompacted)
	for _, r := range l.runs {
		fmt.Fprintf(&b, " run %d@%d", r.first, r.term)
	}
	fmt.Fprintf(&b, " last %v durable %d", l.last, l.durable)
	if l.stale {
		b.WriteString(" stale")
	}
	return b.String()
}

func TestOpenLog(t *testing.T) {
	for _, tt := range []struct {
		name    string
		snap    string
		entries string
		want    string
	}{
		{"empty", "0@0", "", "floor 0@0 last 0@0 durable 0"},
		{"only a snapshot", "5@2", "", "floor 5@2 last 5@2 durable 5"},
		{"no snapshot", "0@0", "1@1 2@1 3@3", "floor 0@0 run 1@1 run 3@3 last 3@3 durable 3"},

		{"joined", "3@2", "1@1 2@1 3@2 4@2 5@3", "floor 1@1 run 3@2 run 5@3 last 5@3 durable 5"},
		{"joined, compacted below", "3@2", "2@2 3@2 4@4", "floor 2@2 run 4@4 last 4@4 durable 4"},
		{"joined, ends with the snapshot", "3@2", "2@1 3@2", "floor 2@1 run 3@2 last 3@2 durable 3"},
		{"joined, begins with the snapshot", "3@2", "3@2 4@2", "floor 3@2 last 4@2 durable 4"},
		{"begins above the snapshot", "3@2", "4@2 5@3", "floor 3@2 run 5@3 last 5@3 durable 5"},
		{"begins above it in a newer term", "3@2", "4@5", "floor 3@2 run 4@5 last 4@5 durable 4"},

		// A log that has a different entry at the snapshot's index is discarded, both below and
		// above the snapshot (R10).
		{"another term at the snapshot", "3@2", "2@1 3@1 4@4", "floor 3@2 last 3@2 durable 3 stale"},
		{"a newer term at the snapshot", "3@2", "2@1 3@3 4@4", "floor 3@2 last 3@2 durable 3 stale"},
		{"another term, nothing above", "3@2", "2@1 3@1", "floor 3@2 last 3@2 durable 3 stale"},
		{"older terms above the snapshot", "3@2", "4@1 5@1", "floor 3@2 last 3@2 durable 3 stale"},
		{"a stale prefix", "5@3", "1@1 2@1", "floor 5@3 last 5@3 durable 5 stale"},
		{"a prefix through the snapshot may stay", "2@1", "1@1 2@1", "floor 1@1 last 2@1 durable 2"},
		{"a gap at the snapshot", "3@2", "1@9 2@9 4@2 5@3", "floor 3@2 run 5@3 last 5@3 durable 5"},
		{"a gap below the snapshot", "5@3", "1@1 3@2 4@2 5@3 6@3", "floor 3@2 run 5@3 last 6@3 durable 6"},
		{"a gap within a term is left for the replicator to find", "5@3", "1@1 3@1 4@2 5@3", "floor 1@1 run 4@2 run 5@3 last 5@3 durable 5"},

		{"a gap above the snapshot", "3@2", "5@2", "error: entry 4 is missing"},
		{"a gap further above", "3@2", "3@2 4@2 6@2", "error: entry 5 is missing"},
		{"a gap at the start", "0@0", "2@1 3@1", "error: entry 1 is missing"},
		{"terms going back", "3@2", "3@2 4@4 5@3", "error: log at index 5 has term 3 after term 4"},
		{"terms going back without a snapshot", "0@0", "1@4 2@3", "error: log at index 2 has term 3 after term 4"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got := ""
			store := storeWith(t, parseEntries(t, tt.entries))
			l, err := openLog(store, parseID(t, tt.snap), addrTransport{})
			if err != nil {
				got = "error: " + err.Error()
			} else {
				got = describeLog(l)
			}
			if want, isErr := strings.CutPrefix(tt.want, "error: "); got != tt.want && !(isErr && strings.Contains(got, want)) {
				t.Errorf("openLog: %s, want %s", got, tt.want)
			}
			if after := storedIDs(t, store); after != "["+tt.entries+"]" {
				t.Errorf("openLog changed the store to %s", after)
			}
		})
	}
}

// storedIDs lists the index and term of each entry in a store.
func storedIDs(t *testing.T, s LogStore) string {
	t.Helper()
	var entries []*Log
	first, _ := s.FirstIndex()
	last, _ := s.LastIndex()
	for i := first; i <= last && last > 0; i++ {
		e := new(Log)
		if err := s.GetLog(i, e); err == nil {
			entries = append(entries, e)
		} else if !isNotFound(err) {
			t.Fatal(err)
		}
	}
	return entriesString(entries)
}

// The error for a gap in the log is errLogGap, names the missing entry, and says what to do.
func TestOpenLogGapSaysWhatToDo(t *testing.T) {
	_, err := openLog(storeWith(t, parseEntries(t, "5@2 6@2")), entryID{3, 2}, addrTransport{})
	if !errors.Is(err, errLogGap) {
		t.Fatalf("got error %v, want errLogGap", err)
	}
	for _, want := range []string{"entry 4", "snapshot at 3", "last entry 6", remedy} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%q does not say %q", err, want)
		}
	}
}

// openLog reports a read error instead of treating the entry as absent.
func TestOpenLogReportsReadErrors(t *testing.T) {
	// The first entry, one that the binary search reads, the snapshot's last entry, and two later
	// ones.
	for _, broken := range []uint64{1, 4, 8, 9, 12} {
		s := storeWith(t, entriesOf([]uint64{1, 1, 2, 3, 3, 4, 5, 6, 6, 6, 6, 6}))
		s.broken = broken
		if l, err := openLog(s, entryID{8, 6}, addrTransport{}); !errors.Is(err, errBroken) {
			t.Errorf("with entry %d unreadable openLog returned %v, %v; want the read error", broken, l, err)
		}
	}
}

// openLog fails if the store returns an entry with another index than the requested one.
func TestOpenLogChecksIndexes(t *testing.T) {
	s := new(swappingStore)
	if err := s.StoreLogs(parseEntries(t, "1@1 2@1 3@1")); err != nil {
		t.Fatal(err)
	}
	if _, err := openLog(s, entryID{}, addrTransport{}); err == nil || !strings.Contains(err.Error(), "the store returned entry 3") {
		t.Errorf("got error %v, want one that names the wrong entry", err)
	}
}

type swappingStore struct{ InmemStore }

func (s *swappingStore) GetLog(index uint64, log *Log) error {
	err := s.InmemStore.GetLog(index, log)
	if index == 2 {
		log.Index = 3
	}
	return err
}

// openLog finds every change of term below the snapshot by bisection, so it reads only a few
// entries however long the log is.
func TestOpenLogBisects(t *testing.T) {
	const entries = 20_000
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 0))
		starts := map[uint64]bool{}
		for range rng.IntN(6) {
			starts[2+rng.Uint64N(entries-1)] = true
		}
		terms, term := make([]uint64, entries), uint64(1)
		want := "floor 1@1"
		for i := range terms {
			if starts[uint64(i)+1] {
				term += 1 + rng.Uint64N(3)
				want += fmt.Sprintf(" run %d@%d", i+1, term)
			}
			terms[i] = term
		}
		want += fmt.Sprintf(" last %d@%d durable %d", entries, term, entries)
		s := storeWith(t, entriesOf(terms))
		l, err := openLog(s, entryID{entries, term}, addrTransport{})
		if err != nil {
			t.Fatal(err)
		}
		if got := describeLog(l); got != want {
			t.Errorf("seed %d: %s, want %s", seed, got, want)
		}
		// A bisection takes at most 15 reads, because 2^15 > entries.
		if most := 2 + (1+len(starts))*15; s.gets > most {
			t.Errorf("seed %d: %d changes of term took %d reads, want %d at most", seed, len(starts), s.gets, most)
		}
	}
}

// openLog finds every configuration above the snapshot, in the encoding of any protocol version.
func TestOpenLogFindsConfigurations(t *testing.T) {
	three := Configuration{[]Server{{Voter, "a", "addr-a"}, {Voter, "b", "addr-b"}, {Nonvoter, "n", "addr-n"}}}
	peers, err := encodePeers(three, addrTransport{})
	if err != nil {
		t.Fatal(err)
	}
	entries := entriesOf([]uint64{1, 1, 1, 1, 1, 1})
	for _, i := range []int{1, 2, 5} {
		entries[i].Type, entries[i].Data = LogConfiguration, EncodeConfiguration(three)
	}
	entries[3].Type, entries[3].Data = LogAddPeerDeprecated, peers
	l, err := openLog(storeWith(t, entries), entryID{2, 1}, addrTransport{})
	if err != nil {
		t.Fatal(err)
	}
	got := ""
	for _, c := range l.configs {
		got += fmt.Sprintf("%d:%d/%d ", c.index, len(c.config.voters()), len(c.config.Servers))
	}
	if want := "3:2/3 4:2/2 6:2/3 "; got != want {
		t.Errorf("configurations %s, want %s", got, want)
	}

	entries[4].Type, entries[4].Data = LogConfiguration, []byte("nonsense")
	if _, err := openLog(storeWith(t, entries), entryID{2, 1}, addrTransport{}); err == nil || !strings.Contains(err.Error(), "5@1") {
		t.Errorf("a configuration that cannot be read: error %v", err)
	}
}

// If the log contains the snapshot's last entry, the log continues the snapshot. A later entry with
// a lower term then means corruption. openLog must return an error, and must not discard the log as
// stale.
func TestOpenLogJoinedTermsGoingBack(t *testing.T) {
	l, err := openLog(storeWith(t, parseEntries(t, "2@2 3@2 4@1 5@1")), entryID{3, 2}, addrTransport{})
	if err == nil {
		t.Errorf("a corrupt log was opened: %s", describeLog(l))
	}
}

// A LogStore may modify the entries that it stores. raftLog.replace puts the modified entries into
// the in-memory log. Requests in flight keep the original entries.
func TestRaftLogReplace(t *testing.T) {
	var l raftLog
	l.append(entriesOf([]uint64{1, 1, 2}))
	held := l.recent(1, 3, 3, 1<<20)
	l.replace([]*Log{{Index: 2, Term: 1, Extensions: []byte("sealed")}, {Index: 3, Term: 1, Extensions: []byte("of a log that was given up")}, {Index: 9, Term: 2}})
	now := l.recent(1, 3, 3, 1<<20)
	if string(now[1].Extensions) != "sealed" || now[0] != held[0] || now[2] != held[2] {
		t.Errorf("the log has %v", now)
	}
	if len(held[1].Extensions) > 0 {
		t.Error("a request that was under way has changed")
	}
	if want := entriesSize(now); l.tailBytes != want {
		t.Errorf("the tail counts %d bytes, has %d", l.tailBytes, want)
	}
}

// raftLog.replace copies the slice of in-memory entries only once per call, even if the store has
// modified every entry.
func TestReplaceCopiesOnce(t *testing.T) {
	var l raftLog
	var entries []*Log
	for i := range uint64(1000) {
		entries = append(entries, &Log{Index: i + 1, Term: 1})
	}
	l.append(entries)
	if n := testing.AllocsPerRun(1, func() { l.replace(entries) }); n > 2 {
		t.Errorf("replace made %v allocations, want at most 2", n)
	}
}

// A follower hands durable entries to its FSM without copying them. Entries that the server already
// had while it was the leader are an exception, because requests in flight may still refer to them.
func TestRaftLogGivesAway(t *testing.T) {
	var l raftLog
	l.append(entriesOf([]uint64{1, 1, 1}))
	l.append([]*Log{{Index: 4, Term: 2}})
	l.lend() // The server stops being the leader here.
	l.append([]*Log{{Index: 5, Term: 3}, {Index: 6, Term: 3}, {Index: 7, Term: 3}})
	if l.giveAway(4, 4) || l.tail[0].Index != 1 {
		t.Error("an entry was given away that may be on its way to others")
	}
	if !l.giveAway(5, 6) || l.inMemory(6) || !l.inMemory(7) || l.tailBytes != entriesSize(l.tail) {
		t.Errorf("%v are left, of %d bytes", entriesString(l.tail), l.tailBytes)
	}
	if term, ok := l.term(5); !ok || term != 3 {
		t.Error("the log no longer knows the term of an entry that it gave away")
	}
}

// An idle log drops the array of its evicted entries, because even an empty slice of that array
// would keep the entries from being garbage collected.
func TestRaftLogAtRestFreesEvictedEntries(t *testing.T) {
	log, entry := new(raftLog), &Log{Index: 1, Term: 1, Data: make([]byte, 1<<10)}
	kept := weak.Make(entry)
	log.append([]*Log{entry})
	log.durable = 1
	log.evict(1)
	log.evictIfIdle()
	log.evictIfIdle()
	if runtime.GC(); kept.Value() != nil {
		t.Error("an idle log keeps an entry that it has evicted")
	}
	runtime.KeepAlive(log)
}

type limitedStore struct{ *InmemStore }

func (limitedStore) MaxEntrySize() int { return 4 }

// A server refuses what its store can't hold, whatever its role, and through a cache and a wrapper.
func TestEntryLimitOfTheStore(t *testing.T) {
	store := limitedStore{NewInmemStore()}
	cache, err := NewLogCache(1, store)
	must(t, err)
	for _, logs := range []LogStore{store, cache, struct{ *LogCache }{cache}} {
		n, err := newNode(testConfig(), new(journal), logs, store, NewInmemSnapshotStore(), addrTransport{})
		must(t, err)
		if got := n.entryLimit.Load(); got != 4 {
			t.Fatalf("%T: the limit is %d", logs, got)
		}
		applied := n.api.ApplyLog(Log{Data: []byte("fits"), Extensions: []byte("x")}, 0).Error()
		if _, _, proposed := n.api.Propose(t.Context(), []byte("large")); applied != ErrEntryTooLarge || proposed != ErrEntryTooLarge {
			t.Errorf("%T: ApplyLog returns %v, and Propose %v", logs, applied, proposed)
		}
	}
}
