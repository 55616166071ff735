package nodes

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests servers that come back at another address (R33). The scripts in
// testdata/scripts test the messages that they exchange.

// move stops servers and starts them at new addresses, with their existing stores.
func move(nodes ...*node) {
	for _, n := range nodes {
		n.stop()
	}
	for _, n := range nodes {
		n.addr += "-moved"
		n.start()
	}
}

// knows reports whether a node's configuration has the current addresses of the given servers.
func (n *node) knows(servers ...*node) bool {
	known := 0
	for _, s := range n.GetConfiguration().Configuration().Servers {
		for _, m := range servers {
			if s.ID == m.id && s.Address == m.addr {
				known++
			}
		}
	}
	return known == len(servers)
}

// Servers come back at new addresses. Once there is a leader, it finds them within two election
// timeouts, and writes their new addresses to the configuration. No operator is needed.
func TestNodeMoves(t *testing.T) {
	for _, tt := range []struct {
		name string
		size int
		who  func(lead *node, followers []*node) []*node
	}{
		{"a follower", 3, func(_ *node, f []*node) []*node { return f[:1] }},
		{"a follower whose old address says nothing", 3, func(_ *node, f []*node) []*node {
			f[0].c.net.Isolate(f[0].addr)
			return f[:1]
		}},
		{"the leader", 3, func(lead *node, _ []*node) []*node { return []*node{lead} }},
		{"two of three", 3, func(_ *node, f []*node) []*node { return f }},
		{"two of three, the leader too", 3, func(lead *node, f []*node) []*node { return []*node{lead, f[0]} }},
		{"four of five, the leader too", 5, func(lead *node, f []*node) []*node { return append([]*node{lead}, f[:3]...) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, options{size: tt.size, latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				lead.apply("a")
				c.converge()
				moved := tt.who(lead, followers)
				move(moved...)
				start := time.Now()
				var since time.Time // when the present leader was elected
				term := uint64(0)
				c.wait("all to be found", func() bool {
					return slices.ContainsFunc(c.nodes, func(n *node) bool {
						if n.State() == raft.Leader && n.CurrentTerm() > term {
							term, since = n.CurrentTerm(), time.Now()
						}
						return n.State() == raft.Leader && n.knows(moved...)
					})
				})
				t.Logf("after %v, and %v of the leader", time.Since(start), time.Since(since))
				if took := time.Since(since); took > 2*lead.conf.ElectionTimeout {
					t.Errorf("the leader took %v to find the moved servers", took)
				}
				c.leader().apply("b")
				c.converge()
			})
		})
	}
}

// named is a transport whose LocalAddr differs from the address at which it is reached, as
// behind NAT.
type named struct {
	endpoint
	addr raft.ServerAddress
}

type endpoint interface {
	raft.Transport
	raft.WithPreVote
	raft.WithForwarding
	raft.WithConnectionLoss
	raft.WithClose
}

func (n named) LocalAddr() raft.ServerAddress { return n.addr }

// A server that is reachable at its configured address keeps that address, even if it reports
// a different one as its own.
func TestNodeBehindNAT(t *testing.T) {
	prepare := func(n *node) {
		n.wire = func(trans raft.Transport) raft.Transport { return named{trans.(endpoint), "inside-" + n.addr} }
	}
	bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
		lead, _ := c.split()
		before := lead.GetConfiguration()
		for _, n := range c.nodes {
			n.stop()
			time.Sleep(10 * n.conf.ElectionTimeout)
			n.start()
			time.Sleep(10 * n.conf.ElectionTimeout)
		}
		c.leader().apply("a")
		c.converge()
		if after := c.leader().GetConfiguration(); after.Index() != before.Index() {
			t.Errorf("the configuration was changed: %v", after.Configuration())
		}
	})
}

// copy returns a stopped server at a new address, with n's ID and a copy of its log.
func (n *node) copy() *node {
	n.c.t.Helper()
	second := n.c.add()
	second.id, second.conf.LocalID = n.id, n.id
	err := second.disk.SetUint64([]byte("CurrentTerm"), n.CurrentTerm())
	for i := uint64(1); i <= n.LastIndex(); i++ {
		var e raft.Log
		err = errors.Join(err, n.disk.GetLog(i, &e), second.disk.StoreLog(&e))
	}
	if err != nil {
		n.c.t.Fatal(err)
	}
	return second
}

