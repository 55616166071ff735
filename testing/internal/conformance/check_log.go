package conformance

import (
	"bytes"
	"math"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

func LogStoreSuite(open func(dir string) (raft.LogStore, error), o *Options) Suite {
	return BindChecks(logStoreChecks, func(p *Probe) *logProbe {
		l := &logProbe{openStore: newOpenStore(p, open, o), model: map[uint64]*raft.Log{}, touched: map[uint64]bool{}}
		m, ok := l.store.(raft.MonotonicLogStore)
		l.monotonic = ok && m.IsMonotonic()
		return l
	})
}

var logStoreChecks = []Check[*logProbe]{
	{
		"EmptyStore",
		"a store without entries has FirstIndex 0 and LastIndex 0, and GetLog returns exactly ErrLogNotFound",
		"NewRaft mistakes a new server for an old one, or a missing entry for a broken disk, and stops",
		func(l *logProbe) {
			l.touch(0, 1, 2, math.MaxUint64)
			l.verifyAndReopen()
		},
	},
	{
		"EveryField",
		"GetLog returns every field as it was stored: Index, Term, Type, Data, Extensions, and AppendedAt to the nanosecond, zero if it was zero",
		"servers read entries that differ from those that were replicated, and their FSMs diverge",
		(*logProbe).checkFields,
	},
	{
		"Killed",
		"entries that StoreLogs has stored survive if the process is killed without a Close",
		"a server that is killed forgets entries that it has acknowledged: a committed entry can be lost",
		func(l *logProbe) {
			l.put(1, 10, 1)
			l.kill()
			l.verify()
			l.put(11, 30, 2)
			l.kill()
			l.verify()
		},
	},
	{
		"Sizes",
		"the store accepts entries of any size, from empty Data to several MiB, also mixed in one batch",
		"a large committed command stops every server whose store refuses it",
		func(l *logProbe) {
			var batch []*raft.Log
			for i, size := range []int{0, 1, 4095, 4096, 65536, 1<<20 + 3, 3 << 20, 0} {
				e := LogEntry(uint64(i+1), 1)
				e.Data = Pattern(size, uint64(i))
				e.Extensions = Pattern(size/2, uint64(i)+100)
				batch = append(batch, e)
			}
			l.storeBatch(batch)
			l.verifyAndReopen()
		},
	},
	{
		"Batches",
		"StoreLogs stores all entries of a batch, whether it has one or a thousand; an empty batch changes nothing",
		"a follower acknowledges entries that its store does not have, so a committed entry can be lost",
		func(l *logProbe) {
			l.put(1, 1, 1)
			l.Must(l.store.StoreLogs(nil), "StoreLogs(nil)")
			l.Must(l.store.StoreLogs([]*raft.Log{}), "StoreLogs of an empty slice")
			l.verify()
			l.put(2, 1001, 2)
			l.verifyAndReopen()
			l.put(1002, 1003, 2)
			l.verifyAndReopen()
		},
	},
	{
		"OneByOne",
		"StoreLog appends one entry, and LastIndex reflects it at once",
		"the leader's log view and its store drift apart",
		func(l *logProbe) {
			for i := range uint64(20) {
				e := LogEntry(i+1, 1)
				l.record("StoreLog %d", e.Index)
				l.Must(l.store.StoreLog(e), "after %s", l.history())
				l.remember(e)
				l.verifyEnds()
			}
			l.verifyAndReopen()
		},
	},
	{
		"ReplaceSuffix",
		"after a suffix was deleted, a shorter or longer run of new entries can replace it",
		"entries of a deposed leader come back in place of committed ones",
		func(l *logProbe) {
			l.put(1, 10, 1)
			l.remove(4, 10)
			l.put(4, 5, 2)
			l.verifyAndReopen()
			l.remove(5, 5)
			l.put(5, 30, 3)
			l.verifyAndReopen()
		},
	},
	{
		"Overwrite",
		"storing an existing index overwrites that entry and keeps its neighbours; a MonotonicLogStore may instead refuse and stay unchanged",
		"entries of a deposed leader stay in place of committed ones",
		(*logProbe).checkOverwrite,
	},
	{
		"Gap",
		"new entries may leave a gap after the last stored entry; a MonotonicLogStore instead refuses them and stays unchanged",
		"after an installed snapshot entries can't be stored, or a store that counts on consecutive entries returns the wrong ones",
		(*logProbe).checkGap,
	},
	{
		"StartElsewhere",
		"a new or emptied store accepts entries that begin at any higher index",
		"a server that got a snapshot can never store an entry again",
		func(l *logProbe) {
			l.put(1<<40, 1<<40+3, 7)
			l.verifyAndReopen()
			l.remove(1<<40, 1<<40+3)
			l.verifyAndReopen()
			l.put(1<<41, 1<<41+2, 8)
			l.verifyAndReopen()
			l.remove(1<<41, 1<<41+2)
			l.put(1<<42, 1<<42, 9)
			l.verifyAndReopen()
		},
	},
	{
		"StableKeys",
		"a store that is also a StableStore keeps those keys apart from its entries",
		"FirstIndex or LastIndex returns the bytes of a key's name, or compaction deletes the server's vote",
		(*logProbe).checkStableKeys,
	},
	{
		"DeletePrefix",
		"DeleteRange of a prefix deletes exactly that range, both ends included",
		"compaction deletes entries that followers still need, or none",
		func(l *logProbe) {
			l.put(1, 20, 1)
			l.remove(1, 1)
			l.verifyEnds()
			l.remove(2, 10)
			l.verifyAndReopen()
			l.put(21, 22, 1)
			l.verifyAndReopen()
		},
	},
	{
		"DeleteSuffix",
		"DeleteRange of a suffix deletes exactly that range, both ends included",
		"entries that the leader does not have remain, or committed entries are deleted",
		func(l *logProbe) {
			l.put(1, 20, 1)
			l.remove(20, 20)
			l.verifyEnds()
			l.remove(11, 19)
			l.verifyAndReopen()
			l.put(11, 12, 2)
			l.verifyAndReopen()
		},
	},
	{
		"DeleteAll",
		"DeleteRange of all entries leaves an empty store",
		"an old log comes back below an installed snapshot",
		func(l *logProbe) {
			l.put(5, 20, 1)
			l.remove(5, 20)
			l.verifyAndReopen()
			l.put(21, 22, 1)
			l.verifyAndReopen()
		},
	},
	{
		"DeleteNothing",
		"DeleteRange of an empty range, or where there are no entries, is no error and deletes nothing",
		"a server stops with a store error although nothing is wrong",
		func(l *logProbe) {
			l.remove(1, 1)
			l.remove(3, 2)
			l.put(5, 9, 1)
			l.remove(8, 7)
			l.remove(1, 4)
			l.remove(10, 20)
			l.verifyAndReopen()
		},
	},
	{
		"DeleteBeyondTheEnds",
		"DeleteRange may reach beyond the first and the last entry",
		"a server stops with a store error, or keeps entries that it has deleted",
		func(l *logProbe) {
			l.put(5, 20, 1)
			l.remove(1, 7)
			l.verifyEnds()
			l.remove(18, 1000)
			l.verifyAndReopen()
			l.remove(1, 1000)
			l.verifyAndReopen()
		},
	},
	{
		"DeleteMany",
		"DeleteRange works on thousands of entries",
		"compaction of a long log fails or leaves a part behind",
		func(l *logProbe) {
			l.put(1, 3000, 1)
			l.remove(1, 2000)
			l.verifyEnds()
			l.remove(2500, 3000)
			l.verifyAndReopen()
		},
	},
	{
		"CallersSlice",
		"the caller may reuse the slice given to StoreLogs, and the Log filled by GetLog, once the call returns",
		"entries change in the store after they were acknowledged",
		(*logProbe).checkAliasing,
	},
	{
		"ReusedLog",
		"GetLog overwrites every field of the Log that it is given",
		"an entry without Data or Extensions is applied with those of another one",
		func(l *logProbe) {
			full, bare := LogEntry(1, 1), &raft.Log{Index: 2, Term: 1}
			l.storeBatch([]*raft.Log{full, bare})
			for range 2 {
				got := *LogEntry(77, 7)
				l.Must(l.store.GetLog(2, &got), "GetLog(2)")
				if diff := diffLog(&got, bare); diff != "" {
					l.Errorf("GetLog(2) into a Log that was used before: %s", diff)
				}
				l.reopen()
			}
		},
	},
	{
		"ReusedLogKeepsData",
		"GetLog does not write into the Data or Extensions that the given Log had before",
		"the Data of an entry that is still in use, for example in a LogCache, is overwritten with another entry's Data",
		func(l *logProbe) {
			l.put(1, 2, 1)
			before := Pattern(1000, 1)
			got := raft.Log{Data: before, Extensions: before}
			l.Must(l.store.GetLog(1, &got), "GetLog(1)")
			if !bytes.Equal(before, Pattern(1000, 1)) {
				l.Errorf("GetLog(1) has written into the slice that was in Log.Data before")
			}
		},
	},
	{
		"Ranges",
		"ReadLogs visits the same entries as GetLog, in order from first to last; it returns nil after last or when visit returns false, and exactly ErrLogNotFound at the first missing entry",
		"a server starts with a log that has a gap, or its FSM is given other entries than those that were committed",
		(*logProbe).checkRanges,
	},
	{
		"RandomOperations",
		"after any sequence of appends and deletions the store has the expected entries, also after reopening",
		"a server continues with a log that differs from the one it has acknowledged",
		(*logProbe).checkRandom,
	},
	{
		"ReadersBesideAWriter",
		"GetLog, ReadLogs, FirstIndex and LastIndex may be called while one goroutine writes; a stored entry that is not being deleted reads back intact",
		"replication to a follower reads a torn entry, or none, and the FSMs diverge",
		(*logProbe).checkConcurrency,
	},
	{
		"CommitIndex",
		"StageCommitIndex takes effect with the next StoreLogs, and GetCommitIndex returns it from then on, also after the store was opened again",
		"RestoreCommittedLogs restores less than it could, or nothing",
		(*logProbe).checkCommitIndex,
	},
	{
		"CommitIndexWithoutEntries",
		"a commit index that was staged, but not followed by StoreLogs, is not durable",
		"after a restart, uncommitted entries count as committed and are applied",
		func(l *logProbe) {
			tracker := l.tracker()
			l.put(1, 5, 1)
			l.Must(tracker.StageCommitIndex(6), "StageCommitIndex")
			if l.volatile {
				l.Skipf("the store is in memory")
			}
			l.reopen()
			l.verifyCommitIndex(0)
			l.put(6, 9, 2)
			l.verifyCommitIndex(0)
		},
	},
}

func (l *logProbe) checkFields() {
	at := time.Date(2024, 5, 17, 12, 34, 56, 789_012_345, time.UTC)
	for i, e := range []raft.Log{
		{},
		{Term: 1},
		{Term: math.MaxUint64, Data: []byte("data")},
		{Term: 1 << 33, Extensions: []byte("extensions")},
		{Data: []byte{}, Extensions: []byte{}},
		{Data: Pattern(256, 1), Extensions: Pattern(300, 2)},
		{Data: bytes.Repeat([]byte{0}, 20), Extensions: bytes.Repeat([]byte{255}, 20)},
		{Type: raft.LogNoop},
		{Type: raft.LogAddPeerDeprecated, Data: []byte("peers")},
		{Type: raft.LogRemovePeerDeprecated, Data: []byte("peers")},
		{Type: raft.LogBarrier},
		{Type: raft.LogConfiguration, Data: []byte("configuration")},
		{AppendedAt: at},
		{AppendedAt: at.Truncate(time.Second)},
		{AppendedAt: at.In(time.FixedZone("east", 5*3600))},
		{Term: 3, Type: raft.LogConfiguration, Data: []byte("d"), Extensions: []byte("e"), AppendedAt: at},
	} {
		e.Index = uint64(i + 1)
		l.storeBatch([]*raft.Log{&e})
	}
	l.verifyAndReopen()
}

func (l *logProbe) checkOverwrite() {
	l.put(1, 6, 1)
	if l.monotonic {
		err := l.store.StoreLogs(logEntries(3, 4, 2))
		if err == nil {
			l.Skipf("the store is monotonic and has its own way to overwrite")
		}
		l.verifyAndReopen()
		return
	}
	l.put(3, 4, 2)
	l.verifyAndReopen()
	l.put(6, 9, 3)
	l.verifyAndReopen()
}

func (l *logProbe) checkGap() {
	l.put(1, 3, 1)
	if l.monotonic {
		for _, batch := range [][]*raft.Log{
			logEntries(5, 6, 1),
			{LogEntry(4, 1), LogEntry(6, 1)},
		} {
			if err := l.store.StoreLogs(batch); err == nil {
				l.Errorf("after %s the store took the entries %d to %d", l.history(), batch[0].Index, batch[1].Index)
			}
			l.verifyAndReopen()
		}
		return
	}
	l.put(10, 12, 2)
	l.touch(4, 5, 9)
	l.verifyAndReopen()
	l.remove(1, 5)
	l.verifyAndReopen()
	l.remove(11, 12)
	l.verifyAndReopen()
}

func (l *logProbe) checkAliasing() {
	batch := logEntries(1, 3, 1)
	l.storeBatch(batch)
	clear(batch)

	var got raft.Log
	l.Must(l.store.GetLog(2, &got), "GetLog(2)")
	got.Index, got.Term, got.Type = 99, 99, 99
	got.Data, got.Extensions, got.AppendedAt = nil, nil, time.Time{}
	l.verifyAndReopen()
}

// checkRanges reads every range of a short log, both fully and with an early stop. The other checks
// exercise ReadLogs too, through verify.
func (l *logProbe) checkRanges() {
	l.ranges() // skips the check unless the store is a RangeLogStore
	verify := func(low, high uint64) {
		for first := low; first <= high && !l.Failed(); first++ {
			for last := first - 1; last <= high; last++ {
				for enough := range int(last-first) + 3 {
					l.verifyRange(first, last, enough+1)
				}
			}
		}
	}
	verify(1, 3)
	l.put(5, 9, 1)
	l.put(10, 13, 2)
	verify(4, 14)
	l.remove(5, 6)
	l.remove(13, 13)
	verify(4, 14)
	l.reopen()
	verify(4, 14)
	if !l.monotonic {
		l.put(15, 17, 3)
		verify(11, 18)
	}
}

// checkRandom compares the store with a map under random operations of the kinds that raft uses:
// append, delete a suffix, delete a prefix, and restart at a higher index.
func (l *logProbe) checkRandom() {
	const seed, operations = 1, 150
	rng := rand.New(rand.NewPCG(seed, 0))
	for term := uint64(1); term <= operations && !l.Failed(); term++ {
		first, last := l.ends()
		switch n := uint64(rng.IntN(10)); {
		case last == 0:
			start := l.highest + 1 + n*n
			l.put(start, start+n, term)
		case n < 5:
			l.put(last+1, last+1+n*n, term)
		case n < 7:
			from := first + rng.Uint64N(last-first+1)
			l.remove(from, last)
		case n < 8:
			l.remove(first, first+rng.Uint64N(last-first+1))
		case n < 9 && rng.IntN(5) == 0:
			l.remove(first, last)
		default:
			l.verify()
			l.reopen()
		}
		l.verifyEnds()
	}
	l.verify()
}

// checkConcurrency appends entries and deletes at both ends of the log, while concurrent readers
// verify the entries that must exist.
func (l *logProbe) checkConcurrency() {
	const (
		rounds = 20
		batch  = 8
		keep   = 40 // entries that stay when a prefix is deleted
		redone = 4  // entries that are deleted from the end, and written anew
	)
	// At any moment, the store must contain every index in [low, high], and no index outside (gone,
	// top].
	var low, high, gone, top atomic.Uint64
	var stop atomic.Bool
	low.Store(1)

	look := func() {
		before := high.Load()
		last, err := l.store.LastIndex()
		switch after := top.Load(); {
		case err != nil:
			l.Errorf("LastIndex beside a writer: %v", err)
		case last < before || last > after:
			l.Errorf("LastIndex beside a writer is %d, but %d is stored and nothing above %d", last, before, after)
		}
		before = gone.Load()
		first, err := l.store.FirstIndex()
		switch after := low.Load(); {
		case err != nil:
			l.Errorf("FirstIndex beside a writer: %v", err)
		case before > 0 && first <= before || first > after:
			l.Errorf("FirstIndex beside a writer is %d, but %d is deleted and %d is not", first, before, after)
		}
	}
	read := func(rng *rand.Rand) {
		from, to := low.Load(), high.Load()
		if to < from {
			return
		}
		index := from + rng.Uint64N(to-from+1)
		var got raft.Log
		err := l.store.GetLog(index, &got)
		switch {
		case err == raft.ErrLogNotFound && index < low.Load():
		case err != nil:
			l.Errorf("GetLog(%d) beside a writer, of an entry that is stored: %v", index, err)
		default:
			if diff := diffLog(&got, LogEntry(index, got.Term)); diff != "" {
				l.Errorf("GetLog(%d) beside a writer: %s", index, diff)
			}
		}
	}
	ranges, _ := ReadsRanges(l.store)
	readRange := func(rng *rand.Rand) {
		from, to := low.Load(), high.Load()
		if ranges == nil || to < from {
			return
		}
		from += rng.Uint64N(to - from + 1)
		next := from
		err := ranges.ReadLogs(from, to, func(got *raft.Log) bool {
			if diff := diffLog(got, LogEntry(next, got.Term)); diff != "" {
				l.Errorf("ReadLogs(%d, %d) beside a writer, at entry %d: %s", from, to, next, diff)
			}
			next++
			return true
		})
		switch {
		case err == raft.ErrLogNotFound && next < low.Load():
		case err != nil:
			l.Errorf("ReadLogs(%d, %d) beside a writer, of entries that are stored: %v at entry %d", from, to, err, next)
		case next != to+1:
			l.Errorf("ReadLogs(%d, %d) beside a writer has ended before entry %d", from, to, next)
		}
	}
	var readers []<-chan struct{}
	for i := range uint64(2) {
		readers = append(readers, l.Spawn(func() {
			rng := rand.New(rand.NewPCG(i, 0))
			for last := false; !last; { // one more pass after the writer has finished
				last = stop.Load() || l.Failed()
				look()
				read(rng)
				readRange(rng)
			}
		}))
	}
	defer func() {
		stop.Store(true)
		for _, done := range readers {
			<-done
		}
	}()

	next := uint64(1)
	for term := uint64(1); term <= rounds && !l.Failed(); term++ {
		top.Store(next + batch - 1)
		l.put(next, next+batch-1, term)
		next += batch
		// The entries after this index may be deleted by the code below.
		high.Store(next - 1 - redone)
		if first := low.Load(); next > first+2*keep {
			low.Store(next - keep)
			l.remove(first, next-keep-1)
			gone.Store(next - keep - 1)
		}
		l.remove(next-redone, next-1)
		l.put(next-redone, next-1, term+1000)
	}
	l.verify()
}

func (l *logProbe) checkCommitIndex() {
	tracker := l.tracker()
	l.verifyCommitIndex(0)
	l.put(1, 5, 1)
	l.verifyCommitIndex(0)

	l.Must(tracker.StageCommitIndex(7), "StageCommitIndex(7)")
	l.put(6, 9, 1)
	l.verifyCommitIndex(7)
	l.reopen()
	l.verifyCommitIndex(7)

	tracker = l.tracker()
	l.put(10, 12, 1)
	l.verifyCommitIndex(7)
	l.Must(tracker.StageCommitIndex(13), "StageCommitIndex(13)")
	l.put(13, 13, 1)
	l.verifyCommitIndex(13)
	l.remove(1, 8)
	l.verifyCommitIndex(13)
	l.reopen()
	l.verifyCommitIndex(13)
	l.verify()
}

// checkStableKeys stores a vote beside entries. A store that has both in one sorted key space shows
// that at one of the log's ends, depending on how it encodes indexes.
func (l *logProbe) checkStableKeys() {
	stable, ok := l.store.(raft.StableStore)
	if !ok {
		l.Skipf("the store is not a StableStore")
	}
	l.record("stored a term and a vote")
	l.Must(stable.SetUint64([]byte("CurrentTerm"), 7), "SetUint64")
	l.Must(stable.Set([]byte("LastVoteCand"), []byte("candidate")), "Set")
	l.verifyAndReopen()
	l.put(1, 5, 7)
	l.verifyAndReopen()
	l.remove(1, 5)
	l.verifyAndReopen()
	if term, err := l.store.(raft.StableStore).GetUint64([]byte("CurrentTerm")); term != 7 || err != nil {
		l.Errorf("after %s: CurrentTerm is %d, error %v, want 7", l.history(), term, err)
	}
}
