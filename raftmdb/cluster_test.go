//go:build cgo

package raftmdb

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/raftwal"
	"github.com/hashicorp/raft/testing/rafttest"
)

// nodeStore is a store of any kind.
type nodeStore interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

// kinds lists all stores of this repository that keep files.
var kinds = []struct {
	name string
	open func(dir string) (nodeStore, error)
}{
	{"bolt", func(dir string) (nodeStore, error) {
		return raftboltdb.New(raftboltdb.Options{Path: filepath.Join(dir, "raft.db"), NoSync: true})
	}},
	{"wal", func(dir string) (nodeStore, error) {
		return raftwal.New(raftwal.Options{Dir: filepath.Join(dir, "wal"), NoSync: true})
	}},
	{"mdb", func(dir string) (nodeStore, error) { return open(dir, 1, false) }},
}

// A cluster whose servers use different stores stays correct under every kind of fault.
func TestMixedStores(t *testing.T) {
	var made atomic.Int64
	rafttest.Simulate(t, rafttest.SimulateOptions{
		Seed:     1,
		Nodes:    3,
		Duration: 20 * time.Second,
		NewFSM:   func() raft.FSM { return &rafttest.MockFSM{} },
		Command:  func(rng *rand.Rand, client int) []byte { return fmt.Appendf(nil, "%d %d", client, rng.Uint64()) },
		MakeStores: func(raft.ServerID) (rafttest.Stores, error) {
			s, err := kinds[int(made.Add(1))%len(kinds)].open(t.TempDir())
			return rafttest.Stores{Logs: s, Stable: s, Snapshots: raft.NewInmemSnapshotStore()}, err
		},
	})
}

// server is a member of a test cluster. The field kind is the index of its store in kinds.
type server struct {
	id      raft.ServerID
	network *rafttest.Network
	dir     string
	kind    int
	store   nodeStore
	snaps   *raft.InmemSnapshotStore
	fsm     *rafttest.MockFSM
	raft    atomic.Pointer[raft.Raft]
}

func (s *server) start(t *testing.T, first *raft.Configuration) {
	t.Helper()
	var err error
	s.store, err = kinds[s.kind].open(s.dir)
	must(t, err)
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger = s.id, hclog.NewNullLogger()
	trans := s.network.Join(raft.ServerAddress(s.id))
	if first != nil {
		must(t, raft.BootstrapCluster(conf, s.store, s.store, s.snaps, trans, *first))
	}
	s.fsm = &rafttest.MockFSM{}
	r, err := raft.NewRaft(conf, s.fsm, s.store, s.store, s.snaps, trans)
	must(t, err)
	s.raft.Store(r)
}

func (s *server) stop(t *testing.T) {
	t.Helper()
	must(t, s.raft.Load().Shutdown().Error(), s.store.Close())
}

// move stops a server, copies its data to another kind of store, and starts the server on that
// store.
func (s *server) move(t *testing.T, kind int) {
	t.Helper()
	s.stop(t)
	src, err1 := kinds[s.kind].open(s.dir)
	dir := t.TempDir()
	dst, err2 := kinds[kind].open(dir)
	must(t, err1, err2, raftwal.CopyStore(dst, src), dst.Close(), src.Close())
	s.dir, s.kind = dir, kind
	s.start(t, nil)
}

// No acknowledged command is lost when servers move between all kinds of stores while a client
// writes.
func TestMoveUnderLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := rafttest.NewNetwork(1)
		var servers []*server
		var members raft.Configuration
		for i := range kinds {
			id := raft.ServerID(kinds[i].name)
			servers = append(servers, &server{id: id, network: network, dir: t.TempDir(), kind: i, snaps: raft.NewInmemSnapshotStore()})
			members.Servers = append(members.Servers, raft.Server{ID: id, Address: raft.ServerAddress(id)})
		}
		for _, s := range servers {
			s.start(t, &members)
		}
		stop, written := make(chan struct{}), make(chan []string)
		go func() { written <- write(servers, stop) }()
		for _, step := range []int{1, len(kinds) - 1} {
			for _, s := range servers {
				time.Sleep(5 * time.Second)
				s.move(t, (s.kind+step)%len(kinds))
			}
		}
		time.Sleep(5 * time.Second)
		close(stop)
		acknowledged := <-written
		time.Sleep(5 * time.Second)
		if len(acknowledged) < 100 {
			t.Errorf("only %d commands were acknowledged", len(acknowledged))
		}
		for _, s := range servers {
			left := acknowledged
			for _, command := range s.fsm.Logs() {
				if len(left) > 0 && string(command) == left[0] {
					left = left[1:]
				}
			}
			if len(left) > 0 {
				t.Errorf("%s lacks %s, or has applied it out of order", s.id, left[0])
			}
		}
		for _, s := range servers {
			s.stop(t)
		}
	})
}

// write sends commands to the current leader until stop is closed, and returns the acknowledged
// commands.
func write(servers []*server, stop chan struct{}) (acknowledged []string) {
	for i := 0; ; i++ {
		select {
		case <-stop:
			return acknowledged
		case <-time.After(50 * time.Millisecond):
		}
		command := fmt.Sprint("command ", i)
		for _, s := range servers {
			if err := s.raft.Load().Apply([]byte(command), time.Second).Error(); err == nil {
				acknowledged = append(acknowledged, command)
				break
			} else if !errors.Is(err, raft.ErrNotLeader) {
				break // the command may have been applied, so a retry could apply it twice
			}
		}
	}
}
