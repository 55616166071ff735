package btree

import "cmp"

// A Range is the keys between two bounds. The zero Range has all keys.
type Range[K cmp.Ordered] struct {
	Low  Bound[K] // A Range includes the key of its lower bound.
	High Bound[K]
}

// A Bound is one end of a Range. The zero Bound sets no limit.
type Bound[K cmp.Ordered] struct {
	Key  K
	Kind BoundKind
}

// A BoundKind says whether a Range has the key of its Bound.
type BoundKind uint8

const (
	Unlimited BoundKind = iota
	Excluded
	Included
)

// BeginsAfter reports whether the key is below all keys of r.
func (r Range[K]) BeginsAfter(key K) bool { return r.Low.Kind != Unlimited && cmp.Less(key, r.Low.Key) }

// EndsBefore reports whether the key is above all keys of r.
func (r Range[K]) EndsBefore(key K) bool { return r.High.IsPassedBy(key) }

// Has reports whether the key is in r.
func (r Range[K]) Has(key K) bool { return !r.BeginsAfter(key) && !r.EndsBefore(key) }

// IsPassedBy reports whether the key is beyond an upper bound.
func (b Bound[K]) IsPassedBy(key K) bool {
	return b.Kind == Included && cmp.Less(b.Key, key) || b.Kind == Excluded && !cmp.Less(key, b.Key)
}

// CompareLow orders two lower bounds.
func CompareLow[K cmp.Ordered](a, b Bound[K]) int {
	return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Key, b.Key))
}

// Higher returns the higher of two upper bounds.
func Higher[K cmp.Ordered](a, b Bound[K]) Bound[K] {
	if a.Kind == Unlimited || b.Kind != Unlimited && cmp.Or(cmp.Compare(a.Key, b.Key), cmp.Compare(a.Kind, b.Kind)) >= 0 {
		return a
	}
	return b
}

// In is like All, for the keys of a Range.
func (t *Tree[K, V]) In(keys Range[K], yield func(K, *V) bool) {
	var start *K
	if keys.Low.Kind != Unlimited {
		start = &keys.Low.Key
	}
	t.walk(start, false, func(key K, value *V) bool { return !keys.EndsBefore(key) && yield(key, value) })
}
