package main

import (
	"hash/maphash"
	"maps"
	"strings"
)

// shardCount bounds what a write costs after a snapshot: the first write to
// each shard copies that shard, a thousandth of the keys (not of the values).
const shardCount = 1024

// A table maps keys to values and owns both. Values are immutable: a write
// replaces the slice and never changes its bytes. So freeze is a copy of 1024
// pointers, whatever the table's size.
//
// A table is not safe for concurrent use. What freeze returned is, beside any
// use of the table.
type table struct {
	seed   maphash.Seed
	shards [shardCount]shard
	keys   int   // that clients have written: those of addressKey do not count
	bytes  int64 // of keys and values
	sum    digest

	// clientSum leaves the keys of addressKey out. Versions of this program have kept
	// different ones, so correct nodes may differ in them.
	clientSum digest
}

type shard struct {
	m      map[string]entry
	frozen bool // m is shared with a snapshot: copy it before the next write
}

type entry struct {
	value []byte
	sum   digest // of key and value; the table's sum contains it
}

// frozenTable is the content of a table at one moment. It never changes.
type frozenTable struct {
	shards [shardCount]map[string]entry
	sum    digest
}

func newTable() *table { return &table{seed: maphash.MakeSeed()} }

func (t *table) get(key string) (entry, bool) {
	e, ok := t.shard(key).m[key]
	return e, ok
}

func (t *table) put(key string, e entry) {
	t.delete(key)
	t.writable(key)[key] = e
	t.count(key, e, 1)
	t.sum.add(e.sum)
	if isClientKey(key) {
		t.clientSum.add(e.sum)
	}
}

func (t *table) delete(key string) {
	e, ok := t.get(key)
	if !ok {
		return
	}
	delete(t.writable(key), key)
	t.count(key, e, -1)
	t.sum.remove(e.sum)
	if isClientKey(key) {
		t.clientSum.remove(e.sum)
	}
}

// deletePrefix deletes the clients' keys that begin with prefix. It looks at every key.
func (t *table) deletePrefix(prefix string) {
	for i := range t.shards {
		for key := range t.shards[i].m {
			if isClientKey(key) && strings.HasPrefix(key, prefix) {
				t.delete(key)
			}
		}
	}
}

func isClientKey(key string) bool { return len(key) <= maxKey }

func (t *table) count(key string, e entry, sign int) {
	if isClientKey(key) {
		t.keys += sign
		t.bytes += int64(sign * (len(key) + len(e.value)))
	}
}

// freeze returns the present content.
func (t *table) freeze() *frozenTable {
	f := &frozenTable{sum: t.sum}
	for i := range t.shards {
		f.shards[i] = t.shards[i].m
		t.shards[i].frozen = true
	}
	return f
}

// len returns how many keys there are.
func (f *frozenTable) len() (n int) {
	for _, shard := range f.shards {
		n += len(shard)
	}
	return n
}

func (t *table) shard(key string) *shard {
	return &t.shards[maphash.String(t.seed, key)%shardCount]
}

// writable returns the map of key's shard, which no snapshot can see.
func (t *table) writable(key string) map[string]entry {
	s := t.shard(key)
	switch {
	case s.m == nil:
		s.m = make(map[string]entry)
	case s.frozen:
		s.m = maps.Clone(s.m)
	}
	s.frozen = false
	return s.m
}
