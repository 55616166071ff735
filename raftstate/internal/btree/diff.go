package btree

import (
	"cmp"
	"slices"
)

// This file finds the differences between two trees. It skips the nodes that they share.

// A Difference is a key whose values are two different pointers. A tree that lacks the key has nil.
type Difference[K cmp.Ordered, V any] struct {
	Key      K
	Old, New *V
}

// Diff yields the differences from old to t within a range, in the order of their keys.
func (t *Tree[K, V]) Diff(old *Tree[K, V], within Range[K], yield func(Difference[K, V]) bool) {
	// For the keys of pending writes the nodes are outdated, so those are looked up.
	var room [2 * maxPending]K
	written := t.pending.appendKeysApart(room[:0], &old.pending)
	lookUp := func(key K) bool {
		d := Difference[K, V]{key, old.Get(key), t.Get(key)}
		return d.Old == d.New || !within.Has(key) || yield(d)
	}
	for d := range diffNodes(old.root, t.root, within) {
		isWritten := false
		for ; len(written) > 0 && !cmp.Less(d.Key, written[0]); written = written[1:] {
			if isWritten = !cmp.Less(written[0], d.Key); !lookUp(written[0]) {
				return
			}
		}
		if !isWritten && !yield(d) {
			return
		}
	}
	for _, key := range written {
		if !lookUp(key) {
			return
		}
	}
}

// appendKeysApart appends the keys of the writes that p and other don't share, in ascending order.
// Trees that share a journal have the same root.
func (p *pendingWrites[K, V]) appendKeysApart(keys []K, other *pendingWrites[K, V]) []K {
	var shared uint8
	if p.journal == other.journal {
		shared = min(p.seen, other.seen)
	}
	for _, writes := range [...]*pendingWrites[K, V]{p, other} {
		for slot := shared; slot < writes.seen; slot++ {
			keys = append(keys, writes.journal.writes[slot].key)
		}
	}
	slices.Sort(keys)
	return slices.CompactFunc(keys, func(a, b K) bool { return cmp.Compare(a, b) == 0 })
}

// diffNodes returns the differences between two roots.
func diffNodes[K cmp.Ordered, V any](oldRoot, newRoot *node[K, V], within Range[K]) func(func(Difference[K, V]) bool) {
	return func(yield func(Difference[K, V]) bool) {
		if oldRoot == newRoot {
			return
		}
		a, b := newCursor(oldRoot, within), newCursor(newRoot, within)
		for len(a.path)+len(b.path) > 0 {
			switch heightA, heightB := a.height(), b.height(); {
			case heightA > 0 && heightB > 0 && a.subtree() == b.subtree():
				a.advance()
				b.advance()
			case heightA > 0 && heightA >= heightB:
				a.descend()
			case heightB > 0:
				b.descend()
			default:
				var d Difference[K, V]
				isInOld := heightB < 0 || heightA == 0 && !cmp.Less(b.key(), a.key())
				isInNew := heightA < 0 || heightB == 0 && !cmp.Less(a.key(), b.key())
				if isInOld {
					d.Key, d.Old = a.take()
				}
				if isInNew {
					d.Key, d.New = b.take()
				}
				if within.EndsBefore(d.Key) || d.Old != d.New && !yield(d) {
					return
				}
			}
		}
	}
}

// A cursor goes through a tree in the order of its keys. It points at a subtree or at a single pair.
type cursor[K cmp.Ordered, V any] struct {
	path   []place[K, V] // from a node above the root; empty at the end
	levels int           // of the tree, plus one
	within Range[K]
}

type place[K cmp.Ordered, V any] struct {
	node *node[K, V]
	i    int
}

func newCursor[K cmp.Ordered, V any](root *node[K, V], within Range[K]) cursor[K, V] {
	c := cursor[K, V]{levels: 2, within: within}
	if root != nil {
		for n := root; !n.isLeaf(); n = n.children[0] {
			c.levels++
		}
		c.path = append(make([]place[K, V], 0, c.levels), place[K, V]{node: &node[K, V]{children: []*node[K, V]{root}}})
	}
	return c
}

// height is 0 at a pair, 1 at a leaf, and so on. It is negative at the end.
func (c *cursor[K, V]) height() int {
	if len(c.path) == 0 {
		return -1
	}
	return c.levels - len(c.path)
}

func (c *cursor[K, V]) at() *place[K, V]     { return &c.path[len(c.path)-1] }
func (c *cursor[K, V]) subtree() *node[K, V] { return c.at().node.children[c.at().i] }
func (c *cursor[K, V]) key() K               { return c.at().node.keys[c.at().i] }

// take returns the pair, and moves past it.
func (c *cursor[K, V]) take() (K, *V) {
	key, value := c.key(), c.at().node.values[c.at().i]
	c.advance()
	return key, value
}

// descend moves to the subtree's first part that is not below the range.
func (c *cursor[K, V]) descend() {
	n, first := c.subtree(), 0
	switch low := c.within.Low; {
	case low.Kind == Unlimited:
	case n.isLeaf():
		first, _ = slices.BinarySearch(n.keys, low.Key)
	default:
		first = n.childFor(low.Key)
	}
	c.path = append(c.path, place[K, V]{n, first - 1})
	c.advance()
}

// advance moves past the subtree or the pair.
func (c *cursor[K, V]) advance() {
	for ; len(c.path) > 0; c.path = c.path[:len(c.path)-1] {
		if p := c.at(); p.i+1 < len(p.node.values)+len(p.node.children) {
			p.i++
			return
		}
	}
}
