package hashi

import (
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"time"

	"github.com/hashicorp/raft/bench/compare/load"
)

// This file has the workloads in which a node recovers after it was down.

// restart measures the time from opening the stores of a single-node cluster until the node has
// applied its log, including the election. The metric "open" is the time until NewRaft returns.
func restart(lib Library, f load.Flags) (load.Metrics, error) {
	f.Nodes = 1
	c, err := newStoppedCluster(lib, f, 1)
	if err != nil {
		return nil, err
	}
	n := c.nodes[0]
	if err := errors.Join(n.prepareAndClose(), resetPeakMemory()); err != nil {
		return nil, err
	}
	var open time.Duration
	m, err := load.Task(f.Options(), func() error {
		begin := time.Now()
		if err := n.resume(); err != nil {
			return err
		}
		open = time.Since(begin)
		return n.machine.Wait(uint64(f.Entries), patience)
	})
	if err == nil {
		m["open"] = open.Seconds()
		err = load.Agree(n.machine, n.Seed.machine())
	}
	return m, errors.Join(err, c.stop())
}

// catchup measures the time that a follower with an empty log needs to open its stores, fetch the
// leader's log and apply it.
func catchup(lib Library, f load.Flags) (load.Metrics, error) {
	c, err := newStoppedCluster(lib, f, 3)
	if err != nil {
		return nil, err
	}
	last := c.nodes[len(c.nodes)-1]
	last.Seed.Entries = 0
	if err := last.prepareAndClose(); err != nil {
		return nil, err
	}
	return c.bringBack(f, last)
}

// snapshot measures the time that a follower needs to open its stores, receive the leader's
// snapshot and restore it.
func snapshot(lib Library, f load.Flags) (load.Metrics, error) {
	c, err := newStoppedCluster(lib, f, 3)
	if err != nil {
		return nil, err
	}
	for _, n := range c.nodes {
		n.Seed.Snapshot = true
		n.Seed.Size = min(f.Size, snapshotPiece)
		n.Seed.Entries = f.Size / n.Seed.Size
	}
	return c.bringBack(f, c.nodes[len(c.nodes)-1])
}

// newStoppedCluster makes a cluster without starting it. It returns ErrUnsupported unless f asks
// for at least the given number of nodes, a single process, and stores on disk.
func newStoppedCluster(lib Library, f load.Flags, nodes int) (*cluster, error) {
	if f.Processes != 1 || f.Store == "mem" || f.Nodes < nodes {
		return nil, fmt.Errorf("%s with %d nodes in %d processes on store %s: %w",
			f.Workload, f.Nodes, f.Processes, f.Store, load.ErrUnsupported)
	}
	return newCluster(lib, f)
}

// prepareAndClose prefills the node's stores and closes the log store, so that resume can start the
// node.
func (n *node) prepareAndClose() error {
	if err := n.prepare(); err != nil {
		return err
	}
	return n.store.Close()
}

// bringBack starts all nodes except the last, and measures how long the last node takes to catch up
// with them.
func (c *cluster) bringBack(f load.Flags, last *node) (load.Metrics, error) {
	up := &cluster{nodes: c.nodes[:len(c.nodes)-1]}
	m, err := up.timeCatchUp(f, last)
	if err == nil {
		err = load.Agree(c.Machines()...)
	}
	return m, errors.Join(err, c.stop())
}

// timeCatchUp starts the cluster without the node missing, then starts that node and measures how
// long it takes to catch up. The first leader has repeatedly failed to reach the node, and its
// retry backoff would add a random delay to the result. To avoid that delay, timeCatchUp transfers
// the leadership to another node just before the measurement.
func (c *cluster) timeCatchUp(f load.Flags, missing *node) (load.Metrics, error) {
	if err := c.begin(); err != nil {
		return nil, err
	}
	if err := errors.Join(c.settle(), resetPeakMemory()); err != nil {
		return nil, err
	}
	old, fresh := c.nodes[0], c.nodes[1]
	if err := old.handOver(fresh.Server); err != nil {
		return nil, fmt.Errorf("transferring the leadership: %w", err)
	}
	if err := await("the second node is the leader", func() (bool, error) { return fresh.leads(), nil }); err != nil {
		return nil, err
	}
	return load.Task(f.Options(), func() error {
		if err := missing.resume(); err != nil {
			return err
		}
		return missing.machine.Wait(uint64(old.Seed.Entries), patience)
	})
}

// resetPeakMemory frees the garbage left from prefilling the stores, and resets the process's peak
// resident memory, so that the measured peak excludes the set-up.
func resetPeakMemory() error {
	debug.FreeOSMemory()
	if err := os.WriteFile("/proc/self/clear_refs", []byte("5"), 0); err != nil {
		return fmt.Errorf("resetting the peak of memory: %w", err)
	}
	return nil
}
