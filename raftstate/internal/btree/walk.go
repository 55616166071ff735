package btree

import (
	"cmp"
	"slices"
)

// This file has the loops over a tree. They merge its pending writes with its leaves.

// All is an iterator over the pairs, in the order of their keys.
func (t *Tree[K, V]) All(yield func(K, *V) bool) { t.walk(nil, false, yield) }

// From is like All, and starts at the first key that is not below low.
func (t *Tree[K, V]) From(low K, yield func(K, *V) bool) { t.walk(&low, false, yield) }

// Backward yields the pairs in descending order, from the last key that is not above *high, or all
// pairs if high is nil.
func (t *Tree[K, V]) Backward(high *K, yield func(K, *V) bool) { t.walk(high, true, yield) }

// First returns the lowest key and its value, which is nil if the tree is empty.
func (t *Tree[K, V]) First() (key K, value *V) {
	for key, value = range t.All {
		break
	}
	return key, value
}

// A walker is the state of a loop. Its methods return false once yield has.
type walker[K cmp.Ordered, V any] struct {
	step    int // 1 for ascending keys, and -1 for descending ones.
	pending *pendingWrites[K, V]
	next    int // The position of the next pending write, which is out of range if none is left.
}

// walk yields the pairs from *start on, or all pairs if start is nil.
func (t *Tree[K, V]) walk(start *K, isBackward bool, yield func(K, *V) bool) {
	if t.root == nil {
		return
	}
	w := walker[K, V]{step: 1, pending: &t.pending}
	if isBackward {
		w.step = -1
	}
	w.next = w.end(int(w.pending.numKeys))
	if start != nil {
		w.next = w.nearest(w.pending.search(*start))
	}
	for goesOn := w.visit(t.root, start, yield); goesOn && w.hasPending(); {
		goesOn = w.yieldPending(yield)
	}
}

// end returns the position at which the loop enters a list of n elements.
func (w *walker[K, V]) end(n int) int {
	if w.step < 0 {
		return n - 1
	}
	return 0
}

// nearest turns the result of a binary search into the position from which the loop goes on.
func (w *walker[K, V]) nearest(i int, found bool) int {
	if w.step < 0 && !found {
		return i - 1
	}
	return i
}

// visit yields the pairs of n from *start on, or all of them if start is nil, and the pending writes
// that come before them.
func (w *walker[K, V]) visit(n *node[K, V], start *K, yield func(K, *V) bool) bool {
	i := w.end(len(n.keys))
	if n.isLeaf() {
		if start != nil {
			i = w.nearest(slices.BinarySearch(n.keys, *start))
		}
		return w.visitLeaf(n, i, yield)
	}
	if start != nil {
		i = n.childFor(*start)
	}
	for ; 0 <= i && i < len(n.children); i += w.step {
		if !w.visit(n.children[i], start, yield) {
			return false
		}
		start = nil
	}
	return true
}

// visitLeaf is like visit, from the position i of a leaf on.
func (w *walker[K, V]) visitLeaf(n *node[K, V], i int, yield func(K, *V) bool) bool {
	keys, values, step := n.keys, n.values, w.step
	last := len(keys) - 1 - w.end(len(keys))
	for {
		// Yield the pairs up to the next pending write, if that falls into the leaf.
		stop, isReplaced := last+step, false
		meetsWrite := w.hasPending() && step*cmp.Compare(w.pending.at(w.next).key, keys[last]) <= 0
		if meetsWrite {
			stop, isReplaced = slices.BinarySearch(keys, w.pending.at(w.next).key)
			stop = w.nearest(stop, isReplaced)
		}
		for ; i != stop; i += step {
			if !yield(keys[i], values[i]) {
				return false
			}
		}
		if !meetsWrite {
			return true
		}
		if !w.yieldPending(yield) {
			return false
		}
		if isReplaced {
			i += step
		}
	}
}

func (w *walker[K, V]) hasPending() bool { return 0 <= w.next && w.next < int(w.pending.numKeys) }

// yieldPending passes the next pending write, and yields it unless it is a removal.
func (w *walker[K, V]) yieldPending(yield func(K, *V) bool) bool {
	next := w.pending.at(w.next)
	w.next += w.step
	return next.value == nil || yield(next.key, next.value)
}
