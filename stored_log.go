package raft

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sort"

	"github.com/hashicorp/raft/internal/pacing"
)

// This file is the node's view of its log, and reads that view from a LogStore at a start.
//
// R10: There is no gap between the snapshot and the log. A stored entry at or below the snapshot's
// index is never sent, applied or counted unless it has been verified against the snapshot.

// raftLog is the main loop's in-memory view of the log. It covers all accepted entries, durable or
// not, and never reads the disk. Terms never decrease along a log, so the first index of each term
// suffices to find the term of any entry.
//
//	    lastCompacted   snapshotEnd        durable       last
//	──────────●──────────────●────────────────●────────────●
//	unusable  │ term known   │ may be compacted            │
//	          └─ runs ───────┴──────────────── tail ───────┘
//
// Invariants, by index: lastCompacted ≤ snapshotEnd ≤ last and lastCompacted ≤ durable ≤ last. Also
// snapshotEnd ≤ durable, except while a new snapshot covers entries that are still being written.
// runs is ordered by index and term. tail, if not empty, ends with last. If the store has lost
// entries that the snapshot covers, the log consists of the snapshot alone.
type raftLog struct {
	snapshotEnd   entryID   // the last entry covered by the newest snapshot
	lastCompacted entryID   // the lowest entry whose term is known; the entries above it can be read
	runs          []termRun // where each term starts above lastCompacted
	last          entryID
	durable       uint64 // everything up to here is on disk: in a snapshot, or synced in the store

	// sizes has the bytes of the entries. After a start it may lack those up to the snapshot.
	sizes pacing.LogSize

	// hasCommands is true if a command has been appended after the snapshot that the log started
	// from when it was opened or last reset.
	hasCommands bool

	// damage is set if an entry above lastCompacted could not be read for sending to a follower.
	damage *StoreError

	tail      []*Log // the newest entries, cached in memory
	tailBytes int
	gone      goneBytes

	// Entries up to the index lent may still be used by requests in flight, see giveAway.
	lent uint64

	lastAtCheck uint64 // the last index at the previous call of evictIfIdle, to detect an idle log
}

// goneBytes is the size of the log entries that were evicted from the in-memory cache but are still
// kept alive by its backing array.
type goneBytes int

// termRun holds the index at which a sequence of log entries with the same term begins.
type termRun struct{ first, term uint64 }

// tailBudget limits the bytes of recent entries kept in memory. Entries that are not durable yet
// are kept even if they exceed the limit. The cache is most of a busy node's heap, so a smaller one
// also means more garbage collections.
const tailBudget = 12 << 20

// term returns the term of the entry at index, or false if index is below lastCompacted or beyond
// the last entry.
func (l *raftLog) term(index uint64) (uint64, bool) {
	if index < l.lastCompacted.index || index > l.last.index {
		return 0, false
	}
	i := sort.Search(len(l.runs), func(i int) bool { return l.runs[i].first > index })
	if i == 0 {
		return l.lastCompacted.term, true
	}
	return l.runs[i-1].term, true
}

// contains reports whether the log has an entry with the given index and term. The last compacted
// entry counts too.
func (l *raftLog) contains(id entryID) bool {
	term, ok := l.term(id.index)
	return ok && term == id.term
}

// lastStored returns the last entry that is in the LogStore, or that the snapshot covers.
func (l *raftLog) lastStored() entryID {
	if l.durable <= l.snapshotEnd.index {
		return l.snapshotEnd
	}
	term, _ := l.term(l.durable)
	return entryID{l.durable, term}
}

// mayGiveWayTo reports whether a snapshot that ends at entry id, and was sent in term sentIn, may
// replace the log. Entries of a term after sentIn must be kept: they may be committed, whereas a
// snapshot from Raft.Restore may be uncommitted.
func (l *raftLog) mayGiveWayTo(id entryID, sentIn uint64) bool {
	return l.last.term <= sentIn || l.contains(id)
}

