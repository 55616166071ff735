package extremes

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

var (
	ids   = []string{"a", "b", "c"}
	quiet = slog.New(slog.DiscardHandler)
)

// comparedFSM is an FSM whose states are compared, so that CompareInterval has an effect.
type comparedFSM struct{}

func (comparedFSM) Apply(*raft.Log) any           { return nil }
func (comparedFSM) Restore(r io.ReadCloser) error { return r.Close() }

func (comparedFSM) Snapshot() (raft.FSMSnapshot, error) {
	return raft.SnapshotFunc(func(io.Writer) error { return nil }), nil
}

func (comparedFSM) Digest() (string, func(context.Context) ([]byte, error)) {
	return "empty", func(context.Context) ([]byte, error) { return []byte("-"), nil }
}

// cluster has three servers, which may be those of one group on three hosts.
type cluster struct {
	t       *testing.T
	network rafttest.StreamNetwork
	dials   atomic.Int64
	nodes   []*raftnode.Node
	hosts   []*raftgroups.Host
}

type countedStream struct {
	raft.StreamLayer
	dials *atomic.Int64
}

func (s countedStream) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	s.dials.Add(1)
	return s.StreamLayer.Dial(address, timeout)
}

func (c *cluster) listen(id string) raft.StreamLayer {
	return countedStream{c.network.Listen(id), &c.dials}
}

func (c *cluster) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	c.t.Cleanup(cancel)
	return ctx
}

// server has the settings of one server.
type server struct {
	node      raftnode.Config
	transport raft.NetworkTransportConfig
}

// startNodes starts the servers on stores in memory, after change has edited the settings of each.
func (c *cluster) startNodes(change func(*server) error) error {
	for _, id := range ids {
		s := server{
			raftnode.Config{ID: id, Join: ids, Logger: quiet, Raft: raft.DefaultConfig(),
				Store: raftnode.Store{Log: raft.NewInmemStore(), Snapshots: raft.NewInmemSnapshotStore()}},
			raft.NetworkTransportConfig{MaxPool: 3, Timeout: 10 * time.Second, Logger: raft.SlogLogger(quiet)},
		}
		if err := change(&s); err != nil {
			return err
		}
		s.transport.Stream = c.listen(id)
		s.node.Transport = raft.NewNetworkTransportWithConfig(&s.transport)
		node, err := raftnode.Open(s.node, comparedFSM{})
		if err != nil {
			return err
		}
		c.t.Cleanup(func() { must(c.t, node.Shutdown(c.within(time.Second))) })
		c.nodes = append(c.nodes, node)
	}
	return nil
}

// startHosts starts the hosts and the group g, after change has edited the settings of each host.
func (c *cluster) startHosts(change func(*raftgroups.Config)) error {
	for _, id := range ids {
		config := raftgroups.Config{ID: id, Dir: c.t.TempDir(), Stream: c.listen(id), Logger: quiet}
		change(&config)
		host, err := raftgroups.Open(config)
		if err != nil {
			return err
		}
		c.t.Cleanup(func() { must(c.t, host.Close(c.within(time.Second))) })
		node, err := host.Open("g", comparedFSM{}, ids...)
		if err != nil {
			return err
		}
		c.hosts, c.nodes = append(c.hosts, host), append(c.nodes, node)
	}
	return nil
}

// serve writes and reads on each server.
func (c *cluster) serve() {
	c.t.Helper()
	for _, node := range c.nodes {
		_, _, err := node.Propose(c.within(time.Minute), nil)
		must(c.t, err)
		_, err = node.ReadIndex(c.within(time.Minute))
		must(c.t, err)
	}
}

// maxDials is how often a server may dial in 30 s without its two peers. The fastest regular retry
// is that of a follower that has lost its leader: it asks each peer up to ten times a second, until
// its HeartbeatTimeout has passed. A busy loop dials far more often.
const maxDials = 1000

// live lets the cluster serve, take snapshots and idle. The last server then waits alone.
func (c *cluster) live() {
	c.t.Helper()
	c.serve()
	for _, node := range c.nodes {
		if err := node.Snapshot().Error(); !errors.Is(err, raft.ErrNothingNewToSnapshot) {
			must(c.t, err)
		}
	}
	time.Sleep(15 * time.Second)
	c.serve()
	for _, node := range c.nodes[:2] {
		must(c.t, node.Shutdown(c.within(time.Second)))
	}
	c.dials.Store(0)
	if time.Sleep(30 * time.Second); c.dials.Load() > maxDials {
		c.t.Errorf("a server without peers has dialed %d times in 30 s", c.dials.Load())
	}
}
