package hashi

import (
	"errors"
	"fmt"
	"math"
	"os"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/bench/compare/load"
)

// A spec holds the settings of one node. If the node runs in a child process, the parent sends the
// spec as JSON.
type spec struct {
	Server    raft.Server
	Servers   []raft.Server // These are the members of the cluster.
	Dir       string
	Store     string
	Method    string // This is the kind of linearizable read, from the flag -method.
	Transport string

	// The node listens here, which differs from Server.Address if it has a relay.
	Listen string

	// A snapshot has this many bytes more than the machine's state.
	State int

	Snapshots time.Duration // The node takes a snapshot at this interval, unless it is 0.
}

// A node is a server in this process.
type node struct {
	spec
	configure func(*raft.Config) // This function is nil if the node uses the default configuration.
	connect   OpenTransport
	open      OpenStore
	flushes   Flushes
	machine   *load.Machine

	// These fields are set by start.
	raft     *raft.Raft
	shutdown func() error // This function stops Raft, and closes the transport and the stores.
	taker    *snapshotter // This field is nil if the node takes no snapshots.
}

func newNode(lib Library, s spec) (*node, error) {
	open, ok := lib.Stores[s.Store]
	if !ok {
		open, ok = common[s.Store]
	}
	if !ok {
		return nil, fmt.Errorf("store %q: %w", s.Store, load.ErrUnsupported)
	}
	connect, ok := lib.Transports[s.Transport]
	if s.Transport == "" {
		connect, ok = s.openTCP, true
	}
	if !ok {
		return nil, fmt.Errorf("transport %q: %w", s.Transport, load.ErrUnsupported)
	}
	if err := os.MkdirAll(s.Dir, 0o755); err != nil {
		return nil, err
	}
	return &node{spec: s, configure: lib.Reads[s.Method].Configure, connect: connect, open: open, machine: load.NewMachine()}, nil
}

// start opens the node's stores and transport, bootstraps the stores if they are empty, and starts
// Raft.
func (n *node) start() error {
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger, conf.SnapshotThreshold = n.Server.ID, hclog.NewNullLogger(), math.MaxInt64
	if n.configure != nil {
		n.configure(conf)
	}
	store, err := n.open(n.Dir, &n.flushes)
	if err != nil {
		return fmt.Errorf("opening the store: %w", err)
	}
	snaps, err := raft.NewFileSnapshotStoreWithLogger(n.Dir, 1, conf.Logger)
	if err != nil {
		return fmt.Errorf("opening the snapshots: %w", err)
	}
	trans, closing, err := n.connect(n.Server, conf.Logger)
	if err != nil {
		return fmt.Errorf("opening the transport: %w", err)
	}
	logs := logStoreOf(store)
	err = raft.BootstrapCluster(conf, logs, store, snaps, trans, raft.Configuration{Servers: n.Servers})
	if err == nil || errors.Is(err, raft.ErrCantBootstrap) {
		n.raft, err = raft.NewRaft(conf, NewFSM(n.machine, n.State), logs, store, snaps, trans)
	}
	if err != nil {
		return fmt.Errorf("starting node %s: %w", n.Server.ID, err)
	}
	n.shutdown = func() error { return errors.Join(n.raft.Shutdown().Error(), closing(), store.Close()) }
	if n.Snapshots > 0 {
		n.taker = n.startSnapshots()
	}
	return nil
}

// stop shuts the node down and closes its stores. It does nothing if the node has not started.
func (n *node) stop() error {
	if n.raft == nil {
		return nil
	}
	return errors.Join(n.taker.stop(), n.shutdown())
}

func (n *node) leads() bool { return n.raft.State() == raft.Leader }

// campaign makes the node start an election now, so that the benchmark need not wait for an
// election timeout. It lowers HeartbeatTimeout, which makes both this library and hashicorp/raft
// check their election timer at once.
func (n *node) campaign() error {
	usual := n.raft.ReloadableConfig()
	lowered := usual
	lowered.HeartbeatTimeout -= time.Millisecond
	return errors.Join(n.raft.ReloadConfig(lowered), n.raft.ReloadConfig(usual))
}

// handOver transfers the node's leadership to another server.
func (n *node) handOver(to raft.Server) error {
	return n.raft.LeadershipTransferToServer(to.ID, to.Address).Error()
}

// report returns the node's state and the resource usage of this process. The node must be the only
// one in the process.
func (n *node) report() (load.Report, error) {
	return load.Report{State: n.machine.State(), Usage: load.Usage{Flushes: n.flushes.Count()}}.WithProcess()
}
