package raftnode_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// Its timeouts are so long that the server can take a write only if it does not wait for them.
func TestServerWithoutAnAddressLeadsAtOnce(t *testing.T) {
	conf, dir := raft.DefaultConfig(), t.TempDir()
	conf.HeartbeatTimeout, conf.ElectionTimeout = time.Minute, time.Minute
	for range 3 {
		node := open(t, raftnode.Config{Dir: dir, Raft: conf})
		propose(t, node, "x")
		stop(t, node)
	}
}

// A server that others can reach may be about to join their cluster, until it has commands of its own.
func TestReachableServerLeadsAtOnceOnlyWithCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		for _, tt := range []struct {
			start         string
			waits, writes bool
		}{
			{"the first start", true, false},
			{"a restart without commands", true, true},
			{"a restart with commands", false, false},
			{"a restart after a run without commands", false, false},
		} {
			_, trans := raft.NewInmemTransport("a")
			began := time.Now()
			node := open(t, raftnode.Config{Dir: dir, Transport: trans, Raft: raft.DefaultConfig()})
			_, err := node.ReadIndex(t.Context())
			must(t, err)
			if took := time.Since(began); took >= raft.DefaultConfig().HeartbeatTimeout != tt.waits {
				t.Errorf("%s: the server leads after %v", tt.start, took)
			}
			if tt.writes {
				propose(t, node, "x")
			}
			stop(t, node)
		}
	})
}

// Programs for hashicorp/raft register their observers while a new node waits.
func TestNewRaftWaitsBeforeItLeadsAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conf, store, snaps := raft.DefaultConfig(), raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		conf.LocalID, conf.LogOutput = "a", t.Output()
		for start := range 2 {
			_, trans := raft.NewInmemTransport("a")
			if start == 0 {
				must(t, raft.BootstrapCluster(conf, store, store, snaps, trans, raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}}}))
			}
			r, err := raft.NewRaft(conf, new(rafttest.MockFSM), store, store, snaps, trans)
			must(t, err)
			if synctest.Wait(); r.State() != raft.Follower {
				t.Errorf("at start %d, the node is a %v at once", start, r.State())
			}
			_, _, err = r.Propose(t.Context(), []byte("x"))
			must(t, err, r.Shutdown().Error())
		}
	})
}
