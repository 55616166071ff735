package btree

import (
	"cmp"
	"sync/atomic"
)

// This file has the writes that leave the old tree as it is.
//
// Go has no hook on assignments, so such a write cannot know who has a copy of the tree, and may
// change no node. Copying a path for each write is costly, though. A large tree therefore collects
// a few writes in a buffer, and then applies them together, as an Owner that is dropped before
// anyone sees its nodes. Each node is thus copied at most once for all those writes, and not at all
// for a tree that is dropped first, like that of a dry run.

const (
	maxPending = 16 // Each write copies the buffer, and each lookup searches it.

	// Pending writes keep the values that they replace in memory. So a tree may have only one for so
	// many keys, which also means that they never empty its root.
	keysPerPending = 2 * maxKeys
)

// A buffer holds a tree's pending writes, which never change. Trees with the same buffer have the
// same root.
type buffer[K cmp.Ordered, V any] struct {
	writes writes[K, V]

	// settled caches the root that has the writes, because many copies of a tree may find its buffer
	// full. Goroutines that race to compute it store equal trees.
	settled atomic.Pointer[node[K, V]]
}

// A write gives a key a value, or removes the key if the value is nil.
type write[K cmp.Ordered, V any] struct {
	key   K
	value *V
}

// writes is a list with strictly ascending keys.
type writes[K cmp.Ordered, V any] []write[K, V]

// search is like slices.BinarySearch. slices.BinarySearchFunc would slow down every lookup.
func (w writes[K, V]) search(key K) (i int, found bool) {
	for end := len(w); i < end; {
		if middle := int(uint(i+end) / 2); cmp.Less(w[middle].key, key) {
			i = middle + 1
		} else {
			end = middle
		}
	}
	return i, i < len(w) && !cmp.Less(key, w[i].key)
}

// list returns the writes. b may be nil.
func (b *buffer[K, V]) list() writes[K, V] {
	if b == nil {
		return nil
	}
	return b.writes
}

// With returns a tree in which the key has the value, which must not be nil.
func (t Tree[K, V]) With(key K, value *V) Tree[K, V] { return t.after(write[K, V]{key, value}) }

// Without returns a tree that lacks the key.
func (t Tree[K, V]) Without(key K) Tree[K, V] { return t.after(write[K, V]{key, nil}) }

// after returns a tree that has one more write.
func (t Tree[K, V]) after(w write[K, V]) Tree[K, V] {
	limit := min(maxPending, t.size/keysPerPending)
	if limit < 2 {
		t.Put(NewOwner(), w.key, w.value)
		return t
	}
	switch hasKey := t.Get(w.key) != nil; {
	case !hasKey && w.value == nil:
		return t
	case !hasKey:
		t.size++
	case w.value == nil:
		t.size--
	}
	if len(t.pending.list()) >= limit {
		t.settle()
	}
	earlier := t.pending.list()
	lo, found := earlier.search(w.key)
	hi := lo
	if found {
		hi++
	}
	t.pending = &buffer[K, V]{writes: splice(false, earlier, lo, hi, w)}
	return t
}

// settle moves the pending writes into t's nodes. It changes no copy of t.
func (t *Tree[K, V]) settle() {
	if t.pending == nil {
		return
	}
	root := t.pending.settled.Load()
	if root == nil {
		nodes, owner := Tree[K, V]{root: t.root}, NewOwner()
		for _, w := range t.pending.writes {
			nodes.Put(owner, w.key, w.value)
		}
		root = nodes.root
		t.pending.settled.Store(root)
	}
	t.root, t.pending = root, nil
}
