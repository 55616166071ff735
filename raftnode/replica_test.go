package raftnode_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file runs the steps of docs/guides/read-replica.md, which takes its code from here.

func addReplica(leader *raftnode.Node, address string) error {
	err := leader.AddNonvoter("r1", raft.ServerAddress(address), 0, 0).Error()
	return err
}

func startReplica(t *testing.T, dir, address string, voters []string, secure *raft.TransportTLS, fsm raft.FSM) *raftnode.Node {
	t.Helper()
	replica, err := raftnode.Open(raftnode.Config{
		Dir:       dir,
		ID:        "r1",
		Advertise: address,
		Join:      append([]string{address}, voters...),
		TLS:       secure,
	}, fsm)
	must(t, err)
	t.Cleanup(func() { stop(t, replica) })
	return replica
}

// cluster is the voters. They run in real time, as the guide's code needs TCP, so any of them may lead.
type cluster struct {
	t      *testing.T
	nodes  []*raftnode.Node
	voters []string
}

func withoutTLS(string) *raft.TransportTLS { return nil }

// startVoters returns three new voters, and two free addresses.
func startVoters(t *testing.T, tlsOf func(id string) *raft.TransportTLS) (c cluster, free []string) {
	addrs := child.FreeAddrs(t, 5)
	c = cluster{t: t, voters: addrs[:3]}
	for i, id := range []string{"n1", "n2", "n3"} {
		c.nodes = append(c.nodes, open(t, raftnode.Config{Dir: t.TempDir(), ID: id, Advertise: addrs[i], Join: c.voters, TLS: tlsOf(id)}))
	}
	propose(t, c.nodes[0], "first")
	return c, addrs[3:]
}

// onLeader repeats a call until it succeeds on one of the voters.
func (c cluster) onLeader(what string, call func(leader *raftnode.Node) error) {
	c.t.Helper()
	eventually(c.t, what, func() bool {
		return slices.ContainsFunc(c.nodes, func(n *raftnode.Node) bool { return n.State() == raft.Leader && call(n) == nil })
	})
}

func (c cluster) addReplica(address string) {
	c.t.Helper()
	c.onLeader("AddNonvoter succeeds", func(leader *raftnode.Node) error { return addReplica(leader, address) })
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(30 * time.Second); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func listsReplicaAs(node *raftnode.Node, suffrage raft.ServerSuffrage) bool {
	return slices.ContainsFunc(node.GetConfiguration().Configuration().Servers, func(s raft.Server) bool {
		return s.ID == "r1" && s.Suffrage == suffrage
	})
}

// checkReplica checks that the replica reads a write of a voter, forwards one, and has the given suffrage.
func (c cluster) checkReplica(replica *raftnode.Node, fsm *rafttest.MockFSM, want raft.ServerSuffrage, command string) {
	t := c.t
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	propose(t, c.nodes[0], command)
	_, err := replica.ReadIndex(ctx)
	must(t, err)
	if logs := fsm.Logs(); len(logs) == 0 || string(logs[len(logs)-1]) != command {
		t.Errorf("the replica has %q, want %q last", logs, command)
	}
	propose(t, replica, "forwarded")
	// Only a Staging member is ever promoted, so there is nothing more to wait for.
	if !listsReplicaAs(replica, want) {
		t.Errorf("%s: the configuration is %+v, want r1 as a %v", command, replica.GetConfiguration().Configuration().Servers, want)
	}
}

func TestReadReplicaGetsNoVote(t *testing.T) {
	t.Parallel()
	c, free := startVoters(t, withoutTLS)
	run := func(name, dir, address string) {
		fsm := new(rafttest.MockFSM)
		replica := startReplica(t, dir, address, c.voters, nil, fsm)
		c.checkReplica(replica, fsm, raft.Nonvoter, name)
		stop(t, replica)
	}
	dir := t.TempDir()
	c.addReplica(free[0])
	run("first start", dir, free[0])
	run("restart", dir, free[0])
	run("lost disk", t.TempDir(), free[0])
	c.addReplica(free[1])
	run("new machine", t.TempDir(), free[1])
}

// A server that AddNonvoter has named at another address is like one that it has not named at all.
func TestReadReplicaThatStartsTooEarlyMustBeDemoted(t *testing.T) {
	t.Parallel()
	c, free := startVoters(t, withoutTLS)
	c.addReplica(free[0])
	fsm := new(rafttest.MockFSM)
	replica := startReplica(t, t.TempDir(), free[1], c.voters, nil, fsm)
	eventually(t, "r1 is a voter", func() bool { return listsReplicaAs(replica, raft.Voter) })
	c.nodes = append(c.nodes, replica) // it may lead now
	c.addReplica(free[1])
	c.checkReplica(replica, fsm, raft.Voter, "added too late")
	c.onLeader("DemoteVoter succeeds", func(leader *raftnode.Node) error { return leader.DemoteVoter("r1", 0, 0).Error() })
	c.checkReplica(replica, fsm, raft.Nonvoter, "demoted")
}

// commandsOf returns the first count blocks of shell commands in a guide.
func commandsOf(t *testing.T, guide string, count int) (commands string) {
	page, err := os.ReadFile("../docs/guides/" + guide)
	must(t, err)
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(string(page), count) {
		commands += block[1]
	}
	return commands
}

func TestReadReplicaWorksWithTLSAndStaysOutOfTheJoinLists(t *testing.T) {
	need.Tools(t, "bash", "openssl")
	t.Parallel()
	functions, err := os.ReadFile("../deploy/kv-cluster.sh")
	must(t, err)
	dir := t.TempDir()
	// The first three blocks list the voters, create the CA, and issue the voters' certificates.
	script := commandsOf(t, "certificates.md", 3) + string(functions) + commandsOf(t, "read-replica.md", 1) + "join_list"
	shell := exec.Command("bash", "-e", "-c", script)
	shell.Dir, shell.Stderr = dir, t.Output()
	output, err := shell.Output()
	must(t, err)
	if !strings.HasSuffix(string(output), "r1.pem: OK\n10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000\n") {
		t.Errorf("the join list must have only the voters, but the commands print:\n%s", output)
	}

	tlsOf := func(id string) *raft.TransportTLS {
		return raftnode.TLSFiles(filepath.Join(dir, id+".pem"), filepath.Join(dir, "ca.crt"))
	}
	c, free := startVoters(t, tlsOf)
	c.addReplica(free[0])
	fsm := new(rafttest.MockFSM)
	c.checkReplica(startReplica(t, t.TempDir(), free[0], c.voters, tlsOf("r1"), fsm), fsm, raft.Nonvoter, "with TLS")
}
