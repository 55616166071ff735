package raft

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/need"
)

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
