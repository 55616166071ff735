package raft

import (
	"errors"
	"fmt"
	"math"
	"sync"

	"github.com/hashicorp/raft/internal/ring"
)

// cacheBytes limits the total size of the entries in a LogCache, as measured by logSize.
const cacheBytes = 64 << 20

// LogCache keeps the newest entries of a [LogStore] in memory, so that reading them does not reach the store. It is
// bounded by a number of entries and by 64 MiB, whichever is reached first. An entry is cached only after the store has
// stored it, and is evicted before the store deletes or overwrites it.
//
// It is safe for concurrent use if the store is.
type LogCache struct {
	store     LogStore
	monotonic bool

	// writing is the lock that serializes writes, so that the store and the cache see them in the same order.
	writing sync.Mutex

	mu     sync.RWMutex
	recent ring.Ring[Log]
}

// NewLogCache returns a cache that wraps store and holds up to capacity entries. It returns an error if capacity is less
// than 1.
func NewLogCache(capacity int, store LogStore) (*LogCache, error) {
	if capacity <= 0 {
		return nil, errors.New("capacity must be positive")
	}
	m, ok := store.(MonotonicLogStore)
	return &LogCache{
		store:     store,
		monotonic: ok && m.IsMonotonic(),
		recent:    ring.New(capacity, cacheBytes, logSize),
	}, nil
}

// IsMonotonic reports whether the underlying store forbids gaps between entries. It is false if that store does not
// implement [MonotonicLogStore].
func (c *LogCache) IsMonotonic() bool { return c.monotonic }

// FirstIndex returns the index of the oldest stored entry, or 0 if the log is empty.
func (c *LogCache) FirstIndex() (uint64, error) { return c.store.FirstIndex() }

// LastIndex returns the index of the newest stored entry, or 0 if the log is empty.
func (c *LogCache) LastIndex() (uint64, error) { return c.store.LastIndex() }

// GetLog reads the entry at an index into log, from memory if it is cached and otherwise from the store. The
// entry's Data may be shared with other callers: it must not be modified.
func (c *LogCache) GetLog(index uint64, log *Log) error {
	c.mu.RLock()
	e := c.recent.Get(index)
	c.mu.RUnlock()
	if e == nil {
		return c.store.GetLog(index, log)
	}
	*log = *e
	return nil
}

// ReadLogs calls visit with the entries first to last, in order, until visit returns false. It serves cached
// entries from memory, and the rest from the store.
func (c *LogCache) ReadLogs(first, last uint64, visit func(*Log) bool) error {
	for more := true; more && first <= last; {
		e, hi := c.lookup(first, last)
		if e != nil {
			more = visit(e)
			first++
			continue
		}
		err := ReadLogs(c.store, first, hi, func(e *Log) bool {
			more = visit(e)
			return more
		})
		if err != nil {
			return err
		}
		first = hi + 1
	}
	return nil
}

// lookup returns the cached entry at index first. If that entry is not cached, lookup returns nil and the index at which
// the run of uncached entries ends, capped at last.
func (c *LogCache) lookup(first, last uint64) (e *Log, missing uint64) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	e = c.recent.Get(first)
	if oldest, n, _ := c.recent.Contents(); n > 0 && first < oldest {
		last = min(last, oldest-1)
	}
	return e, last
}

// ReadsLogsOf tells a node whether it may read ranges of entries with ReadLogs: it returns the cache itself if
// the underlying store supports range reads, and nil otherwise.
func (c *LogCache) ReadsLogsOf() LogStore {
	if _, ok := rangesOf(c.store); !ok {
		return nil
	}
	return c
}

// StoreLog writes one entry to the underlying store and caches it.
func (c *LogCache) StoreLog(log *Log) error { return c.StoreLogs([]*Log{log}) }

// StoreLogs writes entries to the underlying store and caches them. Its error wraps that of the underlying store.
func (c *LogCache) StoreLogs(logs []*Log) error {
	c.writing.Lock()
	defer c.writing.Unlock()
	// Evict the overwritten entries first. After a failed write the store may have the old or the new ones, so
	// the cache must have neither.
	lowest := uint64(math.MaxUint64)
	for _, l := range logs {
		lowest = min(lowest, l.Index)
	}
	c.drop(lowest, math.MaxUint64)
	if err := c.store.StoreLogs(logs); err != nil {
		return &cachedStoreError{err}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range copyEntries(logs) {
		c.recent.Add(l.Index, l)
	}
	return nil
}

// DeleteRange deletes the entries in a range of indexes, including both ends, from the cache and the underlying
// store.
func (c *LogCache) DeleteRange(min, max uint64) error {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.drop(min, max)
	return c.store.DeleteRange(min, max)
}

func (c *LogCache) drop(min, max uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.recent.Drop(min, max)
}

// A cachedStoreError is a failure of the store under a LogCache.
type cachedStoreError struct{ err error }

func (e *cachedStoreError) Error() string {
	return fmt.Sprintf("unable to store logs within log store, err: %q", e.err)
}

func (e *cachedStoreError) Unwrap() error { return e.err }

// commitTracker returns s as a CommitTrackingLogStore, if it is one or is a LogCache around one; otherwise it
// returns nil and false. Writes through the result still pass through the cache.
func commitTracker(s LogStore) (CommitTrackingLogStore, bool) {
	if t, ok := s.(CommitTrackingLogStore); ok {
		return t, true
	}
	cache, ok := s.(*LogCache)
	if !ok {
		return nil, false
	}
	t, ok := commitTracker(cache.store)
	if !ok {
		return nil, false
	}
	return &trackingLogCache{cache, t}, true
}

// trackingLogCache is a log cache that also exposes its store's methods for persisting the commit index. If
// LogCache itself had these methods, it would claim commit tracking for every store.
type trackingLogCache struct {
	*LogCache
	tracker CommitTrackingLogStore
}

func (c *trackingLogCache) StageCommitIndex(index uint64) error {
	return c.tracker.StageCommitIndex(index)
}

func (c *trackingLogCache) GetCommitIndex() (uint64, error) { return c.tracker.GetCommitIndex() }
