package distant

import (
	"time"

	"github.com/hashicorp/raft"
)

// SyncedStore is a store in memory in which each write takes the time of a sync. Unlike on a [Disk],
// that includes the term and the vote.
type SyncedStore struct {
	*raft.InmemStore
	syncTime time.Duration
}

func (s *SyncedStore) sync() { time.Sleep(s.syncTime) }

// StoreLogs stores entries with one sync.
func (s *SyncedStore) StoreLogs(entries []*raft.Log) error {
	s.sync()
	return s.InmemStore.StoreLogs(entries)
}

// SetAll stores values with one sync.
func (s *SyncedStore) SetAll(values []raft.StableValue) error {
	s.sync()
	return s.InmemStore.SetAll(values)
}

// SetsAllOf makes the node store all its values with SetAll.
func (s *SyncedStore) SetsAllOf() raft.StableStore { return s }
