package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft/bench/compare/load"
)

// electionTime is how long the first election may take.
const electionTime = 20 * time.Second

// A cluster implements [load.Distributed]. Node 1 is the leader, and runs in this process.
type cluster struct {
	nodes   []*node // These nodes run in this process. The first is the leader.
	remotes []*remote
}

// newCluster starts the cluster that f describes, and returns when the cluster has a leader.
func newCluster(f load.Flags) (*cluster, error) {
	c := new(cluster)
	addresses, err := c.make(f.Dir, uint64(f.Nodes), f.Processes > 1)
	for id, listen := range addresses {
		if err == nil {
			addresses[id], err = f.Reach(listen)
		}
	}
	if err == nil {
		err = c.start(addresses)
	}
	if err != nil {
		return nil, errors.Join(err, c.stop())
	}
	return c, nil
}

// make creates the nodes and returns their addresses by node ID.
func (c *cluster) make(dir string, members uint64, distributed bool) (map[uint64]string, error) {
	addresses := make(map[uint64]string)
	for id := uint64(1); id <= members; id++ {
		if distributed && id > 1 {
			r, err := startRemote(dir, id, members)
			if err != nil {
				return nil, err
			}
			c.remotes = append(c.remotes, r)
			addresses[id] = r.address
			continue
		}
		n, err := newNode(dir, id, members)
		if err != nil {
			return nil, err
		}
		c.nodes = append(c.nodes, n)
		addresses[id] = n.address()
	}
	return addresses, nil
}

// start starts the nodes, and waits until node 1 is the leader.
func (c *cluster) start(addresses map[uint64]string) error {
	for _, r := range c.remotes {
		if err := r.send(addresses); err != nil {
			return err
		}
	}
	for _, n := range c.nodes {
		if err := n.connect(addresses); err != nil {
			return err
		}
	}
	leader := c.nodes[0]
	if err := leader.raft.Campaign(); err != nil {
		return fmt.Errorf("campaign: %w", err)
	}
	for _, n := range c.nodes {
		if err := n.start(); err != nil {
			return err
		}
	}
	select {
	case <-leader.leads:
		return nil
	case <-time.After(electionTime):
		return fmt.Errorf("node %d did not become the leader within %v", leader.id, electionTime)
	}
}

// stop stops the cluster. It first makes the nodes in this process stop sending, so that those
// nodes report no error when the child processes exit.
func (c *cluster) stop() error {
	var errs []error
	for _, n := range c.nodes {
		n.stopSending()
	}
	for _, r := range c.remotes {
		errs = append(errs, r.stop())
	}
	for _, n := range c.nodes {
		errs = append(errs, n.close())
	}
	return errors.Join(errs...)
}

// Propose implements [load.System].
func (c *cluster) Propose(command []byte) error { return c.nodes[0].call(command) }

// Machines implements [load.System].
func (c *cluster) Machines() []*load.Machine {
	machines := make([]*load.Machine, 0, len(c.nodes))
	for _, n := range c.nodes {
		machines = append(machines, n.machine)
	}
	return machines
}

// Flushes implements [load.System].
func (c *cluster) Flushes() uint64 {
	sum := uint64(0)
	for _, n := range c.nodes {
		sum += n.disk.flushes.Load()
	}
	return sum
}

// Remotes implements [load.Distributed].
func (c *cluster) Remotes() []load.Remote {
	remotes := make([]load.Remote, 0, len(c.remotes))
	for _, r := range c.remotes {
		remotes = append(remotes, r)
	}
	return remotes
}
