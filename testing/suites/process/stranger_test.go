package main

import (
	"crypto/tls"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/child"
)

// The simulated attacker connects only to running nodes of the test's own cluster, on this host.
func TestTargets(t *testing.T) {
	start := func(n *node) *node {
		n.LogPath = filepath.Join(t.TempDir(), "log")
		if err := n.Start(n.id, exec.Command("cat")); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(n.Current().Kill)
		return n
	}
	running := start(&node{id: "running", raft: "127.0.0.1:1", http: "127.0.0.1:2"})
	remote := start(&node{id: "remote", raft: "192.0.2.1:1", http: "localhost:2"})
	starting := start(&node{id: "starting", raft: "127.0.0.1:3"})
	crashed := start(&node{id: "crashed", raft: "127.0.0.1:4"})
	foreign := start(&node{id: "foreign", raft: "127.0.0.1:5"})
	down := &node{id: "down", raft: "127.0.0.1:6"}
	c := &cluster{nodes: []*node{running, remote, starting, crashed, down}}
	c.Monitor = child.NewMonitor[*node, seen](nil, c.describe, fresh, recovery)
	for _, n := range []*node{running, remote, crashed, foreign, down} {
		c.Record(n, seen{Run: n.Current()})
	}
	if err := crashed.Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	<-crashed.Current().Exited()
	for _, tt := range []struct {
		n    *node
		addr string
		ok   bool
	}{
		{running, running.raft, true},
		{running, running.http, true},
		{running, starting.raft, false},
		{running, "", false},
		{remote, remote.raft, false},
		{remote, remote.http, false},
		{starting, starting.raft, false},
		{crashed, crashed.raft, false},
		{foreign, foreign.raft, false},
		{down, down.raft, false},
	} {
		if err := c.checkTarget(tt.n, tt.addr); (err == nil) != tt.ok {
			t.Errorf("%q of the node %s: %v", tt.addr, tt.n.id, err)
		}
	}
}

// mayAsk identifies the requests that a node with TLS must refuse.
func TestMayAsk(t *testing.T) {
	anonymous, member := disguise{tls: &tls.Config{}}, identity{"n1", "127.0.0.1:1"}
	good := disguise{tls: &tls.Config{}, proven: outsider.id}
	for _, tt := range []struct {
		name string
		as   disguise
		from identity
		want bool
	}{
		{"without TLS", disguise{}, outsider, false},
		{"without a certificate", anonymous, nobody, false},
		{"in the name that was proved", good, outsider, true},
		{"in no name", good, nobody, true},
		{"in a member's name", good, member, false},
	} {
		if got := tt.as.mayAsk(heartbeat(tt.from, 1)); got != tt.want {
			t.Errorf("%s: %v", tt.name, got)
		}
	}
}

// Requests with data for the state machine must not be replayed with flipped bits.
func TestCarriesData(t *testing.T) {
	for _, tt := range []struct {
		name    string
		typ     requestType
		request any
		want    bool
	}{
		{"a heartbeat", appendEntries, raft.AppendEntriesRequest{Term: 1}, false},
		{"an entry", appendEntries, raft.AppendEntriesRequest{Entries: []*raft.Log{{Index: 1}}}, true},
		{"a vote request", requestVote, raft.RequestVoteRequest{Term: 1}, false},
		{"a snapshot", installSnapshot, raft.InstallSnapshotRequest{Size: 1}, true},
		{"the rest of a snapshot", continueSnapshot, raft.InstallSnapshotRequest{Size: 1}, true},
		{"a forwarded read", forward, raft.ForwardRequest{Kind: raft.ForwardRead}, false},
		{"a forwarded command", forward, raft.ForwardRequest{Kind: raft.ForwardCommands, Commands: [][]byte{{1}}}, true},
	} {
		if got := carriesData(append([]byte{byte(tt.typ)}, pack(tt.request)...)); got != tt.want {
			t.Errorf("%s: %v, want %v", tt.name, got, tt.want)
		}
	}
}

// clusterField sees a change of any bit of the cluster ID, and no change of another field.
func TestClusterField(t *testing.T) {
	const id = 0xc1c2c3c4c5c6c7c8
	field := func(term, cluster uint64) string {
		return clusterField(pack(raft.AppendEntriesRequest{Term: term, Cluster: cluster}))
	}
	for bit := range 64 {
		if field(1, id) == field(1, id^1<<bit) {
			t.Errorf("a change of bit %d goes unnoticed", bit)
		}
	}
	if field(1, id) != field(2, id) {
		t.Error("another term counts as another cluster ID")
	}
}
