package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/child"
)

func freeAddr(t *testing.T) string { return child.FreeAddrs(t, 1)[0] }

// startCluster starts three nodes. prepare may change their configurations.
func startCluster(t *testing.T, prepare func(*config)) (nodes []*testNode) {
	t.Helper()
	join := []string{freeAddr(t), freeAddr(t), freeAddr(t)}
	for i, addr := range join {
		conf := testConfig(t, fmt.Sprint("n", i+1))
		conf.raftAddr, conf.join, conf.requestTimeout = addr, join, patience
		conf.raft.HeartbeatTimeout, conf.raft.ElectionTimeout, conf.raft.LeaderLeaseTimeout = time.Second, time.Second, time.Second
		prepare(&conf)
		nodes = append(nodes, startTestNode(t, conf))
	}
	return nodes
}

// leaderOf waits until one of the nodes is the leader, and returns all nodes with the leader first.
func leaderOf(t *testing.T, nodes []*testNode) (ordered []*testNode) {
	t.Helper()
	waitFor(t, "a leader", func() bool {
		i := slices.IndexFunc(nodes, func(n *testNode) bool { return n.node.State() == raft.Leader })
		if i >= 0 {
			ordered = slices.Concat(nodes[i:], nodes[:i])
		}
		return i >= 0
	})
	return ordered
}

func sameState(nodes ...*testNode) bool {
	first := nodes[0].fsm.summary()
	return !slices.ContainsFunc(nodes, func(n *testNode) bool {
		sum := n.fsm.summary()
		return sum.index != first.index || sum.hash != first.hash
	})
}

// Every node accepts reads and writes, and a read on any node sees the previous write. When the
// leader stops, the other nodes continue to serve.
func TestCluster(t *testing.T) {
	nodes := startCluster(t, func(*config) {})
	for i := range 30 {
		path, value := fmt.Sprintf("/kv/dir//%%00/%d", i%5), fmt.Sprint("value ", i)
		nodes[i%3].must(204, "PUT", path, value)
		if got := nodes[i/3%3].must(200, "GET", path, ""); got != value {
			t.Fatalf("%s: %q, want %q", path, got, value)
		}
	}
	nodes[1].must(204, "DELETE", "/kv/dir//%00/0", "")
	nodes[2].must(404, "GET", "/kv/dir//%00/0", "")

	nodes = leaderOf(t, nodes)
	nodes[0].stop()
	for _, n := range nodes[1:] {
		n.must(200, "GET", "/kv/dir//%00/1", "")
		n.must(204, "PUT", "/kv/after", n.conf.id)
	}
	waitFor(t, "equal states", func() bool { return sameState(nodes[1:]...) })
}

// The HTTP API rejects invalid membership changes, moves a member to another address, and removes a
// member.
func TestMembers(t *testing.T) {
	nodes := startCluster(t, func(*config) {})
	nodes[0].must(204, "PUT", "/kv/a", "1")
	nodes = leaderOf(t, nodes)
	leader, moving := nodes[0], nodes[1]
	id := moving.conf.id
	for _, tt := range []struct {
		request, body string
		code          int
		want          string
	}{
		{"POST /cluster/join", "", 400, "the body must be"},
		{"POST /cluster/join", `{"id":"n4"}`, 400, "the body must be"},
		{"POST /cluster/join", `{"id":"n4","raft_addr":"` + freeAddr(t) + `"}`, 503, "n4 was not added"},
	} {
		method, path, _ := strings.Cut(tt.request, " ")
		if code, got, _ := leader.do(method, path, tt.body); code != tt.code || !strings.Contains(got, tt.want) {
			t.Errorf("%s %s: %d %s, want %d %s", tt.request, tt.body, code, got, tt.code, tt.want)
		}
	}
	moving.must(404, "DELETE", "/cluster/n4", "") // a follower accepts membership changes too
	moving.must(204, "POST", "/cluster/join", fmt.Sprintf(`{"id":%q,"raft_addr":%q}`, id, moving.conf.raftAddr))

	moving.stop()
	conf := moving.conf
	conf.raftAddr = freeAddr(t)
	conf.join = append(slices.Clone(conf.join), conf.raftAddr)
	moved := startTestNode(t, conf)
	leader.must(204, "POST", "/cluster/join", fmt.Sprintf(`{"id":%q,"raft_addr":%q}`, id, conf.raftAddr))
	moved.must(204, "PUT", "/kv/a", "2")

	leader.must(204, "DELETE", "/cluster/"+nodes[2].conf.id, "")
	nodes[2].stop()
	moved.must(204, "PUT", "/kv/a", "two are enough")
	if members := leader.statusOf().Members; len(members) != 2 {
		t.Errorf("the members are %v, want two", members)
	}
}
