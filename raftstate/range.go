package raftstate

import (
	"cmp"

	"github.com/hashicorp/raft/raftstate/internal/btree"
)

// A Range is a range of keys, for [Map.In] and [Replica.Watch]. The zero Range has all keys, and
// [Key], [Prefix], [From] and [Between] return the others. Strings are ordered by their bytes, and
// need not be text.
type Range[K cmp.Ordered] struct{ keys btree.Range[K] }

// Key returns the Range that has just one key.
func Key[K cmp.Ordered](key K) Range[K] { return Between(key, key) }

// Prefix returns the Range of the keys that begin with the bytes of prefix.
func Prefix[K ~string](prefix K) Range[K] {
	r := From(prefix)
	end := []byte(prefix)
	for len(end) > 0 && end[len(end)-1] == 0xff {
		end = end[:len(end)-1]
	}
	if len(end) > 0 {
		end[len(end)-1]++
		r.keys.High = btree.Bound[K]{Key: K(end), Kind: btree.Excluded}
	}
	return r
}

// From returns the Range of first and all higher keys.
func From[K cmp.Ordered](first K) Range[K] {
	return Range[K]{btree.Range[K]{Low: btree.Bound[K]{Key: first, Kind: btree.Included}}}
}

// Between returns the Range from first to last, including both. It is empty if last is below first.
func Between[K cmp.Ordered](first, last K) Range[K] {
	r := From(first)
	r.keys.High = btree.Bound[K]{Key: last, Kind: btree.Included}
	return r
}
