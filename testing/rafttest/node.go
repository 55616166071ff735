package rafttest

import (
	"fmt"
	"io"
	"sync"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/gate"
)

// Node is one server of a [Cluster]: a disk that survives restarts, and a Raft instance while the
// server is up. Start, Stop, Crash, Wipe, Pause and Resume must not be called concurrently. The
// other methods may be called from any goroutine.
type Node struct {
	// Immutable.
	cluster *Cluster
	id      raft.ServerID
	addr    raft.ServerAddress
	conf    *raft.Config

	mu     sync.Mutex
	disk   *Disk
	run    *run     // nil while the server is down
	fsm    raft.FSM // the FSM of the server's latest start
	paused bool
}

// run is the state of a server from one start until it stops or crashes.
type run struct {
	raft     *raft.Raft
	endpoint *endpoint
	hold     *gate.Gate // blocks calls of the FSM while the server is paused

	coordinator *raft.Coordinator // nil unless the configuration names a Group
}

// ID returns the server's ID, which does not change.
func (n *Node) ID() raft.ServerID { return n.id }

// Address returns the server's address, which does not change.
func (n *Node) Address() raft.ServerAddress { return n.addr }

// Raft returns the server's Raft instance, or nil after Stop or Crash. An instance that has shut
// itself down is still returned, although Up reports false.
func (n *Node) Raft() *raft.Raft {
	if r := n.present(); r != nil {
		return r.raft
	}
	return nil
}

// Up reports whether the server runs.
func (n *Node) Up() bool {
	r := n.Raft()
	return r != nil && r.State() != raft.Shutdown
}

// FSM returns the FSM of the server's latest start, or nil if the server has never started.
func (n *Node) FSM() raft.FSM {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.fsm
}

// Disk returns the server's current disk.
func (n *Node) Disk() *Disk {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.disk
}

func (n *Node) present() *run {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.run
}

// begin starts a server for the first time, after bootstrapping its stores if the cluster's options
// ask for that.
func (n *Node) begin(all raft.Configuration) error {
	if n.cluster.opts.Bootstrap {
		d, trans := n.disk, newEndpoint(n.cluster.network, n.addr)
		if err := raft.BootstrapCluster(n.conf, d.LogStore(), d.StableStore(), d.SnapshotStore(), trans, all); err != nil {
			return fmt.Errorf("bootstrap: %w", err)
		}
	}
	return n.Start()
}

// Start starts the server from its disk, with a new FSM. It returns an error if the server is
// already up or NewRaft fails.
func (n *Node) Start() error {
	if n.Up() {
		return fmt.Errorf("server %s is up", n.id)
	}
	if err := n.Stop(); err != nil { // cleans up after a server that has shut itself down
		return err
	}
	conf, disk, fsm := *n.conf, n.Disk(), n.newFSM()
	r := &run{endpoint: n.cluster.network.join(n.addr), hold: new(gate.Gate)}
	conf.Logger = r.endpoint.held(loggerOf(&conf))
	err := r.coordinate(&conf)
	if err == nil {
		r.raft, err = raft.NewRaft(&conf, heldBy(fsm, r.hold), disk.LogStore(), disk.StableStore(), disk.SnapshotStore(), r.endpoint)
	}
	if err != nil {
		r.closeCoordinator()
		r.endpoint.close()
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.run, n.fsm = r, fsm
	return nil
}

func (n *Node) newFSM() raft.FSM {
	fsm := newFSM(&n.cluster.opts)
	if c, ok := fsm.(io.Closer); ok {
		n.cluster.mu.Lock()
		defer n.cluster.mu.Unlock()
		n.cluster.open = append(n.cluster.open, c)
	}
	return fsm
}

// takeDown marks the server as down and closes its Coordinator. It returns the running instance for
// the caller to stop, or nil if the server was down already.
func (n *Node) takeDown() *run {
	n.mu.Lock()
	defer n.mu.Unlock()
	r := n.run
	n.run = nil
	r.closeCoordinator()
	return r
}

// Stop shuts the server down, waits for it, and returns the error of Shutdown. After Stop returns,
// the disk no longer changes, even if some of the server's goroutines or writes are still hung.
func (n *Node) Stop() error {
	n.Resume()
	r := n.takeDown()
	if r == nil {
		return nil
	}
	err := r.raft.Shutdown().Error()
	n.Disk().retire()
	return err
}

// Crash simulates a power failure of the server: it disconnects the server and crashes its disk,
// see [Disk.Crash]. Pending futures fail, except those that need neither the disk nor the network
// to complete.
func (n *Node) Crash() {
	r := n.takeDown()
	if r == nil {
		return
	}
	r.endpoint.close()
	n.Disk().Crash()
	n.resume(r)
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	n.cluster.ending = append(n.cluster.ending, r.raft.Shutdown())
}

// Wipe replaces the server's disk with a new, empty one. The server must be down.
func (n *Node) Wipe() {
	n.cluster.t.Helper()
	if n.Up() {
		n.cluster.FailNowf("server %s is up and can't be wiped", n.id)
	}
	// Cleanups run in reverse order, so the servers stop before their directories are removed.
	defer n.cluster.t.Cleanup(n.cluster.end)
	disk, err := n.cluster.newDisk(n.id)
	if err != nil {
		n.cluster.FailNowf("disk of server %s: %v", n.id, err)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.disk = disk
}

// Pause freezes the server until Resume, much as SIGSTOP would. The server's messages are stalled
// in both directions, its disk writes hang, its FSM is not called, and it neither steps down nor
// campaigns. Code that is already running continues until it reaches one of these points. Pause
// does nothing if the server is down.
func (n *Node) Pause() {
	r := n.present()
	if r == nil {
		return
	}
	n.setPaused(true)
	n.cluster.network.Stall(n.addr)
	n.Disk().Hang()
	r.hold.Hold()
	r.endpoint.paused.Hold()
}

// Resume continues a paused server. It also ends any [Disk.Hang] or [Network.Stall] of that server.
func (n *Node) Resume() { n.resume(n.present()) }

func (n *Node) resume(r *run) {
	if r == nil || !n.setPaused(false) {
		return
	}
	r.endpoint.paused.Release()
	r.hold.Release()
	n.Disk().Release()
	n.cluster.network.Resume(n.addr)
}

// setPaused sets the paused flag and returns its previous value.
func (n *Node) setPaused(paused bool) (before bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	before, n.paused = n.paused, paused
	return before
}

// free ends a pause and a disk hang, either of which would block the server's shutdown.
func (n *Node) free() {
	n.Resume()
	n.Disk().Release()
}
