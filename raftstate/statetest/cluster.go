package statetest

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftstate"
	"github.com/hashicorp/raft/raftstate/internal/servers"
	"github.com/hashicorp/raft/testing/rafttest"
)

const (
	clusterSize = 3
	patience    = time.Minute // Without a majority a call would wait for ever.
)

// A Cluster is three servers of a service, with the numbers 0, 1 and 2. Higher numbers wrap around,
// so Leader()+1 is a follower. Only Replica may be called from other goroutines than the test's.
type Cluster[S any] struct {
	t       *testing.T
	machine *raftstate.Machine[S]
	servers *servers.Set[raftstate.Replica[S]]
}

// Run runs a test on a new cluster that has elected a leader. The servers have the default
// settings, their stores and their network are in memory, and their warnings go to the test's log.
// The test fails if a server halts.
//
// The test runs in a bubble of package testing/synctest, so [time.Sleep] lets timers and leases run
// out at the cost of the servers' heartbeats alone, a second or so for each hour. Its goroutines
// must end with t.Context().
func Run[S any](t *testing.T, m *raftstate.Machine[S], test func(*testing.T, *Cluster[S])) {
	t.Helper()
	rafttest.Synctest(t, func(t *testing.T) {
		logger := slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
		c := &Cluster[S]{t, m, servers.New(clusterSize, logger, func(r *raftstate.Replica[S]) *raftnode.Node { return r.Node })}
		t.Cleanup(func() {
			c.servers.Close()
			for i := range clusterSize {
				c.reportHalt(i)
			}
		})
		for i := range clusterSize {
			c.Restart(i)
		}
		for i := range clusterSize {
			c.Read(i)
		}
		test(t, c)
	})
}

// Replica returns server i. Each restart makes a new Replica.
func (c *Cluster[S]) Replica(i int) *raftstate.Replica[S] { return c.servers.At(i) }

// Call calls a command on server i, and fails the test unless it succeeds within a minute. To test
// a rejection, use [raftstate.Call].
func (c *Cluster[S]) Call[R any](i int, command raftstate.Command[S, R]) R {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	result, err := raftstate.Call(ctx, c.Replica(i), command)
	if err != nil {
		c.t.Fatalf("the call of %T on server %d has failed: %v", command, i%clusterSize, err)
	}
	return result
}

// Read reads the state on server i, and fails the test unless that succeeds within a minute.
func (c *Cluster[S]) Read(i int) S {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	state, err := c.Replica(i).Read(ctx)
	if err != nil {
		c.t.Fatalf("the read on server %d has failed: %v", i%clusterSize, err)
	}
	return state
}

// Leader returns the server that a majority follows, and fails the test if there is none within a
// minute.
func (c *Cluster[S]) Leader() int {
	c.t.Helper()
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		for i := range clusterSize {
			if c.Replica(i).Node.VerifyLeader().Error() == nil {
				return i
			}
		}
	}
	c.t.Fatal("the cluster has no leader: two servers must run, and must not be cut off")
	return 0
}

// Kill stops server i without a transfer of its leadership. It keeps its log and snapshots.
func (c *Cluster[S]) Kill(i int) { c.servers.Kill(i) }

// Restart starts server i again, and first kills it if it runs.
func (c *Cluster[S]) Restart(i int) {
	c.t.Helper()
	c.Kill(i)
	c.reportHalt(i)
	if err := c.servers.Start(i, c.machine.Open); err != nil {
		c.t.Fatalf("server %d does not start: %v", i%clusterSize, err)
	}
}

// Cut drops all messages between server i and the others until Heal, also across restarts.
func (c *Cluster[S]) Cut(i int) {
	at := c.servers.Address
	c.servers.Network.Partition([]raft.ServerAddress{at(i)}, []raft.ServerAddress{at(i + 1), at(i + 2)})
}

// Heal undoes all cuts.
func (c *Cluster[S]) Heal() { c.servers.Network.Heal() }

// reportHalt fails the test if the latest start of server i has ended by itself.
func (c *Cluster[S]) reportHalt(i int) {
	c.t.Helper()
	if r := c.Replica(i); r != nil && r.Node.Err() != nil {
		c.t.Errorf("server %d has halted: %v", i%clusterSize, r.Node.Err())
	}
}