// append adds entries to the end of the in-memory log. They must directly follow its last entry.
func (l *raftLog) append(entries []*Log) {
	if cap(l.tail)-len(l.tail) < len(entries) {
		l.moveTail(len(entries) + len(l.tail)/2)
	}
	for _, e := range entries {
		l.extend(idOf(e))
		l.sizes.Add(e.Index, logSize(e))
		l.hasCommands = l.hasCommands || e.Type == LogCommand
		l.tail = append(l.tail, e)
		l.tailBytes += logSize(e)
	}
	l.trim()
}

// moveTail copies the cached entries to a new array with capacity for n more. The tail is a queue
// in a slice, so it must move from time to time. Spare capacity makes moves rarer, but keeps
// dropped entries alive longer. The slots of dropped entries cannot simply be set to nil, because
// requests in flight still read the same array.
func (l *raftLog) moveTail(n int) {
	l.tail, l.gone = append(make([]*Log, 0, len(l.tail)+n), l.tail...), 0
}

// extend advances the in-memory log's last index and term by one entry, and notes where a new term
// begins. It does not keep the entry's data.
func (l *raftLog) extend(id entryID) {
	// Tested outside assert, whose arguments would allocate on every call.
	if id.index != l.last.index+1 || id.term < l.last.term {
		assert(false, "entry %v appended to a log that ends with %v", id, l.last)
	}
	if id.term != l.last.term {
		l.runs = append(l.runs, termRun{id.index, id.term})
	}
	l.last = id
}

// trim evicts the oldest durable entries from memory until the tail is within tailBudget.
func (l *raftLog) trim() { l.trimTo(tailBudget) }

func (l *raftLog) trimTo(budget int) {
	n, bytes := 0, 0
	for n < len(l.tail) && l.tailBytes-bytes > budget && l.tail[n].Index <= l.durable {
		bytes += logSize(l.tail[n])
		n++
	}
	if n > 0 {
		l.dropFirst(n, bytes)
	}
}

// dropFirst evicts the first n cached entries, whose total size is bytes. The backing array keeps
// evicted entries alive, so if they take too much memory the remaining entries are copied to a new
// array.
func (l *raftLog) dropFirst(n, bytes int) {
	l.tail = l.tail[n:]
	l.tailBytes -= bytes
	l.gone += goneBytes(bytes)
	if int(l.gone) > max(tailBudget, l.tailBytes) {
		l.moveTail(len(l.tail) / 2)
	}
}

// evictIfIdle frees the cached durable entries if nothing was appended since the previous call, a
// few seconds ago. A process may have hundreds of mostly idle logs, and lagging followers can be
// served from the store.
func (l *raftLog) evictIfIdle() {
	if l.lastAtCheck == l.last.index && (cap(l.tail) > 0 || l.gone > 0) {
		l.trimTo(0)
		l.moveTail(0)
	}
	l.lastAtCheck = l.last.index
}

// evict removes the entries up to an index, which must be durable, from the in-memory cache.
func (l *raftLog) evict(hi uint64) {
	if l.inMemory(hi) {
		n := int(hi-l.tail[0].Index) + 1
		l.dropFirst(n, entriesSize(l.tail[:n]))
	}
}

// lend is called when a leader steps down. It records that requests in flight may still use any
// entry now in the log.
func (l *raftLog) lend() { l.lent = l.last.index }

// giveAway evicts the entries up to index hi from the in-memory cache, so that the caller may
// modify entries lo to hi without copying them. The entries must be durable. If requests that this
// node sent as leader may still use entries lo to hi, giveAway does nothing and returns false.
func (l *raftLog) giveAway(lo, hi uint64) bool {
	if lo <= l.lent {
		return false
	}
	l.evict(hi)
	return true
}

