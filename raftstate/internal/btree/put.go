package btree

import (
	"cmp"
	"slices"
	"sync/atomic"
)

// An Owner may change in place the nodes that it has created. It must come from NewOwner.
type Owner uint64

var lastOwner atomic.Uint64

// NewOwner returns an Owner that has no nodes yet.
func NewOwner() Owner { return Owner(lastOwner.Add(1)) }

// Put gives the key the value, or removes the key if the value is nil. It changes the nodes of
// owner in place, which spoils all copies of t that have such nodes, and all running loops over t.
// To keep a copy as it is, never use the Owners of t's earlier writes again.
func (t *Tree[K, V]) Put(owner Owner, key K, value *V) {
	t.settle()
	if value == nil && t.Get(key) == nil {
		return
	}
	if t.root == nil {
		*t = FromSorted([]K{key}, []*V{value})
		return
	}
	root, growth := t.root.put(owner, key, value)
	switch {
	case len(root.keys) == 0:
		root = nil
	case len(root.keys) > maxKeys:
		root = parentOf(root.split())
	case len(root.children) == 1:
		root = root.children[0]
	}
	t.root, t.size = root, t.size+growth
}

// put returns n or a copy of n, in which the key has the value. A nil value removes the key, which
// n must have. The node may end up with one key too many or too few. growth is the change in the
// number of values.
func (n *node[K, V]) put(owner Owner, key K, value *V) (_ *node[K, V], growth int) {
	// A copy gets its own values or children from the splice that every path below makes.
	inPlace := n.owner == owner
	if !inPlace {
		n = &node[K, V]{slices.Clip(n.keys), n.values, n.children, owner}
	}
	if n.isLeaf() {
		switch i, found := slices.BinarySearch(n.keys, key); {
		case value == nil:
			n.spliceKeys(inPlace, i, i+1)
			n.values = splice(inPlace, n.values, i, i+1)
			return n, -1
		case found:
			n.values = splice(inPlace, n.values, i, i+1, value)
			return n, 0
		default:
			n.spliceKeys(inPlace, i, i, key)
			n.values = splice(inPlace, n.values, i, i, value)
			return n, 1
		}
	}
	i := n.childFor(key)
	child, growth := n.children[i].put(owner, key, value)
	switch {
	case len(child.keys) >= minKeys:
		n.replace(inPlace, i, i+1, child)
	case i > 0:
		n.replace(inPlace, i-1, i+1, join(owner, n.children[i-1], child))
	default:
		n.replace(inPlace, 0, 2, join(owner, child, n.children[1]))
	}
	return n, growth
}

// replace puts child in place of children[lo:hi]. It splits a child that has too many keys.
func (n *node[K, V]) replace(inPlace bool, lo, hi int, child *node[K, V]) {
	switch {
	case len(child.keys) > maxKeys:
		halves := child.split()
		n.spliceKeys(inPlace, lo+1, hi, halves[1].keys[0])
		n.children = splice(inPlace, n.children, lo, hi, halves...)
	case hi-lo > 1:
		n.spliceKeys(inPlace, lo+1, hi)
		n.children = splice(inPlace, n.children, lo, hi, child)
	case inPlace:
		n.children[lo] = child
	default:
		n.children = splice(inPlace, n.children, lo, hi, child)
	}
}

// spliceKeys puts the keys in place of n.keys[lo:hi].
func (n *node[K, V]) spliceKeys(inPlace bool, lo, hi int, keys ...K) {
	if inPlace {
		n.keys = slices.Grow(n.keys, 1) // This copies keys that may be shared.
	}
	n.keys = splice(inPlace, n.keys, lo, hi, keys...)
}

// splice returns s with the items in place of s[lo:hi]. Unless inPlace is true, that is a new slice
// without spare capacity.
func splice[T any](inPlace bool, s []T, lo, hi int, items ...T) []T {
	if inPlace {
		return slices.Replace(s, lo, hi, items...)
	}
	spliced := make([]T, len(s)-(hi-lo)+len(items))
	copy(spliced, s) // Right after make, copy needs no zeroing, and only half of the write barriers.
	copy(spliced[lo:], items)
	if len(items) != hi-lo {
		copy(spliced[lo+len(items):], s[hi:])
	}
	return spliced
}

// split divides n evenly into as few nodes as can hold its keys. The parts get slices of their own,
// or else each part would keep the former contents of the others in memory.
func (n *node[K, V]) split() []*node[K, V] {
	parts := make([]*node[K, V], (len(n.keys)+maxKeys-1)/maxKeys)
	lo := 0
	for i := range parts {
		hi := lo + (len(n.keys)-lo)/(len(parts)-i)
		parts[i] = &node[K, V]{keys: slices.Clone(n.keys[lo:hi]), owner: n.owner}
		if n.isLeaf() {
			parts[i].values = slices.Clone(n.values[lo:hi])
		} else {
			parts[i].children = slices.Clone(n.children[lo:hi])
		}
		lo = hi
	}
	return parts
}

// join returns one node with the contents of two neighbours.
func join[K cmp.Ordered, V any](owner Owner, left, right *node[K, V]) *node[K, V] {
	return &node[K, V]{
		keys:     slices.Concat(left.keys, right.keys),
		values:   slices.Concat(left.values, right.values),
		children: slices.Concat(left.children, right.children),
		owner:    owner,
	}
}

// parentOf returns a new inner node with the given children, and with their owner.
func parentOf[K cmp.Ordered, V any](children []*node[K, V]) *node[K, V] {
	keys := make([]K, len(children))
	for i, child := range children {
		keys[i] = child.keys[0]
	}
	return &node[K, V]{keys: keys, children: children, owner: children[0].owner}
}
