package main

import (
	"hash/maphash"
	"maps"
	"strings"
)

// shardCount is the number of shards in a table. The first write to a shard after a snapshot copies
// that shard's map, but not the values. Many shards keep that copy small: each shard has about a
// thousandth of the keys.
const shardCount = 1024

// A table maps keys to values and owns both. Values are immutable: a write replaces the slice and
// never changes its bytes. The method freeze, which takes a snapshot, therefore copies only one
// pointer for each of the 1024 shards, whatever the table's size.
//
// A table is not safe for concurrent use. The result of freeze may be read concurrently with any
// use of the table.
type table struct {
	seed   maphash.Seed
	shards [shardCount]shard

	// keys is the number of clients' keys, without the internal keys that hold nodes' HTTP
	// addresses.
	keys int

	bytes int64 // the total size of the clients' keys and values
	sum   digest

	// clientSum is the digest of the clients' keys and values. Unlike sum, it omits the internal
	// keys that hold the nodes' HTTP addresses. Those keys may differ between correct nodes that
	// run different versions of this program.
	clientSum digest
}

type shard struct {
	m      map[string]entry
	frozen bool // m is shared with a snapshot: copy it before the next write
}

type entry struct {
	value []byte
	sum   digest // the hash of the key and the value, which is part of the table's sum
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

// freeze returns an immutable view of the table's current content.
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

// writable returns the map of key's shard. It first copies the map if a snapshot shares it.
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
