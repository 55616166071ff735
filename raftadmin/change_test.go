package raftadmin

import (
	"crypto/tls"
	"io"
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftnode"
)

// alias makes one address lead to the server at another, until the test ends.
func (n *virtualNetwork) alias(t *testing.T, from, to string) {
	layer := n.listen(from)
	t.Cleanup(func() { _ = layer.Close() })
	go func() {
		for in, err := layer.Accept(); err == nil; in, err = layer.Accept() {
			out, err := layer.Dial(raft.ServerAddress(to), time.Second)
			if err != nil {
				_ = in.Close()
				continue
			}
			go func() { _, _ = io.Copy(in, out); _ = in.Close() }()
			go func() { _, _ = io.Copy(out, in); _ = out.Close() }()
		}
	}()
}

// A member restarts with a host name, and its listed address still works. raftctl add records the
// name, and leaves the member's vote as it is.
func TestAddRecordsAHostName(t *testing.T) {
	need.Slow(t)
	for route, via := range map[string]string{"by address": " @n1", "by URL": " URL/n1"} {
		for _, role := range []string{"follower", "leader", "replica"} {
			t.Run(role+" "+route, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { testAddRecordsAHostName(t, role, via) })
			})
		}
	}
}

func testAddRecordsAHostName(t *testing.T, role, via string) {
	mux, network := http.NewServeMux(), newVirtualNetwork(t)
	t.Cleanup(network.serve("web", mux))
	stores := map[string]raftnode.Store{}
	connect := func(c *raftnode.Config) {
		if stores[c.ID].Log == nil {
			stores[c.ID] = raftnode.Store{Log: struct{ raft.LogStore }{raft.NewInmemStore()}, Stable: raft.NewInmemStore(), Snapshots: raft.NewInmemSnapshotStore()}
		}
		c.Store = stores[c.ID]
		network.connect(c)
	}
	s := openCluster(&hostSite{t: t, addresses: spell("10.0.0.%c:7000", "123"), web: "http://web", network: network}, mux, connect)
	want, flags, answer := raft.Server{ID: "n3", Address: "kv.test:7000"}, " ", "is a voter"
	if via == " URL/n1" {
		flags = " -token-file ./token "
	}
	start := func(id, address string) {
		config := raftnode.Config{ID: id, Advertise: address, Join: append(s.addresses[:2:2], address), JoinAsNonvoter: role == "replica",
			TLS: &raft.TransportTLS{Config: func() (*tls.Config, error) { return s.authority.Config(id) }}}
		connect(&config)
		s.nodes[id] = openNode(t, config)
	}
	if role == "replica" {
		want.ID, want.Suffrage, answer = "n4", raft.Nonvoter, "is a non-voter"
		s.addresses = append(s.addresses, "10.0.0.4:7000")
		start("n4", s.address("n4"))
		s.expect("add"+flags+"n4 @n4"+via, 0, answer)
	}
	id := string(want.ID)
	stop(t, s.nodes[id])
	network.alias(t, s.address(id), string(want.Address))
	start(id, string(want.Address))
	time.Sleep(time.Minute)
	s.await("transfer"+flags+map[bool]string{true: id, false: "n2"}[role == "leader"]+via, 0)
	s.await("status"+via, 0, s.address(id))

	for range 2 {
		s.expect("add"+flags+id+" "+string(want.Address)+via, 0, id+" "+answer)
		if servers := s.nodes[leaderOf(t, s.nodes)].GetConfiguration().Configuration().Servers; !slices.Contains(servers, want) {
			t.Fatalf("the members are %v, want %v among them", servers, want)
		}
	}
	s.await("status"+via, 0, string(want.Address))
}
