package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"

	"github.com/hashicorp/raft/bench/compare/load"
)

// A cluster is a leader with two followers. It implements [load.Distributed].
type cluster struct {
	leader  *leader
	nodes   []load.Remote
	sockets []socket // These are the leader's connections to the followers.

	// Each function waits until a node has ended, and releases its resources.
	stops []func() error
}

// start starts the followers, in this process or in children, and then the leader.
func (c *cluster) start(f load.Flags) error {
	s := newSpec(f)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	defer listener.Close()
	if s.Leader, err = f.Reach(listener.Addr().String()); err != nil {
		return err
	}
	startFollower := c.startChild
	if f.Processes == 1 {
		startFollower = c.startGoroutine
		// A follower occupies one of the GOMAXPROCS slots even while it blocks in the kernel, so
		// add a slot for each follower.
		old := runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + 2)
		c.stops = append(c.stops, func() error { runtime.GOMAXPROCS(old); return nil })
	}
	for s.Index = 1; s.Index <= 2; s.Index++ {
		if err := startFollower(s); err != nil {
			return fmt.Errorf("starting follower %d: %w", s.Index, err)
		}
		conn, err := listener.Accept()
		if err != nil {
			return err
		}
		follower, err := newSocket(conn)
		if err != nil {
			return err
		}
		c.sockets = append(c.sockets, follower)
	}
	s.Index = 0
	n, err := newNode(s)
	if err != nil {
		return err
	}
	c.leader = startLeader(n, [2]socket(c.sockets))
	c.nodes, c.stops = append(c.nodes, n), append(c.stops, n.disk.file.Close)
	return nil
}

// startGoroutine starts a follower in this process.
func (c *cluster) startGoroutine(s spec) error {
	n, err := newNode(s)
	if err != nil {
		return err
	}
	conn, err := net.Dial("tcp", s.Leader)
	if err != nil {
		return errors.Join(err, n.disk.file.Close())
	}
	leader, err := newSocket(conn)
	if err != nil {
		return errors.Join(err, n.disk.file.Close())
	}
	ended := make(chan error, 1)
	go func() { ended <- errors.Join(n.follow(leader), leader.close(), n.disk.file.Close()) }()
	c.nodes, c.stops = append(c.nodes, n), append(c.stops, func() error { return <-ended })
	return nil
}

// startChild starts a follower in a child process, and returns when the follower has connected to
// the leader.
func (c *cluster) startChild(s spec) error {
	process, err := load.StartChild()
	if err != nil {
		return err
	}
	c.nodes, c.stops = append(c.nodes, child{process}), append(c.stops, process.Stop)
	if err := process.Send(s); err != nil {
		return err
	}
	_, err = child{process}.Report()
	return err
}

// stop stops all nodes. A follower ends when the leader closes its connection.
func (c *cluster) stop() error {
	if c.leader != nil {
		c.leader.stop()
	}
	var errs []error
	for _, s := range c.sockets {
		errs = append(errs, s.close())
	}
	for _, stop := range c.stops {
		errs = append(errs, stop())
	}
	return errors.Join(errs...)
}

// Propose implements [load.System].
func (c *cluster) Propose(command []byte) error { return c.leader.propose(command) }

// Machines implements [load.System]. It returns nil, because every node reports its state through
// Remotes.
func (c *cluster) Machines() []*load.Machine { return nil }

// Flushes implements [load.System]. It returns 0, because every node reports its flushes through
// Remotes.
func (c *cluster) Flushes() uint64 { return 0 }

// Remotes implements [load.Distributed].
func (c *cluster) Remotes() []load.Remote { return c.nodes }

// A child is a follower in another process, which runs serveParent.
type child struct{ *load.Child }

// Report implements [load.Remote].
func (c child) Report() (r load.Report, err error) {
	if err = c.Send("report"); err == nil {
		err = c.Receive(&r)
	}
	if err != nil {
		return r, fmt.Errorf("the process of a follower has failed: %w", err)
	}
	return r, nil
}

// serveParent starts the follower whose spec comes on standard input. It then answers each request
// with a report, until the parent closes standard input.
func serveParent() error {
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var s spec
	if err := in.Decode(&s); err != nil {
		return fmt.Errorf("reading the follower's settings from the parent: %w", err)
	}
	c := new(cluster)
	if err := c.startGoroutine(s); err != nil {
		return err
	}
	for request := ""; in.Decode(&request) == nil; {
		r, err := c.nodes[0].Report()
		if err == nil {
			r, err = r.WithProcess()
		}
		if err == nil {
			err = out.Encode(r)
		}
		if err != nil {
			return err
		}
	}
	return c.stop()
}
