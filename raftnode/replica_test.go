package raftnode_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file runs the steps of docs/guides/read-replica.md, which takes its code from here.

func addReplica(leader *raftnode.Node, address string) error {
	err := leader.AddNonvoter("r1", raft.ServerAddress(address), 0, 0).Error()
	return err
}

func startReplica(t *testing.T, dir, address string, voters []string, fsm raft.FSM) *raftnode.Node {
	t.Helper()
	replica, err := raftnode.Open(raftnode.Config{
		Dir:       dir,
		ID:        "r1",
		Advertise: address,
		Join:      append([]string{address}, voters...),
	}, fsm)
	must(t, err)
	t.Cleanup(func() { stop(t, replica) })
	return replica
}

// startVoters returns the leader of three new voters, their addresses, and a free address.
func startVoters(t *testing.T) (leader *raftnode.Node, voters []string, free string) {
	addrs, nodes := child.FreeAddrs(t, 4), map[raft.ServerID]*raftnode.Node{}
	for i, id := range []raft.ServerID{"n1", "n2", "n3"} {
		// The default timeouts keep the first leader in office on a busy machine.
		nodes[id] = open(t, raftnode.Config{Dir: t.TempDir(), ID: string(id), Advertise: addrs[i], Join: addrs[:3], Raft: raft.DefaultConfig()})
	}
	propose(t, nodes["n1"], "first")
	eventually(t, "a server leads", func() bool {
		_, id := nodes["n1"].LeaderWithID()
		leader = nodes[id]
		return leader != nil
	})
	return leader, addrs[:3], addrs[3]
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

// checkReplica checks that the replica reads a write of the leader, forwards one, and has no vote.
func checkReplica(t *testing.T, leader, replica *raftnode.Node, fsm *rafttest.MockFSM, command string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	propose(t, leader, command)
	_, err := replica.ReadIndex(ctx)
	must(t, err)
	if logs := fsm.Logs(); len(logs) == 0 || string(logs[len(logs)-1]) != command {
		t.Errorf("the replica has %q, want %q last", logs, command)
	}
	propose(t, replica, "forwarded")
	// Only a Staging member is ever promoted, so there is nothing more to wait for.
	if !listsReplicaAs(replica, raft.Nonvoter) {
		t.Errorf("%s: the configuration is %+v, want r1 as a non-voter", command, replica.GetConfiguration().Configuration().Servers)
	}
}

func TestReadReplicaGetsNoVote(t *testing.T) {
	t.Parallel()
	leader, voters, address := startVoters(t)
	must(t, addReplica(leader, address))
	dir := t.TempDir()
	for _, start := range []struct{ name, dir string }{{"first start", dir}, {"restart", dir}, {"lost disk", t.TempDir()}} {
		fsm := new(rafttest.MockFSM)
		replica := startReplica(t, start.dir, address, voters, fsm)
		checkReplica(t, leader, replica, fsm, start.name)
		stop(t, replica)
	}
}

func TestReadReplicaThatStartsTooEarlyMustBeDemoted(t *testing.T) {
	t.Parallel()
	leader, voters, address := startVoters(t)
	fsm := new(rafttest.MockFSM)
	replica := startReplica(t, t.TempDir(), address, voters, fsm)
	eventually(t, "r1 is a voter", func() bool { return listsReplicaAs(leader, raft.Voter) })
	must(t, addReplica(leader, address))
	if !listsReplicaAs(leader, raft.Voter) {
		t.Fatal("AddNonvoter has taken the vote away")
	}
	must(t, leader.DemoteVoter("r1", 0, 0).Error())
	checkReplica(t, leader, replica, fsm, "demoted")
}
