package hashi

import (
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// A memStore keeps its data in memory only.
type memStore struct{ *raft.InmemStore }

func (memStore) Close() error { return nil }

// logStoreOf returns the LogStore that a service would pass to NewRaft. This library treats a
// wrapped InmemStore as a third party's store, which costs time.
func logStoreOf(s Store) raft.LogStore {
	if m, ok := s.(memStore); ok {
		return m.InmemStore
	}
	return s
}

// A memNetwork holds the InmemTransports of one cluster.
type memNetwork struct {
	mu  sync.Mutex
	all []*raft.InmemTransport
}

// open is an [OpenTransport]. It connects the new transport with all others.
func (m *memNetwork) open(s raft.Server, _ hclog.Logger) (raft.Transport, func() error, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, trans := raft.NewInmemTransport(s.Address)
	for _, other := range m.all {
		trans.Connect(other.LocalAddr(), other)
		other.Connect(s.Address, trans)
	}
	m.all = append(m.all, trans)
	return trans, trans.Close, nil
}
