// Package btree is a sorted map that never changes. A write returns a new tree, which shares all
// but one path of nodes with the old tree, so any number of goroutines may read either.
package btree

import (
	"cmp"
	"slices"
)

// A write copies one node on each level, so the nodes are narrower than those of a tree on disk.
const (
	maxKeys = 32
	minKeys = maxKeys / 4 // Only the root may have fewer.
)

// A Tree is a B+ tree from keys to pointers. The zero Tree is empty.
type Tree[K cmp.Ordered, V any] struct {
	root *node[K, V]
	size int
}

// A node is a leaf, with a value for each key, or an inner node, with a child for each key. An
// inner node's key is above all keys of the previous child, and not above any key of its own child.
// The first key of a level's first inner node has no meaning. Nodes share the slices that a write
// has left alone.
type node[K cmp.Ordered, V any] struct {
	keys     []K
	values   []*V
	children []*node[K, V]
}

// FromSorted returns a tree with the given keys, which must ascend strictly, and their values.
func FromSorted[K cmp.Ordered, V any](keys []K, values []*V) Tree[K, V] {
	if len(keys) == 0 {
		return Tree[K, V]{}
	}
	root := &node[K, V]{keys: keys, values: values}
	for len(root.keys) > maxKeys {
		root = parentOf(root.split())
	}
	return Tree[K, V]{root, len(keys)}
}

// Len returns the number of keys.
func (t Tree[K, V]) Len() int { return t.size }

// Get returns the key's value, or nil if the tree lacks the key.
func (t Tree[K, V]) Get(key K) *V {
	n := t.root
	if n == nil {
		return nil
	}
	for !n.isLeaf() {
		n = n.children[n.childFor(key)]
	}
	if i, found := slices.BinarySearch(n.keys, key); found {
		return n.values[i]
	}
	return nil
}

// With returns a tree in which the key has the value, which must not be nil.
func (t Tree[K, V]) With(key K, value *V) Tree[K, V] {
	if t.root == nil {
		return FromSorted([]K{key}, []*V{value})
	}
	root, isNew := t.root.with(key, value)
	if len(root.keys) > maxKeys {
		root = parentOf(root.split())
	}
	if isNew {
		t.size++
	}
	return Tree[K, V]{root, t.size}
}

// Without returns a tree that lacks the key.
func (t Tree[K, V]) Without(key K) Tree[K, V] {
	switch {
	case t.Get(key) == nil:
		return t
	case t.size == 1:
		return Tree[K, V]{}
	}
	root := t.root.without(key)
	if len(root.children) == 1 {
		root = root.children[0]
	}
	return Tree[K, V]{root, t.size - 1}
}

// All is an iterator over the pairs, in the order of their keys.
func (t Tree[K, V]) All(yield func(K, *V) bool) {
	if t.root != nil {
		t.root.walk(nil, yield)
	}
}

// From is like All, and starts at the first key that is not below low.
func (t Tree[K, V]) From(low K, yield func(K, *V) bool) {
	if t.root != nil {
		t.root.walk(&low, yield)
	}
}

// Backward yields the pairs in descending order, from the last key that is not above *high, or all
// pairs if high is nil.
func (t Tree[K, V]) Backward(high *K, yield func(K, *V) bool) {
	if t.root != nil {
		t.root.walkBack(high, yield)
	}
}

func (n *node[K, V]) isLeaf() bool { return n.children == nil }

// childFor returns the position of the only child that can hold the key.
func (n *node[K, V]) childFor(key K) int {
	i, found := slices.BinarySearch(n.keys[1:], key)
	if found {
		return i + 1
	}
	return i
}

// walk yields the pairs from *low on, or all pairs if low is nil. It returns false if yield did.
func (n *node[K, V]) walk(low *K, yield func(K, *V) bool) bool {
	i := 0
	if n.isLeaf() {
		if low != nil {
			i, _ = slices.BinarySearch(n.keys, *low)
		}
		for ; i < len(n.keys); i++ {
			if !yield(n.keys[i], n.values[i]) {
				return false
			}
		}
		return true
	}
	if low != nil {
		i = n.childFor(*low)
	}
	for _, child := range n.children[i:] {
		if !child.walk(low, yield) {
			return false
		}
		low = nil
	}
	return true
}

