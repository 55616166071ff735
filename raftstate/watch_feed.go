package raftstate

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"unsafe"

	"github.com/hashicorp/raft/raftstate/internal/btree"
)

// This file hands the changes of one Map to its watchers.
//
// A feed compares each copy of the Map with the previous one, and wakes the watchers in whose ranges
// a key has changed. It queues nothing. A watcher only remembers the copy from before its first
// unseen change. If it has missed further copies when it wakes, it compares that one with the
// newest, and shares the result with those that have the same range and are as far behind.

// A feed has the newest copy of a Map, and the watchers of that Map.
type feed[S any, K cmp.Ordered, V any] struct {
	stateCodec *codec
	offset     uintptr // The position of the Map in the state.

	advancing sync.Mutex // It orders the calls of advance, which compares without mu, and guards picks.
	picks     map[unsafe.Pointer]*pick[S, K, V]

	mu       sync.Mutex
	newest   *round[K, V]
	state    *S             // The whole state of the newest round, which never changes.
	watchers *watcher[K, V] // The root of their tree.
	numAdded uint64

	err     atomic.Pointer[error]
	running context.Context // It ends when the feed has failed.
	stop    context.CancelFunc
}

func newFeed[S any, K cmp.Ordered, V any](stateCodec *codec, offset uintptr) *feed[S, K, V] {
	f := &feed[S, K, V]{stateCodec: stateCodec, offset: offset, picks: map[unsafe.Pointer]*pick[S, K, V]{}}
	f.running, f.stop = context.WithCancel(context.Background())
	return f
}

// A round is a committed copy of the Map.
type round[K cmp.Ordered, V any] struct {
	view, index uint64 // The number of the state's view, and the log index that it reflects.
	rows        Map[K, V]

	previousView uint64
	changes      []btree.Difference[K, V] // The changes since the round of that view.

	merged sync.Map // The changes since earlier rounds, as functions, by mergeKey.
}

type mergeKey[K cmp.Ordered] struct {
	sinceView uint64
	keys      btree.Range[K]
}

// advance takes the Map of a view, unless it has that of a later one.
func (f *feed[S, K, V]) advance(v *view[S], index uint64) {
	f.advancing.Lock()
	defer f.advancing.Unlock()
	rows := *(*Map[K, V])(unsafe.Add(unsafe.Pointer(&v.State), f.offset))
	previous, next := f.newest, &round[K, V]{view: v.number, index: index, rows: rows}
	if previous != nil {
		if v.number < previous.view || v.number == previous.view && index <= previous.index {
			return
		}
		next.index, next.previousView = max(index, previous.index), previous.view
		next.changes = slices.Collect(rows.differences(&previous.rows, btree.Range[K]{}))
	}
	hasStrayed := f.checkPicks(v.State)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.newest, f.state = next, &v.State
	f.watchers.wakeFor(next.changes, previous)
	if hasStrayed {
		f.watchers.signalAll()
	}
}

// add adds a watcher, and returns its first update.
func (f *feed[S, K, V]) add(w *watcher[K, V]) Update[S, K, V] {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.numAdded++
	w.number, w.priority, w.highest = f.numAdded, rand.Uint64(), w.keys.High
	below, above := f.watchers.split(w)
	f.watchers = below.join(w).join(above)
	if f.failure() != nil {
		w.signal()
	}
	rows := f.newest.rows.In(Range[K]{w.keys})
	return Update[S, K, V]{f.newest.index, func(yield func(Change[K, V]) bool) {
		for key, value := range rows {
			if !yield(Change[K, V]{Key: key, New: value, HasNew: true}) {
				return
			}
		}
	}, f.copierOf(f.state)}
}

func (f *feed[S, K, V]) copierOf(state *S) func() S {
	c := f.stateCodec
	return func() S { return deepCopy(c, *state) }
}

func (f *feed[S, K, V]) remove(w *watcher[K, V]) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.watchers = f.watchers.without(w)
}

// take returns a watcher's next update. There is none if its changes have cancelled each other.
func (f *feed[S, K, V]) take(w *watcher[K, V]) (_ Update[S, K, V], hasChanges bool) {
	f.mu.Lock()
	seen, newest, state := w.seen, f.newest, f.state
	w.seen = nil
	f.mu.Unlock()
	if seen == nil { // Another watcher's pick has strayed.
		return Update[S, K, V]{}, false
	}
	changes, c := newest.changesSince(seen, w.keys), newest.rows.codec()
	return Update[S, K, V]{newest.index, func(yield func(Change[K, V]) bool) {
		for _, d := range changes {
			if !yield(changeOf(c, d)) {
				return
			}
		}
	}, f.copierOf(state)}, len(changes) > 0
}

