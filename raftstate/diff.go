package raftstate

import (
	"bytes"
	"cmp"
	"iter"
	"math"
	"reflect"

	"github.com/hashicorp/raft/raftstate/internal/btree"
)

// This file compares Maps by their contents.

// A Change is a key that two copies of a [Map] have with different values, or that one of them
// lacks. The value is then zero.
type Change[K cmp.Ordered, V any] struct {
	Key            K
	Old, New       V
	HasOld, HasNew bool
}

// Diff yields the changes that lead from old to m, in ascending order of their keys and with copies
// of the values. A key that was set to an equal value has not changed.
//
// If both Maps descend from the same one, Diff takes time in proportion to the keys that were
// written since. Otherwise it compares all keys, as it does after a server has loaded a snapshot.
func (m Map[K, V]) Diff(old Map[K, V]) iter.Seq[Change[K, V]] {
	return func(yield func(Change[K, V]) bool) {
		c := m.codec()
		for d := range m.differences(&old, btree.Range[K]{}) {
			if !yield(changeOf(c, d)) {
				return
			}
		}
	}
}

// Equal reports whether two Maps have the same keys and values. It costs at most what [Map.Diff]
// does.
func (m Map[K, V]) Equal(other Map[K, V]) bool {
	if m.Len() != other.Len() {
		return false
	}
	for range m.differences(&other, btree.Range[K]{}) {
		return false
	}
	return true
}

func (m *Map[K, V]) equals(other anyMap) bool { return m.Equal(*other.(*Map[K, V])) }

// differences is like Diff without the copies, and within a range.
func (m *Map[K, V]) differences(old *Map[K, V], within btree.Range[K]) iter.Seq[btree.Difference[K, V]] {
	return func(yield func(btree.Difference[K, V]) bool) {
		c := m.codec()
		m.tree.Diff(&old.tree, within, func(d btree.Difference[K, V]) bool {
			return d.Old != nil && d.New != nil && c.areEqual(addressableValue(d.Old), addressableValue(d.New)) || yield(d)
		})
	}
}

// changeOf copies the values of a difference, whose type c describes.
func changeOf[K cmp.Ordered, V any](c *codec, d btree.Difference[K, V]) Change[K, V] {
	change := Change[K, V]{Key: d.Key, HasOld: d.Old != nil, HasNew: d.New != nil}
	if change.HasOld {
		change.Old = deepCopy(c, *d.Old)
	}
	if change.HasNew {
		change.New = deepCopy(c, *d.New)
	}
	return change
}

// areEqual reports whether two addressable deep copies have the same encoding.
func (c *codec) areEqual(a, b reflect.Value) bool {
	switch c.kind {
	case floatKind:
		return math.Float64bits(a.Float()) == math.Float64bits(b.Float())
	case timeKind:
		return asTime(a).Equal(*asTime(b))
	case mapKind:
		return asMap(a).equals(asMap(b))
	case structKind:
		for _, f := range c.fields {
			if !f.areEqual(a.Field(f.index), b.Field(f.index)) {
				return false
			}
		}
		return true
	case sliceKind, arrayKind:
		if c.holdsBytes() {
			return bytes.Equal(a.Bytes(), b.Bytes())
		}
		areEqual := a.Len() == b.Len()
		for i := 0; areEqual && i < a.Len(); i++ {
			areEqual = c.elem.areEqual(a.Index(i), b.Index(i))
		}
		return areEqual
	default:
		return a.Equal(b)
	}
}
