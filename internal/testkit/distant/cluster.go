package distant

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/internal/testkit/simserver"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// Disk is a store in memory whose writes of entries take time.
type Disk struct {
	*raft.InmemStore
	Flush   atomic.Int64 // the duration of a write
	Flushes atomic.Int64 // the number of writes so far
}

// StoreLogs stores the entries after the duration of a write.
func (d *Disk) StoreLogs(entries []*raft.Log) error {
	d.Flushes.Add(1)
	time.Sleep(time.Duration(d.Flush.Load()))
	return d.InmemStore.StoreLogs(entries)
}

// A Server is a node and its disk.
type Server struct {
	*raft.Raft
	Disk *Disk
}

// Connect returns the transport of the server at a port.
type Connect func(*testing.T, *simnet.Port) raft.Transport

// Cluster starts the servers a, b and c with the default settings, and stops them when the test
// ends. The first one leads, and has committed a command.
func (connect Connect) Cluster(t *testing.T, network *simnet.Network, flush time.Duration) []Server {
	var servers []Server
	var all raft.Configuration
	for _, name := range []string{"a", "b", "c"} {
		disk, port := &Disk{InmemStore: raft.NewInmemStore()}, network.Listen(name)
		disk.Flush.Store(int64(flush))
		s := &simserver.Server{ID: name, Stream: port, Logger: slog.New(slog.DiscardHandler)}
		store := raftnode.Store{Log: disk, Stable: disk, Snapshots: raft.NewInmemSnapshotStore()}
		if err := s.OpenRaft(raft.DefaultConfig(), new(rafttest.MockFSM), store, connect(t, port), nil); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { s.Kill(func() {}) })
		servers = append(servers, Server{s.Raft, disk})
		all.Servers = append(all.Servers, raft.Server{ID: raft.ServerID(name), Address: raft.ServerAddress(name)})
	}
	if err := servers[0].BootstrapCluster(all).Error(); err != nil {
		t.Fatal(err)
	}
	if err := Write(servers[0].Raft); err != nil {
		t.Fatal(err)
	}
	time.Sleep(3 * time.Second) // the pipelines open
	return servers
}

// Start is a [Start] for a cluster of these transports.
func (connect Connect) Start(t *testing.T, network *simnet.Network, flush time.Duration) (leader, follower *raft.Raft) {
	servers := connect.Cluster(t, network, flush)
	return servers[0].Raft, servers[1].Raft
}