// truncate removes the entry at index `from` and all later entries from the in-memory log. The
// store is not changed. Slices held by requests in flight are unaffected, because the next append
// allocates a new array.
func (l *raftLog) truncate(from uint64) {
	assert(from > l.lastCompacted.index, "truncating from %d at or below lastCompacted %v", from, l.lastCompacted)
	if from > l.last.index {
		return
	}
	term, _ := l.term(from - 1)
	l.last = entryID{from - 1, term}
	l.durable = min(l.durable, from-1)
	l.sizes.DropAfter(from - 1)
	for len(l.runs) > 0 && l.runs[len(l.runs)-1].first >= from {
		l.runs = l.runs[:len(l.runs)-1]
	}
	n := len(l.tail)
	for n > 0 && l.tail[n-1].Index >= from {
		l.tailBytes -= logSize(l.tail[n-1])
		n--
	}
	l.tail = l.tail[:n:n]
}

// replace substitutes the given entries for the cached ones with the same index and term. Slices
// held by requests in flight are unaffected.
func (l *raftLog) replace(entries []*Log) {
	l.tail = slices.Clone(l.tail)
	for _, e := range entries {
		if !l.inMemory(e.Index) || !l.contains(idOf(e)) {
			continue
		}
		i := e.Index - l.tail[0].Index
		l.tailBytes += logSize(e) - logSize(l.tail[i])
		l.tail[i] = e
	}
}

// reset empties the in-memory log, so that its next entry follows the given snapshot. The store is
// not changed.
func (l *raftLog) reset(snap entryID) {
	*l = raftLog{snapshotEnd: snap, lastCompacted: snap, last: snap, durable: snap.index}
}

// moveSnapshotEnd records that a snapshot ends at the given entry of the log.
func (l *raftLog) moveSnapshotEnd(id entryID) { l.snapshotEnd = id }

func (l *raftLog) entriesAfterSnapshot() uint64 {
	return l.last.index - min(l.last.index, l.snapshotEnd.index)
}

// bytesAfterSnapshot returns the size of the entries that the snapshot does not cover.
func (l *raftLog) bytesAfterSnapshot() int64 { return l.sizes.BytesAfter(l.snapshotEnd.index) }

// newestWithin returns how many of the newest entries have at most the given bytes together.
func (l *raftLog) newestWithin(bytes int64) uint64 {
	entries, exceed := l.sizes.Newest(bytes + 1)
	if exceed {
		entries--
	}
	return entries
}

// compact makes the entries up to index `to` unreadable in the in-memory log. It never goes
// beyond the snapshot's index. The term of the last compacted entry stays known. The store is not
// changed.
func (l *raftLog) compact(to uint64) {
	to = min(to, l.snapshotEnd.index)
	term, ok := l.term(to)
	if !ok || to <= l.lastCompacted.index {
		return
	}
	l.lastCompacted = entryID{to, term}
	l.sizes.DropThrough(to)
	if l.damage != nil && l.damage.Index <= to {
		l.damage = nil
	}
	n := 0
	for n < len(l.runs) && l.runs[n].first <= to {
		n++
	}
	l.runs = l.runs[n:]
}

// recent returns cached entries lo to hi, or nil if lo is not cached. It stops at maxEntries or
// maxBytes, but returns at least one.
func (l *raftLog) recent(lo, hi uint64, maxEntries, maxBytes int) []*Log {
	if len(l.tail) == 0 || lo < l.tail[0].Index || lo > l.last.index {
		return nil
	}
	i := int(lo - l.tail[0].Index)
	end := min(len(l.tail), i+maxEntries, i+int(hi-lo)+1)
	n, size := i, 0
	for n < end {
		size += logSize(l.tail[n])
		if n > i && size > maxBytes {
			break
		}
		n++
	}
	return l.tail[i:n:n]
}

// inMemory reports whether the entry at index lo is cached in memory.
func (l *raftLog) inMemory(lo uint64) bool {
	return len(l.tail) > 0 && lo >= l.tail[0].Index && lo <= l.last.index
}