// If two servers have the same ID, the one at the configured address stays the member, and the
// leader logs a warning about the other.
func TestNodeDuplicateServerID(t *testing.T) {
	var log warnings
	config := func(conf *raft.Config) {
		conf.Logger = hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Info})
	}
	bubble(t, options{config: config}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		c.converge()
		before := lead.GetConfiguration()
		second := followers[0].copy()
		second.start()
		c.wait("the leader to complain", func() bool {
			return slices.ContainsFunc(log.take(), func(line string) bool { return strings.Contains(line, "two servers have the same ID") })
		})
		if after := lead.GetConfiguration(); after.Index() != before.Index() {
			t.Errorf("the configuration was changed: %v", after.Configuration())
		}
		lead.apply("b")
		c.converge(c.nodes[:3]...)
		if got := second.fsm.list(); len(got) > 0 {
			t.Errorf("the second server with the same ID has applied %q", got)
		}
	})
}

// tcpServer is a server that uses TCP and runs in real time, not in virtual time.
type tcpServer struct {
	*raft.Raft
	conf  *raft.Config
	store *raft.InmemStore
	snaps raft.SnapshotStore
	trans *raft.NetworkTransport
}

// Moved servers are also found over TCP, in real time. Each restarted server listens on a new
// port.
func TestMovesOverTCP(t *testing.T) {
	need.Slow(t)
	var servers []*tcpServer
	listen := func(s *tcpServer) {
		config := &raft.NetworkTransportConfig{MaxPool: 3, Timeout: time.Second, Logger: hclog.NewNullLogger()}
		trans, err := raft.NewTCPTransportWithConfig("127.0.0.1:0", nil, config)
		if err != nil {
			t.Fatal(err)
		}
		s.trans = trans
	}
	start := func(s *tcpServer) {
		var err error
		if s.Raft, err = raft.NewRaft(s.conf, &rafttest.MockFSM{}, s.store, s.store, s.snaps, s.trans); err != nil {
			t.Fatal(err)
		}
	}
	stop := func(s *tcpServer) {
		if err := s.Shutdown().Error(); err != nil {
			t.Error(err)
		}
	}
	var members raft.Configuration
	for _, id := range []raft.ServerID{"n1", "n2", "n3"} {
		s := &tcpServer{conf: raft.DefaultConfig(), store: raft.NewInmemStore(), snaps: raft.NewInmemSnapshotStore()}
		s.conf.LocalID, s.conf.Logger = id, hclog.NewNullLogger()
		s.conf.HeartbeatTimeout, s.conf.ElectionTimeout, s.conf.LeaderLeaseTimeout = 300*time.Millisecond, 300*time.Millisecond, 200*time.Millisecond
		listen(s)
		servers = append(servers, s)
		members.Servers = append(members.Servers, raft.Server{ID: id, Address: s.trans.LocalAddr()})
	}
	for _, s := range servers {
		if err := raft.BootstrapCluster(s.conf, s.store, s.store, s.snaps, s.trans, members); err != nil {
			t.Fatal(err)
		}
		start(s)
		defer func() { stop(s) }()
	}
	write := func() {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, _, err := servers[0].Propose(ctx, []byte("x"))
		// Retries, because the outcome is unknown if the leader was stopped.
		for err != nil && ctx.Err() == nil {
			_, _, err = servers[0].Propose(ctx, []byte("x"))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	write()
	// Wait until every server has an entry after the bootstrap entry. A server with only the
	// bootstrap entry would not be recognized at a new address (R33).
	for _, s := range servers {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := s.WaitApplied(ctx, 2); err != nil {
			t.Fatal(err)
		}
	}
	// Moves two servers at a time; trying every pair ensures that the leader moves too.
	for i, s := range servers {
		next := servers[(i+1)%3]
		stop(s)
		stop(next)
		listen(s)
		listen(next)
		start(s)
		start(next)
		write()
		for deadline := time.Now().Add(time.Minute); !areKnown(servers); time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("the new addresses were not found within a minute: %v", servers[0].GetConfiguration().Configuration())
			}
		}
	}
}

// areKnown reports whether each server has stored a configuration with the current addresses of all
// servers.
func areKnown(servers []*tcpServer) bool {
	for _, s := range servers {
		known := s.GetConfiguration().Configuration().Servers
		if status := s.Status(); status.DurableIndex < status.LastIndex {
			// The configuration may not be on disk yet, and a restart could make s forget the only
			// peer address that still works.
			return false
		}
		for _, o := range servers {
			if !slices.Contains(known, raft.Server{ID: o.conf.LocalID, Address: o.trans.LocalAddr()}) {
				return false
			}
		}
	}
	return true
}
