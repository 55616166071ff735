//go:build unix

package main

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/suites/internal/upgrade"
)

// release16 is the commit of the last release that does not know JoinAsNonvoter.
const release16 = "77a3eb7d"

// A read replica waits beside processes of release 16, and joins without a vote after their rolling
// upgrade. Release 16 can still run on the replica's directory.
func TestReplicaWaitsForAnUpgrade(t *testing.T) {
	need.Slow(t)
	c := upgrade.Found(t, upgrade.Build(t, release16))
	await := func(try func() error) { t.Helper(); upgrade.Must(t, upgrade.Await(time.Minute, try)) }
	write := func(s *upgrade.Server) { t.Helper(); await(func() error { return s.Call("/write", new(int)) }) }
	for _, s := range c.Servers {
		write(s)
	}

	addrs, fsm := child.FreeAddrs(t, 2), new(rows)
	replica := &upgrade.Server{ID: "replica", Dir: t.TempDir(), Web: addrs[0], Address: addrs[1]}
	node, err := raftnode.Open(raftnode.Config{
		ID: replica.ID, Dir: replica.Dir, Advertise: replica.Address, Join: c.Join, JoinAsNonvoter: true,
		Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
	}, fsm)
	upgrade.Must(t, err)
	t.Cleanup(func() { _ = node.Shutdown(context.Background()) })
	await(func() error {
		if st := node.Status(); st.LastIndex > 0 {
			t.Fatalf("release 16 has admitted the replica: %v", st.Members)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if _, err := node.ReadIndex(ctx); err == nil || !strings.Contains(err.Error(), "waits for an upgrade") {
			return fmt.Errorf("a read does not say that the replica waits for an upgrade: %v", err)
		}
		return nil
	})

	for _, s := range c.Servers {
		upgrade.Must(t, s.Process.Signal(syscall.SIGTERM))
		<-s.Process.Exited()
		c.Start(s, c.Current)
		write(s)
	}
	await(func() error {
		servers := node.GetConfiguration().Configuration().Servers
		want := raft.Server{Suffrage: raft.Nonvoter, ID: raft.ServerID(replica.ID), Address: raft.ServerAddress(replica.Address)}
		if !slices.Contains(servers, want) || fsm.Load() < int64(2*len(c.Servers)) {
			return fmt.Errorf("the replica has %d rows, and the members %v", fsm.Load(), servers)
		}
		return nil
	})

	upgrade.Must(t, node.Shutdown(t.Context()))
	c.Join = append(c.Join, replica.Address) // release 16 needs its own address on the list
	c.Start(replica, c.Released)
	var n int64
	await(func() error { return replica.Call("/read", &n) })
	if n < fsm.Load() {
		t.Errorf("release 16 has %d rows on the replica's directory, want at least %d", n, fsm.Load())
	}
}
