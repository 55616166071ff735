package pacing

import (
	"slices"
	"sort"
)

// A LogSize knows how many bytes the ranges of a Raft log have. It keeps no size for each entry,
// but the sums of pieces, and assumes that the entries of one piece are alike. Entries that were
// never added count as unknown. The zero Log knows no entry.
type LogSize struct {
	starts []point // where each piece begins; a piece ends where the next begins
	last   point   // where the newest piece ends
}

// A point is the end of the entry at index. Only the differences between offsets have a meaning.
type point struct {
	index  uint64
	offset int64
}

// pieceSize is the most bytes of a piece with several entries. So it bounds each error of a Log.
const pieceSize = 256 << 10

// Add records the size of the entry after the last one.
func (l *LogSize) Add(index uint64, size int) {
	end := l.last.offset + int64(size)
	if n := len(l.starts); n == 0 || end-l.starts[n-1].offset > pieceSize {
		l.starts = append(l.starts, point{index - 1, l.last.offset})
	}
	l.last = point{index, end}
}

// AddBefore records the entries of another Log, whose last entry precedes the first of this one.
func (l *LogSize) AddBefore(older LogSize) {
	if len(l.starts) == 0 {
		*l = older
		return
	}
	l.starts = slices.Concat(older.starts, l.starts)
	shift := l.starts[len(older.starts)].offset - older.last.offset
	for i := range older.starts {
		l.starts[i].offset += shift
	}
}

// DropAfter forgets the entries after index.
func (l *LogSize) DropAfter(index uint64) {
	if index < l.last.index {
		l.last, l.starts = point{index, l.offset(index)}, l.starts[:l.piecesBefore(index)]
	}
}

// DropThrough forgets the pieces that have no entry after index.
func (l *LogSize) DropThrough(index uint64) { l.starts = l.starts[max(l.piecesBefore(index+1), 1)-1:] }

// BytesAfter returns the size of the known entries after index.
func (l *LogSize) BytesAfter(index uint64) int64 { return l.last.offset - l.offset(index) }

// Newest returns how many of the newest entries it takes to make up the given bytes. If the known
// entries are not enough, the result is their number.
func (l *LogSize) Newest(bytes int64) (entries uint64, isEnough bool) {
	if len(l.starts) == 0 {
		return 0, bytes == 0
	}
	offset := l.last.offset - bytes
	n := sort.Search(len(l.starts), func(i int) bool { return l.starts[i].offset > offset })
	if n == 0 {
		return l.last.index - l.starts[0].index, false
	}
	from, to := l.piece(n - 1)
	within := (offset - from.offset) * int64(to.index-from.index) / max(to.offset-from.offset, 1)
	return l.last.index - from.index - uint64(within), true
}

// offset estimates the offset at which the entry at index ends.
func (l *LogSize) offset(index uint64) int64 {
	n := l.piecesBefore(index)
	switch {
	case len(l.starts) == 0 || index >= l.last.index:
		return l.last.offset
	case n == 0:
		return l.starts[0].offset
	}
	from, to := l.piece(n - 1)
	return from.offset + (to.offset-from.offset)*int64(index-from.index)/int64(to.index-from.index)
}

// piecesBefore returns how many pieces have an entry up to index.
func (l *LogSize) piecesBefore(index uint64) int {
	return sort.Search(len(l.starts), func(i int) bool { return l.starts[i].index >= index })
}

func (l *LogSize) piece(i int) (from, to point) {
	if i == len(l.starts)-1 {
		return l.starts[i], l.last
	}
	return l.starts[i], l.starts[i+1]
}
