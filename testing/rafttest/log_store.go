package rafttest

import (
	"fmt"
	"sync"

	"github.com/hashicorp/raft"
)

// MockMonotonicLogStore is an in-memory [raft.MonotonicLogStore]. It refuses an entry that would
// overwrite another entry or leave a gap. A test can use it to check that the code under test never
// attempts such a write. The zero value is an empty store.
type MockMonotonicLogStore struct {
	once  sync.Once
	store *raft.InmemStore

	mu sync.Mutex // held while entries are checked and stored
}

func (m *MockMonotonicLogStore) inmem() *raft.InmemStore {
	m.once.Do(func() { m.store = raft.NewInmemStore() })
	return m.store
}

// IsMonotonic returns true, which tells raft that the store allows no gaps between indexes.
func (m *MockMonotonicLogStore) IsMonotonic() bool { return true }

// FirstIndex returns the index of the oldest entry, or 0 if the log is empty.
func (m *MockMonotonicLogStore) FirstIndex() (uint64, error) { return m.inmem().FirstIndex() }

// LastIndex returns the index of the newest entry, or 0 if the log is empty.
func (m *MockMonotonicLogStore) LastIndex() (uint64, error) { return m.inmem().LastIndex() }

// GetLog reads the entry at an index, or returns [raft.ErrLogNotFound] if there is none.
func (m *MockMonotonicLogStore) GetLog(index uint64, log *raft.Log) error {
	return m.inmem().GetLog(index, log)
}

// StoreLog appends one entry, which must directly follow the last one unless the store is empty.
func (m *MockMonotonicLogStore) StoreLog(log *raft.Log) error {
	return m.StoreLogs([]*raft.Log{log})
}

// StoreLogs stores entries. Each entry must directly follow the previous entry, except that an
// empty store may begin at any index. If an entry breaks this rule, no entry is stored.
func (m *MockMonotonicLogStore) StoreLogs(logs []*raft.Log) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	last, err := m.LastIndex()
	if err != nil {
		return err
	}
	for _, log := range logs {
		if last != 0 && log.Index != last+1 {
			return fmt.Errorf("log store is monotonic: entry %d cannot follow entry %d", log.Index, last)
		}
		last = log.Index
	}
	return m.inmem().StoreLogs(logs)
}

// DeleteRange deletes a prefix or a suffix of the log. It refuses any other range, which would
// leave a gap.
func (m *MockMonotonicLogStore) DeleteRange(min, max uint64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	first, err := m.FirstIndex()
	if err != nil {
		return err
	}
	last, err := m.LastIndex()
	if err != nil {
		return err
	}
	if min <= max && min > first && max < last {
		return fmt.Errorf("log store is monotonic: deleting entries %d to %d leaves a gap in the log, which holds entries %d to %d", min, max, first, last)
	}
	return m.inmem().DeleteRange(min, max)
}