// walkBack is like walk, and goes down from *high.
func (n *node[K, V]) walkBack(high *K, yield func(K, *V) bool) bool {
	if n.isLeaf() {
		for i, key := range slices.Backward(n.keys) {
			if (high == nil || key <= *high) && !yield(key, n.values[i]) {
				return false
			}
		}
		return true
	}
	children := n.children
	if high != nil {
		children = children[:n.childFor(*high)+1]
	}
	for _, child := range slices.Backward(children) {
		if !child.walkBack(high, yield) {
			return false
		}
		high = nil
	}
	return true
}

// with returns a copy of n in which the key has the value. The copy may have one key too many.
func (n *node[K, V]) with(key K, value *V) (_ *node[K, V], isNew bool) {
	if n.isLeaf() {
		i, found := slices.BinarySearch(n.keys, key)
		if found {
			return &node[K, V]{keys: n.keys, values: splice(n.values, i, i+1, value)}, false
		}
		return &node[K, V]{keys: splice(n.keys, i, i, key), values: splice(n.values, i, i, value)}, true
	}
	i := n.childFor(key)
	child, isNew := n.children[i].with(key, value)
	return n.replace(i, i+1, child), isNew
}

// without returns a copy of n that lacks the key, which n has. The copy may have one key too few.
func (n *node[K, V]) without(key K) *node[K, V] {
	if n.isLeaf() {
		i, _ := slices.BinarySearch(n.keys, key)
		return &node[K, V]{keys: splice(n.keys, i, i+1), values: splice(n.values, i, i+1)}
	}
	i := n.childFor(key)
	switch child := n.children[i].without(key); {
	case len(child.keys) >= minKeys:
		return n.replace(i, i+1, child)
	case i > 0:
		return n.replace(i-1, i+1, join(n.children[i-1], child))
	default:
		return n.replace(0, 2, join(child, n.children[1]))
	}
}

// replace returns a copy of n that has child in place of children[lo:hi]. It splits a child that
// has too many keys.
func (n *node[K, V]) replace(lo, hi int, child *node[K, V]) *node[K, V] {
	switch {
	case len(child.keys) > maxKeys:
		halves := child.split()
		return &node[K, V]{
			keys:     splice(n.keys, lo+1, hi, halves[1].keys[0]),
			children: splice(n.children, lo, hi, halves...),
		}
	case hi-lo > 1:
		return &node[K, V]{keys: splice(n.keys, lo+1, hi), children: splice(n.children, lo, hi, child)}
	default:
		return &node[K, V]{keys: n.keys, children: splice(n.children, lo, hi, child)}
	}
}

// split divides n evenly into as few nodes as can hold its keys. The parts get slices of their own,
// or else each part would keep the former contents of the others in memory.
func (n *node[K, V]) split() []*node[K, V] {
	parts := make([]*node[K, V], (len(n.keys)+maxKeys-1)/maxKeys)
	lo := 0
	for i := range parts {
		hi := lo + (len(n.keys)-lo)/(len(parts)-i)
		parts[i] = &node[K, V]{keys: slices.Clone(n.keys[lo:hi])}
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
func join[K cmp.Ordered, V any](left, right *node[K, V]) *node[K, V] {
	return &node[K, V]{
		keys:     slices.Concat(left.keys, right.keys),
		values:   slices.Concat(left.values, right.values),
		children: slices.Concat(left.children, right.children),
	}
}

// parentOf returns a new inner node with the given children.
func parentOf[K cmp.Ordered, V any](children []*node[K, V]) *node[K, V] {
	keys := make([]K, len(children))
	for i, child := range children {
		keys[i] = child.keys[0]
	}
	return &node[K, V]{keys: keys, children: children}
}

// splice returns a new slice that has the items in place of s[lo:hi].
func splice[T any](s []T, lo, hi int, items ...T) []T {
	spliced := make([]T, 0, len(s)-(hi-lo)+len(items))
	return append(append(append(spliced, s[:lo]...), items...), s[hi:]...)
}
