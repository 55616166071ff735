package raftnode_test

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// Three servers run on the public in-memory network in virtual time. The isolated leader serves no
// read while the others go on, and it catches up when it is reconnected, and after a restart.
func TestServersOnAStreamNetwork(t *testing.T) {
	rafttest.Synctest(t, func(t *testing.T) {
		var network rafttest.StreamNetwork
		all := []string{"a", "b", "c"}
		nodes, dirs := map[string]*raftnode.Node{}, map[string]string{}
		start := func(id string) {
			node, err := raftnode.Open(raftnode.Config{
				ID: id, Dir: dirs[id], Transport: network.Transport(id), Join: all, Logger: slog.New(slog.DiscardHandler),
			}, new(rafttest.MockFSM))
			if err != nil {
				t.Fatal(err)
			}
			nodes[id] = node
			t.Cleanup(func() { node.Shutdown(context.Background()) })
		}
		within := func() context.Context {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			t.Cleanup(cancel)
			return ctx
		}
		write := func(id string) uint64 {
			_, index, err := nodes[id].Propose(within(), []byte("x"))
			if err != nil {
				t.Fatal(err)
			}
			return index
		}
		for _, id := range all {
			dirs[id] = t.TempDir()
			start(id)
		}
		write("a")
		time.Sleep(10 * time.Second) // all three become voters
		old := string(nodes["a"].Status().Leader.ID)
		other := all[(slices.Index(all, old)+1)%3]

		network.Isolate(old)
		if _, err := nodes[old].ReadIndex(within()); err == nil {
			t.Error("the isolated leader has served a read")
		}
		written := write(other)
		network.Reconnect(old)
		if index, err := nodes[old].ReadIndex(within()); err != nil || index < written {
			t.Errorf("the reconnected server reads at %d with the error %v, want at least %d", index, err, written)
		}

		if err := nodes[old].Shutdown(within()); err != nil {
			t.Fatal(err)
		}
		start(old)
		write(old)

		network.Isolate(other) // the servers must also end while they wait in dials
		time.Sleep(5 * time.Second)
	})
}
