package raft

import (
	"sort"
	"time"

	"github.com/hashicorp/raft/internal/telemetry/metrics"
)

// deleter compacts the LogStore in chunks of a few milliseconds, so that it hardly delays an append.
//
// In an LSM tree, FirstIndex steps over every deleted key, and may take half a second. So the
// deleter keeps track of the first index, and checks it by reading entries, because a store may
// delete more or less than it was asked to. If that check fails, it calls FirstIndex, but only once
// in a compaction, as hashicorp/raft does.
type deleter struct {
	logs LogStore

	// The last chunk began at lastFirst, and the log should now begin at next.
	lastFirst, next uint64

	gapEnd    uint64 // the store may lack entries up to this index, although it has earlier ones
	isTrusted bool   // in this compaction, FirstIndex has shown that deleted entries stay readable
	isUnsure  bool   // a read for this chunk has failed with another error than "not found"

	// The measurements that choose the size of the next chunk.
	writeTook     time.Duration // the duration of the last batch write
	appended      uint64        // the number of entries appended while the next chunk was waiting
	chunk         uint64        // the minimum number of entries in the next chunk
	lastSize      uint64        // the number of entries in the last chunk
	lastTook      time.Duration // how much longer the last chunk took than a batch write
	deletesAtOnce bool          // the store deletes many entries about as fast as a few
}

const (
	minChunk    = 64
	maxChunk    = 16384
	chunkTarget = 4 * time.Millisecond
)

// expectFirst notes where the store's log begins, or will begin once it has entries.
func (d *deleter) expectFirst(index uint64) { d.lastFirst, d.next = index, index }

// expectGap notes that entries up to index may be missing between others.
func (d *deleter) expectGap(index uint64) { d.gapEnd = index }

// deleteChunk deletes one chunk of the entries up to target, and reports whether more remain.
func (d *deleter) deleteChunk(target uint64) (more bool, err *StoreError) {
	defer func() { d.isTrusted = d.isTrusted && more }()
	start := time.Now()
	d.isUnsure = false
	first, isKnown := d.findFirst()
	if !isKnown || d.isUnsure {
		if first, err = d.askFirst(target); err != nil {
			return false, err
		}
		isKnown = first == d.next
		d.isTrusted = isKnown && d.has(first-1)
	}
	if first > target {
		d.expectFirst(first)
		return false, nil
	}
	hi := target // a store that deletes whole files is quick, and would need FirstIndex for each chunk
	if isKnown && !d.isUnsure {
		hi = min(target, first+d.chunkSize()-1)
	}
	finding := time.Since(start)
	if e := d.logs.DeleteRange(first, hi); e != nil {
		return false, &StoreError{"delete", first, e}
	}
	metrics.MeasureSince([]string{"raft", "compactLogs"}, start)
	d.lastFirst, d.next = first, hi+1
	d.adapt(hi-first+1, finding, time.Since(start)-d.writeTook, hi < target)
	return hi < target, nil
}

// findFirst finds the first index by reading entries. It fails if the log begins later than
// expected, if the last chunk has had no effect, or if a gap could pass for the log's beginning.
func (d *deleter) findFirst() (first uint64, isKnown bool) {
	switch {
	case d.lastFirst <= d.gapEnd && d.gapEnd < d.next:
		return 0, false
	case d.isTrusted:
		return d.next, true
	case !d.has(d.next):
		return 0, false
	case !d.has(d.next - 1):
		return d.next, true
	case d.lastFirst == d.next || d.has(d.lastFirst):
		return 0, false
	}
	gone := sort.Search(int(d.next-d.lastFirst), func(i int) bool { return d.has(d.lastFirst + uint64(i)) })
	return d.lastFirst + uint64(gone), true
}

// askFirst asks the store for its first index. For an empty store it returns the index after target.
func (d *deleter) askFirst(target uint64) (uint64, *StoreError) {
	if last, err := d.logs.LastIndex(); err == nil && last == 0 {
		return target + 1, nil // some stores report a first index of 1 when empty
	}
	switch first, err := d.logs.FirstIndex(); {
	case err != nil:
		return 0, &StoreError{"get", 0, err}
	case first == 0:
		return target + 1, nil
	default:
		return first, nil
	}
}

// chunkSize returns the number of entries in the next chunk. That is more than were appended since
// the last one. Otherwise compaction might never catch up, and Raft.Snapshot would wait forever.
func (d *deleter) chunkSize() uint64 {
	if d.deletesAtOnce {
		return 8 * d.lastSize
	}
	return max(d.chunk, 2*d.appended)
}

// adapt learns from a chunk, so that the next takes a few milliseconds longer than a batch write.
// finding is the part of took that went into finding the first index, which no size changes.
func (d *deleter) adapt(size uint64, finding, took time.Duration, hasMore bool) {
	isSlow := took > 2*chunkTarget
	// If the time of a delete hardly depends on its size, small chunks only multiply that time.
	largerIsAsFast := size >= 2*d.lastSize && took < d.lastTook*3/2
	smallerIsAsSlow := size <= d.lastSize/2 && took > d.lastTook*3/4
	d.deletesAtOnce = hasMore && isSlow && (largerIsAsFast || smallerIsAsSlow)
	d.lastSize, d.lastTook, d.appended = size, took, 0
	switch {
	case took-finding < chunkTarget/2:
		d.chunk = min(2*d.chunk, maxChunk)
	case isSlow && d.chunk == minChunk:
		d.chunk = 2 * minChunk // test whether a larger chunk is just as fast
	case isSlow:
		d.chunk = max(d.chunk/2, minChunk)
	}
}

// has reports whether the store can read the entry at index. A failed read proves no deletion, so it
// makes the deleter unsure.
func (d *deleter) has(index uint64) bool {
	if index == 0 {
		return false
	}
	err := d.logs.GetLog(index, new(Log))
	d.isUnsure = d.isUnsure || err != nil && !isNotFound(err)
	return err == nil
}
