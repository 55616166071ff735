package main

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// network holds the state of the links between the servers of a history. Their connections are in
// stream.go.
type network struct {
	mu        sync.Mutex
	cuts      map[[2]raft.ServerAddress]bool
	ports     map[raft.ServerAddress]*port
	line      line
	busyUntil map[[2]raft.ServerAddress]time.Time // when each link has sent what it was given

	// The fields below must be set before a port is opened.
	filter                  func(dialer, target raft.ServerAddress, size int) fate // if set, replaces cuts
	hasProxy                bool                                                   // connections that can't be made are accepted, and then closed
	advertisesBindAddresses bool
}

func newNetwork() *network {
	return &network{
		cuts:  map[[2]raft.ServerAddress]bool{},
		ports: map[raft.ServerAddress]*port{}, busyUntil: map[[2]raft.ServerAddress]time.Time{},
	}
}

func (n *network) setCut(a, b raft.ServerAddress, cut bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cuts[[2]raft.ServerAddress{a, b}] = cut
	n.cuts[[2]raft.ServerAddress{b, a}] = cut
}

func (n *network) isCut(from, to raft.ServerAddress) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cuts[[2]raft.ServerAddress{from, to}]
}
