package hashi

import (
	"bytes"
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
	Dir       string
	Store     string
	Method    string // This is the kind of linearizable read, from the flag -method.
	Seed      seed
	Transport string
	Flush     time.Duration // Each flush is delayed by this long.
	Memory    int

	// The node listens here, which differs from Server.Address if it has a relay.
	Listen string

	// A snapshot has this many bytes more than the machine's state. If State is 0, the node can
	// take none.
	State int

	Snapshots time.Duration // The node takes a snapshot at this interval, unless it is 0.

	// If Checks is not 0, it is the node's SnapshotInterval, and the library schedules the snapshots.
	Checks time.Duration
}

// A node is a server in this process. It can be started again after it was stopped.
type node struct {
	spec
	configure func(*raft.Config) // This function is nil if the node uses the default configuration.
	connect   OpenTransport
	open      OpenStore
	openNode  OpenNode // If this function is not nil, it replaces connect and open.
	flushes   Flushes
	ballast   []byte // This unused allocation of spec.Memory MiB enlarges the heap.

	// These fields are replaced at each start.
	machine   *load.Machine
	store     Store
	snaps     *raft.FileSnapshotStore
	raft      *raft.Raft
	shutdown  func() error  // This function stops Raft, and closes the transport and the stores.
	journaled *journaledFSM // This field is nil unless the library schedules the snapshots.
	taker     *snapshotter  // This field is nil if the node takes no snapshots.
}

func newNode(lib Library, s spec) (*node, error) {
	open, ok := lib.Stores[s.Store]
	if !ok {
		open, ok = common[s.Store]
	}
	var openNode OpenNode
	// Only the workload sizes, which sets Checks, can do without access to the stores.
	if s.Store == "raftnode" && s.Checks > 0 {
		openNode, ok = lib.OpenNode, lib.OpenNode != nil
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
	return &node{
		spec: s, configure: lib.Reads[s.Method].Configure, connect: connect, open: open, openNode: openNode,
		flushes: Flushes{extra: s.Flush}, ballast: bytes.Repeat([]byte{1}, s.Memory<<20),
	}, nil
}

// openDisk opens the node's log store and snapshot store, unless the node opens its own.
func (n *node) openDisk() (err error) {
	if n.openNode != nil {
		return nil
	}
	retained := 1
	if n.Checks > 0 {
		retained = 2 // Package raftnode keeps as many.
	}
	if n.store, err = n.open(n.Dir, &n.flushes); err != nil {
		return fmt.Errorf("opening the store: %w", err)
	}
	if n.snaps, err = raft.NewFileSnapshotStoreWithLogger(n.Dir, retained, hclog.NewNullLogger()); err != nil {
		return fmt.Errorf("opening the snapshots: %w", err)
	}
	return nil
}

// start starts Raft at the node's address. The stores must be open, unless the node opens its own.
func (n *node) start() (err error) {
	n.machine = load.NewMachine()
	conf, fsm := n.config(), NewFSM(n.machine)
	switch {
	case n.Checks > 0:
		n.journaled = newJournaledFSM(n.machine, n.State)
		fsm = n.journaled
	case n.State > 0:
		fsm = newLargeFSM(n.machine, n.State, min(n.State, 256<<20))
	}
	if n.openNode != nil {
		n.raft, n.shutdown, err = n.openNode(n.Dir, conf, n.Seed.Servers, fsm)
	} else {
		n.raft, n.shutdown, err = n.newRaft(conf, fsm)
	}
	if err != nil {
		return fmt.Errorf("starting node %s: %w", n.Server.ID, err)
	}
	if n.Snapshots > 0 {
		n.taker = n.startSnapshots()
	}
	return nil
}

func (n *node) config() *raft.Config {
	conf := raft.DefaultConfig()
	conf.LocalID = n.Server.ID
	conf.Logger = hclog.NewNullLogger()
	if n.Checks > 0 {
		conf.SnapshotInterval = n.Checks
	} else {
		conf.SnapshotThreshold = math.MaxInt64
	}
	if n.configure != nil {
		n.configure(conf)
	}
	return conf
}

// newRaft opens the transport and starts Raft on the node's stores. The returned function stops
// Raft, and closes the transport and the stores.
func (n *node) newRaft(conf *raft.Config, fsm raft.FSM) (*raft.Raft, func() error, error) {
	trans, closing, err := n.connect(n.Server, conf.Logger)
	if err != nil {
		return nil, nil, fmt.Errorf("opening the transport: %w", err)
	}
	r, err := raft.NewRaft(conf, fsm, logStoreOf(n.store), n.store, n.snaps, trans)
	return r, func() error { return errors.Join(r.Shutdown().Error(), closing(), n.store.Close()) }, err
}

// prepare opens the node's stores and prefills them with the initial log or snapshot. The stores
// stay open.
func (n *node) prepare() error {
	if err := n.openDisk(); err != nil || n.openNode != nil {
		return err
	}
	return n.Seed.write(n.store, n.store, n.snaps)
}

// begin prefills the node's stores and starts the node.
func (n *node) begin() error {
	if err := n.prepare(); err != nil {
		return err
	}
	return n.start()
}

// resume starts the node with the data that its stores already have.
func (n *node) resume() error {
	if err := n.openDisk(); err != nil {
		return err
	}
	return n.start()
}

// stop shuts the node down and closes its stores. It does nothing if the node is not running.
func (n *node) stop() error {
	if n.raft == nil {
		return nil
	}
	err := errors.Join(n.taker.stop(), n.shutdown())
	n.raft = nil
	return err
}

func (n *node) leads() bool { return n.raft != nil && n.raft.State() == raft.Leader }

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
