package raftwal_test

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftwal"
	"github.com/hashicorp/raft/testing/rafttest"
)

func TestConformance(t *testing.T) {
	for name, size := range map[string]int64{"one segment": 0, "many segments": 4 << 10} {
		open := func(dir string) (*raftwal.Store, error) {
			return raftwal.New(raftwal.Options{Dir: filepath.Join(dir, "log"), SegmentSize: size, NoSync: need.Size(true, false)})
		}
		t.Run(name, func(t *testing.T) {
			t.Run("LogStore", func(t *testing.T) {
				rafttest.CheckLogStore(t, func(dir string) (raft.LogStore, error) { return open(dir) })
			})
			t.Run("StableStore", func(t *testing.T) {
				rafttest.CheckStableStore(t, func(dir string) (raft.StableStore, error) { return open(dir) })
			})
		})
	}
}

// A simulated cluster whose nodes use this store survives every kind of fault. That includes
// crashes after which only some entries of a batch are on the disk.
func TestSimulate(t *testing.T) {
	rafttest.Simulate(t, rafttest.SimulateOptions{
		Seed:     1,
		Duration: need.Size(20*time.Second, time.Minute),
		NewFSM:   func() raft.FSM { return &rafttest.MockFSM{} },
		Command:  func(rng *rand.Rand, client int) []byte { return fmt.Appendf(nil, "%d %d", client, rng.Uint64()) },
		MakeStores: func(raft.ServerID) (rafttest.Stores, error) {
			s, err := raftwal.New(raftwal.Options{Dir: filepath.Join(t.TempDir(), "log"), SegmentSize: 64 << 10, NoSync: true})
			if err == nil {
				t.Cleanup(func() { _ = s.Close() })
			}
			return rafttest.Stores{Logs: s, Stable: s, Snapshots: raft.NewInmemSnapshotStore()}, err
		},
	})
}
