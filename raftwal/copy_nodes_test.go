package raftwal_test

import (
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftwal"
	"github.com/hashicorp/raft/testing/rafttest"
)

var must = raftwal.Must

// notedKeys is a StableStore that records every key and value that a node writes.
type notedKeys struct {
	*raft.InmemStore
	values  map[string]string
	numbers map[string]uint64
}

func (s notedKeys) Set(key, value []byte) error {
	s.values[string(key)] = string(value)
	return s.InmemStore.Set(key, value)
}

func (s notedKeys) SetUint64(key []byte, n uint64) error {
	s.numbers[string(key)] = n
	return s.InmemStore.SetUint64(key, n)
}

// restoreItself makes a leader take a snapshot and then restore it.
func restoreItself(t *testing.T, leader *raft.Raft) {
	must(t, leader.Apply([]byte("x"), 0).Error())
	backup := leader.Snapshot()
	must(t, backup.Error())
	meta, state, err := backup.Open()
	must(t, err)
	defer state.Close()
	must(t, leader.Restore(meta, state, 0))
}

// Move copies every stable value that a node has written. That includes the node's promise not to
// vote during a leader's lease. Without that value the node could vote too early after the move
// (R20).
func TestMoveKeepsWhatNodesNote(t *testing.T) {
	stores := map[raft.ServerID]notedKeys{}
	synctest.Test(t, func(t *testing.T) {
		network := rafttest.NewNetwork(1)
		var members raft.Configuration
		var nodes []*raft.Raft
		for _, id := range []raft.ServerID{"a", "b", "c"} {
			stores[id] = notedKeys{raft.NewInmemStore(), map[string]string{}, map[string]uint64{}}
			members.Servers = append(members.Servers, raft.Server{ID: id, Address: raft.ServerAddress(id)})
		}
		for id, s := range stores {
			conf := raft.DefaultConfig()
			conf.LocalID, conf.Logger, conf.LeaseReads = id, hclog.NewNullLogger(), true
			snaps, trans := raft.NewInmemSnapshotStore(), network.Join(raft.ServerAddress(id))
			must(t, raft.BootstrapCluster(conf, s, s, snaps, trans, members))
			r, err := raft.NewRaft(conf, &rafttest.MockFSM{}, s, s, snaps, trans)
			must(t, err)
			defer func() { must(t, r.Shutdown().Error()) }()
			nodes = append(nodes, r)
		}
		time.Sleep(time.Minute)
		for _, r := range nodes {
			if r.State() == raft.Leader {
				restoreItself(t, r)
			}
		}
	})
	promised := 0
	for id, src := range stores {
		dst, err := raftwal.Move(filepath.Join(t.TempDir(), "log"), src)
		must(t, err)
		for key, want := range src.values {
			if got, err := dst.Get([]byte(key)); string(got) != want || err != nil {
				t.Errorf("%s: after the move %s is %q, %v; want %q", id, key, got, err, want)
			}
		}
		for key, want := range src.numbers {
			if got, err := dst.GetUint64([]byte(key)); got != want || err != nil {
				t.Errorf("%s: after the move %s is %d, %v; want %d", id, key, got, err, want)
			}
		}
		if src.numbers["LeasePromise"] > 0 {
			promised++
		}
		must(t, dst.Close())
	}
	if promised == 0 {
		t.Error("no node stored a lease promise, so the test does not cover that key")
	}
}