// changesSince returns the changes in a range since an earlier round.
func (r *round[K, V]) changesSince(seen *round[K, V], keys btree.Range[K]) []btree.Difference[K, V] {
	if seen.view == r.previousView {
		return upTo(from(r.changes, keys), keys)
	}
	key := mergeKey[K]{seen.view, keys}
	merge, ok := r.merged.Load(key)
	if !ok {
		merge, _ = r.merged.LoadOrStore(key, sync.OnceValue(func() []btree.Difference[K, V] {
			return slices.Collect(r.rows.differences(&seen.rows, keys))
		}))
	}
	return merge.(func() []btree.Difference[K, V])()
}

// from and upTo cut sorted changes where a range begins and ends.
func from[K cmp.Ordered, V any](changes []btree.Difference[K, V], keys btree.Range[K]) []btree.Difference[K, V] {
	return changes[sort.Search(len(changes), func(i int) bool { return !keys.BeginsAfter(changes[i].Key) }):]
}

func upTo[K cmp.Ordered, V any](changes []btree.Difference[K, V], keys btree.Range[K]) []btree.Difference[K, V] {
	return changes[:sort.Search(len(changes), func(i int) bool { return keys.EndsBefore(changes[i].Key) })]
}

// fail ends the feed and all its watchers. Only the first error counts.
func (f *feed[S, K, V]) fail(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.err.CompareAndSwap(nil, &err)
	f.stop()
	f.watchers.signalAll()
}

func (f *feed[S, K, V]) failure() error {
	if err := f.err.Load(); err != nil {
		return *err
	}
	return nil
}

// A watcher is one call of Watch. It is also a node of its feed's interval tree, a treap by the first
// key, so that a change visits few other watchers. The feed's mutex guards it.
type watcher[K cmp.Ordered, V any] struct {
	keys btree.Range[K]
	wake chan struct{} // The capacity is 1.
	seen *round[K, V]  // The round before the first unseen change, or nil if there is none.

	number, priority uint64 // The number orders the watchers with the same first key.
	left, right      *watcher[K, V]
	highest          btree.Bound[K] // The highest upper bound in this subtree.
}

func (w *watcher[K, V]) signal() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

func (w *watcher[K, V]) signalAll() {
	if w != nil {
		w.signal()
		w.left.signalAll()
		w.right.signalAll()
	}
}

// wakeFor wakes those idle watchers of a subtree that have one of the changes since a round.
func (w *watcher[K, V]) wakeFor(changes []btree.Difference[K, V], since *round[K, V]) {
	for ; w != nil && len(changes) > 0 && !w.highest.IsPassedBy(changes[0].Key); w = w.right {
		w.left.wakeFor(changes, since)
		changes = from(changes, w.keys)
		if w.seen == nil && len(changes) > 0 && !w.keys.EndsBefore(changes[0].Key) {
			w.seen = since
			w.signal()
		}
	}
}

func (w *watcher[K, V]) precedes(other *watcher[K, V]) bool {
	return cmp.Or(btree.CompareLow(w.keys.Low, other.keys.Low), cmp.Compare(w.number, other.number)) < 0
}

// with gives w new subtrees, and returns it.
func (w *watcher[K, V]) with(left, right *watcher[K, V]) *watcher[K, V] {
	w.left, w.right, w.highest = left, right, w.keys.High
	for _, child := range [...]*watcher[K, V]{left, right} {
		if child != nil {
			w.highest = btree.Higher(w.highest, child.highest)
		}
	}
	return w
}

// split divides a tree into the watchers that precede a new one, and the others.
func (w *watcher[K, V]) split(at *watcher[K, V]) (below, above *watcher[K, V]) {
	switch {
	case w == nil:
		return nil, nil
	case w.precedes(at):
		below, above = w.right.split(at)
		return w.with(w.left, below), above
	default:
		below, above = w.left.split(at)
		return below, w.with(above, w.right)
	}
}

// join returns one tree of two, where all watchers of w precede those of above.
func (w *watcher[K, V]) join(above *watcher[K, V]) *watcher[K, V] {
	switch {
	case w == nil || above == nil:
		return cmp.Or(w, above)
	case w.priority > above.priority:
		return w.with(w.left, w.right.join(above))
	default:
		return above.with(w.join(above.left), above.right)
	}
}

// without returns the tree without a watcher that it has.
func (w *watcher[K, V]) without(old *watcher[K, V]) *watcher[K, V] {
	switch {
	case w == old:
		return w.left.join(w.right)
	case w.precedes(old):
		return w.with(w.left, w.right.without(old))
	default:
		return w.with(w.left.without(old), w.right)
	}
}
