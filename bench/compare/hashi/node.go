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
}

// A node is a server in this process. It can be started again after it was stopped.
type node struct {
	spec
	configure func(*raft.Config) // This function is nil if the node uses the default configuration.
	connect   OpenTransport
	open      OpenStore
	flushes   Flushes
	ballast   []byte // This unused allocation of spec.Memory MiB enlarges the heap.

	// These fields are replaced at each start.
	machine *load.Machine
	store   Store
	snaps   *raft.FileSnapshotStore
	trans   raft.Transport
	closing func() error // This function closes the transport.
	raft    *raft.Raft
	taker   *snapshotter // This field is nil if the node takes no snapshots.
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
	return &node{
		spec: s, configure: lib.Reads[s.Method].Configure, connect: connect, open: open,
		flushes: Flushes{extra: s.Flush}, ballast: bytes.Repeat([]byte{1}, s.Memory<<20),
	}, nil
}

// openDisk opens the node's log store and snapshot store.
func (n *node) openDisk() (err error) {
	if n.store, err = n.open(n.Dir, &n.flushes); err != nil {
		return fmt.Errorf("opening the store: %w", err)
	}
	if n.snaps, err = raft.NewFileSnapshotStoreWithLogger(n.Dir, 1, hclog.NewNullLogger()); err != nil {
		return fmt.Errorf("opening the snapshots: %w", err)
	}
	return nil
}

// start starts Raft at the node's address. The stores must be open.
func (n *node) start() (err error) {
	logger := hclog.NewNullLogger()
	if n.trans, n.closing, err = n.connect(n.Server, logger); err != nil {
		return fmt.Errorf("opening the transport: %w", err)
	}
	conf := raft.DefaultConfig()
	conf.LocalID = n.Server.ID
	conf.SnapshotThreshold = math.MaxInt64
	conf.Logger = logger
	if n.configure != nil {
		n.configure(conf)
	}
	n.machine = load.NewMachine()
	fsm := NewFSM(n.machine)
	if n.State > 0 {
		fsm = newLargeFSM(n.machine, n.State)
	}
	n.raft, err = raft.NewRaft(conf, fsm, n.store, n.store, n.snaps, n.trans)
	if err != nil {
		return fmt.Errorf("starting node %s: %w", n.Server.ID, err)
	}
	if n.Snapshots > 0 {
		n.taker = n.startSnapshots()
	}
	return nil
}

// prepare opens the node's stores and prefills them with the initial log or snapshot. The stores
// stay open.
func (n *node) prepare() error {
	if err := n.openDisk(); err != nil {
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
	err := errors.Join(n.taker.stop(), n.raft.Shutdown().Error(), n.closing(), n.store.Close())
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
