package sharedlog

import (
	"hash/fnv"
	"slices"
	"sort"

	"github.com/hashicorp/raft/internal/wal"
)

// This file holds the in-memory index, which records where on the disk each group's live data is.
// Log.mu guards all of it.

// segment is a file of the log. Only the flusher changes its counters.
type segment struct {
	*wal.Segment
	size int64 // the offset in the file at which the last indexed record ends

	// live is an upper bound for the bytes that must be copied before the segment can be removed.
	// It includes the headers of operations. If headers counted as garbage, a log of tiny groups
	// would still appear to be mostly garbage after each copy, and cleaning would never stop.
	live int64
}

// group is the in-memory state of one Raft group in the shared log: the positions of its entries,
// and its stable values.
type group struct {
	name string
	salt uint64 // seeds the checksums of the group's entries

	// bounds is the index range that readers see; first is not durable while the group is in
	// Log.trimmed.
	bounds

	runs []run // where the entries are, sorted by index; changed only by durable operations

	held int64 // the size of the entries in runs

	values []byte   // the encoded stable values; replaced, never modified
	home   *segment // the segment that holds the values; nil if there are none
	open   bool     // the group has an open Store
}

// run holds the file positions, in ascending order, of consecutive log entries in one segment.
type run struct {
	in     *segment
	index  uint64 // the log index of the first entry
	frames []wal.Place
}

func (r run) next() uint64 { return r.index + uint64(len(r.frames)) }

func totalSize(frames []wal.Place) (size int64) {
	for _, p := range frames {
		size += int64(p.Size)
	}
	return size
}

func newGroup(name string) *group {
	hash := fnv.New64a()
	hash.Write([]byte(name))
	return &group{name: name, salt: hash.Sum64()}
}

// isEmpty reports whether the group has neither log entries nor stable values.
func (g *group) isEmpty() bool { return g.next == 0 && g.home == nil }

// overhead returns the maximum size in bytes of the header of one of the group's operations in the
// log, including the group's name.
func (g *group) overhead() int64 { return int64(maxOpHead + len(g.name)) }

// find returns the position in g.runs of the first run of consecutive entries that ends after
// index.
func (g *group) find(index uint64) int {
	return sort.Search(len(g.runs), func(i int) bool { return g.runs[i].next() > index })
}

// split makes sure that no run contains both index-1 and index, by dividing a run in two if
// necessary. It returns the position in g.runs of the first run that begins at or after index.
func (g *group) split(index uint64) int {
	i := g.find(index)
	if i == len(g.runs) || g.runs[i].index >= index {
		return i
	}
	r := g.runs[i]
	n := index - r.index
	g.runs[i].frames = r.frames[:n:n]
	g.runs = slices.Insert(g.runs, i+1, run{r.in, index, r.frames[n:]})
	r.in.live += g.overhead()
	return i + 1
}

// drop removes the entries [from, to) from the group's in-memory index, and returns the position in
// g.runs where they were.
func (g *group) drop(from, to uint64) int {
	i := g.split(from)
	j := g.split(to)
	for _, r := range g.runs[i:j] {
		size := totalSize(r.frames)
		r.in.live -= g.overhead() + size
		g.held -= size
	}
	g.runs = slices.Delete(g.runs, i, j)
	return i
}

// put adds the file positions of consecutive log entries to the group's in-memory index, replacing
// earlier positions of the same entries. The new positions must be in the last segment. put makes
// its own copy of r.frames.
func (g *group) put(r run) {
	i := g.drop(r.index, r.next())
	size := totalSize(r.frames)
	r.in.live += size
	g.held += size
	if i > 0 && g.runs[i-1].in == r.in && g.runs[i-1].next() == r.index {
		g.runs[i-1].frames = append(g.runs[i-1].frames, r.frames...)
		return
	}
	r.in.live += g.overhead()
	g.runs = slices.Insert(g.runs, i, run{r.in, r.index, slices.Clone(r.frames)})
}

// setValues replaces the group's encoded stable values in memory, and counts their bytes as live in
// the segment that now holds them.
func (g *group) setValues(in *segment, values []byte) {
	if g.home != nil {
		g.home.live -= g.overhead() + int64(len(g.values))
	}
	g.home, g.values = nil, nil
	if len(values) > 0 {
		g.home, g.values = in, slices.Clone(values)
		in.live += g.overhead() + int64(len(values))
	}
}

// firstMissing returns the index of the group's first log entry that no segment holds, or g.next if
// all are present.
func (g *group) firstMissing() uint64 {
	next := g.first
	for _, r := range g.runs {
		if r.index <= next {
			next = max(next, r.next())
		}
	}
	return next
}
