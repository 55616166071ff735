package raftnode_test

import (
	"context"
	"io"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/simnet"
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

// A server ran alone when its disk was copied, and its cluster has grown since. If it led at once on
// that copy, it would take a write that the cluster never gets.
func TestOldDiskOfAGrownClusterWaitsForTheLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network, dir, image := simnet.New(), t.TempDir(), t.TempDir()
		all := []string{"a", "b", "c"}
		start := func(id, dir string, join ...string) *raftnode.Node {
			trans := raft.NewNetworkTransport(network.Listen(id), 1, time.Minute, io.Discard)
			return open(t, raftnode.Config{Dir: dir, ID: id, Transport: trans, Join: join, Raft: raft.DefaultConfig()})
		}
		a := start("a", dir)
		propose(t, a, "alone")
		stop(t, a)
		must(t, os.CopyFS(image, os.DirFS(dir)))
		a, b, _ := start("a", dir, all...), start("b", t.TempDir(), all...), start("c", t.TempDir(), all...)
		time.Sleep(time.Minute)
		stop(t, a)
		propose(t, b, "without a")
		committed := b.CommitIndex()

		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if _, index, err := start("a", image).Propose(ctx, []byte("late")); err == nil && index <= committed {
			t.Errorf("a write is acknowledged at index %d, where the cluster has another entry", index)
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