// loadedLog is the state of the log as read from the LogStore at the start.
type loadedLog struct {
	raftLog
	configs []configEntry // the configurations in the entries after the snapshot
	first   uint64        // the first index in the store, or the one after the snapshot if it is empty
	stored  uint64        // the last index in the store
	joined  bool          // the store has the snapshot's last entry, or there is no snapshot
	stale   bool          // the stored entries do not continue the snapshot, and must be deleted
}

// errLogGap means that entries are missing between the snapshot and the end of the log.
var errLogGap = errors.New("the log does not continue from the snapshot")

// openLog builds the in-memory view of the stored log at startup: it scans the entries after the
// snapshot snap, and finds the terms of earlier ones by binary search. It does not modify the
// store.
//
// Entries up to the snapshot are usable only if the entry at the snapshot's index has the
// snapshot's term; otherwise they may come from a deposed leader (R10). Likewise, later entries
// count only if they continue the snapshot. That is the rule of [logbase.JointAt], applied while the
// entries are read. openLog also judges a log that ends at or below the snapshot, since a node must
// delete that one unless it can append to it.
func openLog(store LogStore, snap entryID, trans Transport) (*loadedLog, error) {
	first, err := store.FirstIndex()
	if err != nil {
		return nil, fmt.Errorf("failed to find first log: %w", err)
	}
	last, err := store.LastIndex()
	if err != nil {
		return nil, fmt.Errorf("failed to find last log: %w", err)
	}
	l := &loadedLog{first: first, stored: last, joined: snap.index == 0}
	l.reset(snap)
	if last == 0 {
		l.first = snap.index + 1
		return l, nil
	}
	if first <= snap.index && snap.index <= last {
		l.joined, err = l.joinBelow(store, first, snap)
		if err != nil || l.stale {
			return l, err
		}
	}
	if last <= snap.index {
		// Appending would leave a gap, which a MonotonicLogStore (possibly behind a wrapper)
		// rejects.
		l.stale = last < snap.index
		return l, nil
	}
	return l, l.joinAbove(store, last, trans)
}

// joinBelow reports whether the stored entry at the snapshot's index has the snapshot's term, and
// if so makes the earlier entries usable.
func (l *loadedLog) joinBelow(store LogStore, first uint64, snap entryID) (joined bool, err error) {
	at, err := getLog(store, snap.index)
	if isNotFound(err) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	if at.Term != snap.term {
		l.stale = true
		return false, nil
	}
	return true, l.findRuns(store, first, snap)
}

// findRuns finds the indexes at which the term changes in the stored log, between its first entry
// and the snapshot, and keeps them in memory.
func (l *loadedLog) findRuns(store LogStore, first uint64, snap entryID) error {
	e, err := getLog(store, first)
	if err != nil {
		return err
	}
	l.lastCompacted = idOf(e)
	return l.bisect(store, l.lastCompacted, snap)
}

// bisect finds, by binary search in the stored log, the first index of each term that starts after
// lo and at or before hi, and adds it to the in-memory log.
func (l *loadedLog) bisect(store LogStore, lo, hi entryID) error {
	if lo.term == hi.term || lo.index >= hi.index {
		return nil
	}
	if lo.index+1 == hi.index {
		l.runs = append(l.runs, termRun{hi.index, hi.term})
		return nil
	}
	e, err := getLog(store, lo.index+(hi.index-lo.index)/2)
	if isNotFound(err) { // the log has a gap, so the entries before it are unusable
		l.lastCompacted, l.runs = hi, nil
		return nil
	}
	if err != nil {
		return err
	}
	mid := idOf(e)
	if err := l.bisect(store, lo, mid); err != nil {
		return err
	}
	return l.bisect(store, mid, hi)
}

