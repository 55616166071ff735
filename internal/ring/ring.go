// Package ring is the ring buffer in which a LogCache keeps the newest entries of a log.
package ring

// Ring holds entries of type T with consecutive indexes. It limits both their number and their total size. It is not
// safe for concurrent use.
type Ring[T any] struct {
	slots    []*T   // the entry of index i is at i % len(slots)
	first, n uint64 // the ring holds n entries, starting at index first
	bytes    int
	maxBytes int
	sizeOf   func(*T) int
}

// New returns an empty ring for up to capacity entries and maxBytes bytes, as measured by sizeOf.
func New[T any](capacity, maxBytes int, sizeOf func(*T) int) Ring[T] {
	return Ring[T]{slots: make([]*T, capacity), maxBytes: maxBytes, sizeOf: sizeOf}
}

// Contents returns the index of the oldest entry, the number of entries, and their total size.
func (r *Ring[T]) Contents() (first, n uint64, bytes int) { return r.first, r.n, r.bytes }

func (r *Ring[T]) last() uint64 { return r.first + r.n - 1 }

func (r *Ring[T]) slot(index uint64) **T { return &r.slots[index%uint64(len(r.slots))] }

// Get returns the cached entry at index, or nil.
func (r *Ring[T]) Get(index uint64) *T {
	if index < r.first || index-r.first >= r.n {
		return nil
	}
	return *r.slot(index)
}

// Add appends e at index, evicting the oldest entries as needed. If e does not directly follow the cached entries, all
// of them are evicted.
func (r *Ring[T]) Add(index uint64, e *T) {
	if index != r.first+r.n {
		r.dropOldest(r.n)
		r.first = index
	}
	if r.n == uint64(len(r.slots)) {
		r.dropOldest(1)
	}
	*r.slot(index) = e
	r.n++
	r.bytes += r.sizeOf(e)
	for r.bytes > r.maxBytes {
		r.dropOldest(1)
	}
}

// Drop evicts the entries from index min to max, inclusive. If the ring has entries before min, Drop also evicts all
// entries after max, so that the remaining indexes stay consecutive.
func (r *Ring[T]) Drop(min, max uint64) {
	if min > max || r.n == 0 || max < r.first || min > r.last() {
		return
	}
	if min <= r.first && max < r.last() {
		r.dropOldest(max - r.first + 1)
		return
	}
	for r.n > 0 && r.last() >= min {
		r.release(r.last())
		r.n--
	}
}

// dropOldest evicts the k oldest entries.
func (r *Ring[T]) dropOldest(k uint64) {
	for ; k > 0; k-- {
		r.release(r.first)
		r.first++
		r.n--
	}
}

func (r *Ring[T]) release(index uint64) {
	p := r.slot(index)
	r.bytes -= r.sizeOf(*p)
	*p = nil
}
