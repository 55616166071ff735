// Package servers runs the servers of a test in memory, inside a bubble of package
// testing/synctest. Package statetest is built on it. It does not import package raftstate, so that
// the tests inside that package can use it too.
package servers

import (
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// A Set is the servers of one cluster, whose stores outlast them. R is a running server.
type Set[R any] struct {
	Network  *rafttest.Network
	Stores   []raftnode.Store
	Replicas []atomic.Pointer[R] // The latest start of each server.

	names  []string // A name is both the ID and the address.
	logger *slog.Logger
	nodeOf func(*R) *raftnode.Node
}

// New returns a Set whose servers have yet to start.
func New[R any](size int, logger *slog.Logger, nodeOf func(*R) *raftnode.Node) *Set[R] {
	s := &Set[R]{Network: rafttest.NewNetwork(1), Replicas: make([]atomic.Pointer[R], size), logger: logger, nodeOf: nodeOf}
	for i := range size {
		s.names = append(s.names, fmt.Sprint("s", i))
		s.Stores = append(s.Stores, raftnode.Store{Log: raft.NewInmemStore(), Snapshots: raft.NewInmemSnapshotStore()})
	}
	return s
}

// At returns the latest start of server i. Here and in all other methods, i wraps around.
func (s *Set[R]) At(i int) *R { return s.Replicas[i%len(s.names)].Load() }

// Address returns the address of server i, which is also its ID.
func (s *Set[R]) Address(i int) raft.ServerAddress {
	return raft.ServerAddress(s.names[i%len(s.names)])
}

// Index returns the number of the server at an address, or -1.
func (s *Set[R]) Index(address raft.ServerAddress) int { return slices.Index(s.names, string(address)) }

// Start starts server i by passing its configuration to open.
func (s *Set[R]) Start(i int, open func(raftnode.Config) (*R, error)) error {
	i %= len(s.names)
	r, err := open(raftnode.Config{ID: s.names[i], Join: s.names, Transport: s.Network.Join(s.Address(i)), Store: s.Stores[i], Logger: s.logger})
	if err == nil {
		s.Replicas[i].Store(r)
	}
	return err
}

// Kill stops server i, if it runs, without a transfer of its leadership.
func (s *Set[R]) Kill(i int) {
	if r := s.At(i); r != nil {
		node := s.nodeOf(r)
		_ = node.Raft.Shutdown().Error() // Stores and transports in memory cannot fail to close.
		<-node.Done()
	}
}

// Close kills all servers, and waits until the bubble may end.
func (s *Set[R]) Close() {
	for i := range s.names {
		s.Kill(i)
	}
	time.Sleep(time.Minute) // The requests that the network holds run out.
}
