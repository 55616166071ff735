//go:build lmdb

package main

import (
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/bench/compare/hashi"
	"github.com/hashicorp/raft/raftmdb"
)

func init() { stores["lmdb"] = openLMDB }

// An lmdbStore counts two flushes for each transaction, because LMDB commits in the same way as
// bbolt.
type lmdbStore struct {
	hashi.Counting
	lmdbMethods
}

type lmdbMethods struct{ *raftmdb.MDBStore }

var (
	_ raft.RangeLogStore          = (*lmdbStore)(nil)
	_ raft.CommitTrackingLogStore = (*lmdbStore)(nil)
	_ raft.BatchStableStore       = (*lmdbStore)(nil)
)

func openLMDB(dir string, flushes *hashi.Flushes) (hashi.Store, error) {
	s, err := raftmdb.NewMDBStore(dir)
	return &lmdbStore{hashi.NewCounting(s, flushes, hashi.BoltCosts), lmdbMethods{s}}, err
}

// ReadsLogsOf implements [raft.RangeLogStore], so that the library reads ranges through this
// wrapper.
func (s *lmdbStore) ReadsLogsOf() raft.LogStore { return s }

// SetAll implements [raft.BatchStableStore].
func (s *lmdbStore) SetAll(values []raft.StableValue) error {
	s.CountSet()
	return s.MDBStore.SetAll(values)
}

// SetsAllOf implements [raft.BatchStableStore].
func (s *lmdbStore) SetsAllOf() raft.StableStore { return s }
