package hashi

import (
	"errors"
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"
)

// A Store is both a log store and a stable store.
type Store interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

// Flushes counts the disk flushes (fsyncs) that calls to a store have caused. It does not count a
// store's occasional internal flushes, such as those for growing a file or starting a segment.
type Flushes struct{ n atomic.Uint64 }

// Count returns the number of flushes so far.
func (f *Flushes) Count() uint64 { return f.n.Load() }

func (f *Flushes) add(n uint64) { f.n.Add(n) }

// Costs holds the number of flushes that a store needs for each kind of call.
type Costs struct{ Append, Delete, Set uint64 }

// BoltCommit is the number of flushes in a bbolt transaction: one for the data pages and one for
// the meta page.
const BoltCommit = 2

// BoltCosts are the costs of a store in which every call is a bbolt transaction.
var BoltCosts = Costs{Append: BoltCommit, Delete: BoltCommit, Set: BoltCommit}

// Counting wraps the methods of a store that write, and counts their flushes. A counting store
// embeds Counting, and embeds the real store one level deeper:
//
//	type boltStore struct {
//		Counting
//		boltMethods
//	}
//
//	type boltMethods struct{ *raftboltdb.BoltStore }
//
// The methods of Counting then hide the store's methods that write, and the library still finds all
// of the store's optional methods.
type Counting struct {
	store   Store
	flushes *Flushes
	costs   Costs
}

// NewCounting returns a Counting that adds the flushes of store to flushes.
func NewCounting(store Store, flushes *Flushes, costs Costs) Counting {
	return Counting{store, flushes, costs}
}

// StoreLog implements [raft.LogStore].
func (c *Counting) StoreLog(l *raft.Log) error {
	c.flushes.add(c.costs.Append)
	return c.store.StoreLog(l)
}

// StoreLogs implements [raft.LogStore].
func (c *Counting) StoreLogs(l []*raft.Log) error {
	c.flushes.add(c.costs.Append)
	return c.store.StoreLogs(l)
}

// DeleteRange implements [raft.LogStore].
func (c *Counting) DeleteRange(first, last uint64) error {
	c.flushes.add(c.costs.Delete)
	return c.store.DeleteRange(first, last)
}

// Set implements [raft.StableStore].
func (c *Counting) Set(key, val []byte) error {
	c.CountSet()
	return c.store.Set(key, val)
}

// SetUint64 implements [raft.StableStore].
func (c *Counting) SetUint64(key []byte, val uint64) error {
	c.CountSet()
	return c.store.SetUint64(key, val)
}

// CountSet counts one write to the stable store. A store's wrapper calls CountSet from the write
// methods that Counting does not wrap, such as SetAll, which hashicorp/raft lacks.
func (c *Counting) CountSet() { c.flushes.add(c.costs.Set) }

// OpenStore opens a store in an existing directory. The store counts each of its disk flushes in
// the given counter.
type OpenStore func(dir string, flushes *Flushes) (Store, error)

// common holds the stores that work with both libraries.
var common = map[string]OpenStore{
	"mem":      func(string, *Flushes) (Store, error) { return memStore{raft.NewInmemStore()}, nil },
	"raft-wal": OpenRaftWAL,
}

// A raftWAL wraps hashicorp/raft-wal and counts its flushes. Close also closes the metadata
// database, which raft-wal v0.4.0 leaves open. Otherwise that database's lock would prevent
// reopening the directory.
type raftWAL struct {
	Counting
	walMethods
	meta *metadb.BoltMetaDB
}

type walMethods struct{ *wal.WAL }

var _ raft.MonotonicLogStore = (*raftWAL)(nil)

// OpenRaftWAL opens a hashicorp/raft-wal store. An append costs one flush. A deletion or a write to
// the stable store costs one bbolt transaction.
func OpenRaftWAL(dir string, flushes *Flushes) (Store, error) {
	meta := new(metadb.BoltMetaDB)
	s, err := wal.Open(dir, wal.WithMetaStore(meta))
	costs := Costs{Append: 1, Delete: BoltCommit, Set: BoltCommit}
	return &raftWAL{NewCounting(s, flushes, costs), walMethods{s}, meta}, err
}

func (s *raftWAL) Close() error { return errors.Join(s.WAL.Close(), s.meta.Close()) }