// joinAbove scans every entry after the snapshot, to collect configurations and to find any gap
// before the node uses the log. It keeps only the configurations in memory; other entries are read
// again when they are applied or sent. If the store lacks the entry at the snapshot's index, the
// later entries are accepted only if their terms are at least the snapshot's term.
func (l *loadedLog) joinAbove(store LogStore, last uint64, trans Transport) error {
	err := readEntriesAfter(store, l.snapshotEnd, last, func(e *Log) error {
		c, ok, err := entryConfiguration(e, trans)
		if ok {
			l.configs = append(l.configs, configEntry{e.Index, c})
		}
		if err == nil {
			l.extend(idOf(e))
			l.durable, l.hasCommands = e.Index, l.hasCommands || e.Type == LogCommand
			l.sizes.Add(e.Index, logSize(e))
		}
		return err
	})
	switch {
	case errors.Is(err, errTermWentBack) && !l.joined && l.last == l.snapshotEnd:
		l.stale = true
		return nil
	case isNotFound(err):
		return fmt.Errorf("%w: entry %d is missing between the snapshot at %d and the last entry %d; "+
			"%s", errLogGap, l.last.index+1, l.snapshotEnd.index, last, remedy)
	default:
		return err
	}
}

// errTermWentBack means that the terms in a stored log decrease, which no leader can have caused.
var errTermWentBack = errors.New("the log is damaged: terms never decrease in a valid log")

// readEntriesAfter calls visit with the entries after base up to last, in order. visit must not
// retain an entry. A missing entry or a decreasing term is an error.
func readEntriesAfter(logs LogStore, base entryID, last uint64, visit func(*Log) error) error {
	var refused error
	err := ReadLogs(logs, base.index+1, last, func(e *Log) bool {
		switch {
		case e.Index != base.index+1:
			refused = fmt.Errorf("failed to get log at index %d: the store returned entry %v", base.index+1, idOf(e))
		case e.Term < base.term:
			refused = fmt.Errorf("log at index %d has term %d after term %d: %w", e.Index, e.Term, base.term, errTermWentBack)
		default:
			refused = visit(e)
			base = idOf(e)
		}
		return refused == nil
	})
	switch {
	case refused != nil:
		return refused
	case err == nil && base.index < last:
		err = errOutOfOrder
	}
	if err != nil {
		return fmt.Errorf("failed to get log at index %d: %w", base.index+1, err)
	}
	return nil
}

// getLog reads an entry into a new Log, and checks that it has the requested index.
func getLog(logs LogStore, index uint64) (*Log, error) {
	e := new(Log)
	if err := logs.GetLog(index, e); err != nil {
		return nil, fmt.Errorf("failed to get log at index %d: %w", index, err)
	}
	if e.Index != index {
		return nil, fmt.Errorf("failed to get log at index %d: the store returned entry %v", index, idOf(e))
	}
	return e, nil
}

// storedTerm returns the term of a stored entry, or 0 if the store has no such entry.
func storedTerm(logs LogStore, index uint64) (uint64, error) {
	if index == 0 {
		return 0, nil
	}
	switch e, err := getLog(logs, index); {
	case err == nil:
		return e.Term, nil
	case isNotFound(err):
		return 0, nil
	default:
		return 0, err
	}
}

// hasOnlyBootstrap reports whether this server has no entry from a leader.
func (l *raftLog) hasOnlyBootstrap() bool { return l.last.index <= 1 }

// firstEntry returns the last entry that a server keeps when it starts over.
func (l *raftLog) firstEntry() entryID { return cmp.Or(l.snapshotEnd, entryID{1, bootstrapTerm}) }

func entriesSize(entries []*Log) (n int) {
	for _, e := range entries {
		n += logSize(e)
	}
	return n
}

// remedy is appended to every error about lost data. It tells the operator how to repair the
// server.
const remedy = "remove this server from the cluster and add it again empty; only if no other server has the data restore its files from a copy" +
	", or keep them and see what raftctl recover can save"
