package rafttest

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/internal/conformance"
)

// These tests run the conformance suites on this module's own implementations.
// DiscardSnapshotStore is left out, because it deliberately keeps no snapshot.

func TestCheckLogStore(t *testing.T) {
	for name, open := range map[string]func(dir string) (raft.LogStore, error){
		"InmemStore":               func(string) (raft.LogStore, error) { return raft.NewInmemStore(), nil },
		"InmemCommitTrackingStore": func(string) (raft.LogStore, error) { return raft.NewInmemCommitTrackingStore(), nil },
		"MockMonotonicLogStore":    func(string) (raft.LogStore, error) { return &MockMonotonicLogStore{}, nil },
		"LogCache":                 func(string) (raft.LogStore, error) { return raft.NewLogCache(4, raft.NewInmemStore()) },
		"LogCache above a monotonic store": func(string) (raft.LogStore, error) {
			return raft.NewLogCache(16, &MockMonotonicLogStore{})
		},
	} {
		t.Run(name, func(t *testing.T) { CheckLogStore(t, open, Volatile()) })
	}
}

func TestCheckStableStore(t *testing.T) {
	CheckStableStore(t, func(string) (raft.StableStore, error) { return raft.NewInmemStore(), nil }, Volatile())
}

func TestCheckSnapshotStore(t *testing.T) {
	t.Run("InmemSnapshotStore", func(t *testing.T) {
		CheckSnapshotStore(t, func(string) (raft.SnapshotStore, error) { return raft.NewInmemSnapshotStore(), nil }, Volatile())
	})
	t.Run("FileSnapshotStore", func(t *testing.T) {
		CheckSnapshotStore(t, func(dir string) (raft.SnapshotStore, error) {
			return raft.NewFileSnapshotStoreWithLogger(dir, 3, hclog.NewNullLogger())
		})
	})
}

func TestCheckTransport(t *testing.T) {
	t.Run("InmemTransport", func(t *testing.T) { CheckTransport(t, conformance.OpenInmem) })
	for name, config := range map[string]raft.NetworkTransportConfig{
		"TCP":                            {MaxPool: 3},
		"TCP with a wide window":         {MaxPool: 3, MaxRPCsInFlight: 16},
		"TCP without pool and pipelines": {MaxRPCsInFlight: 1},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "TCP" {
				need.Slow(t)
			}
			CheckTransport(t, func(n int, timeout time.Duration) (all []raft.Transport, err error) {
				for range n {
					config := config
					config.Timeout, config.Logger = timeout, hclog.NewNullLogger()
					trans, err := raft.NewTCPTransportWithConfig("127.0.0.1:0", nil, &config)
					if err != nil {
						return all, err
					}
					all = append(all, trans)
				}
				return all, nil
			})
		})
	}
}

// olderTransport behaves like a transport written for hashicorp/raft: it has no optional
// interfaces, and drops the message fields that this library added.
type olderTransport struct{ raft.Transport }

func (o olderTransport) AppendEntries(id raft.ServerID, target raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	sent := *req
	sent.Lease, sent.Capabilities = false, 0
	err := o.Transport.AppendEntries(id, target, &sent, resp)
	resp.Lease, resp.Capabilities = 0, 0
	return err
}

func TestCheckTransportOfHashicorpRaft(t *testing.T) {
	need.Slow(t)
	CheckTransport(t, func(n int, timeout time.Duration) ([]raft.Transport, error) {
		all, err := conformance.OpenInmem(n, timeout)
		for i, trans := range all {
			all[i] = olderTransport{trans}
		}
		return all, err
	})
}

func TestCheckFSM(t *testing.T) {
	command := func(rng *rand.Rand) []byte { return conformance.Pattern(rng.IntN(20), rng.Uint64()) }
	t.Run("MockFSM", func(t *testing.T) {
		CheckFSM(t, func() raft.FSM { return &MockFSM{} }, command)
	})
	t.Run("MockFSMConfigStore", func(t *testing.T) {
		CheckFSM(t, func() raft.FSM { return &MockFSMConfigStore{FSM: &MockFSM{}} }, command)
	})
}

// A Network uses its own short timeouts, and ignores the timeout that the conformance suite asks
// for. The checks run in virtual time, so that those short timeouts cannot expire just because the
// machine is slow.
func TestCheckTransportOfNetwork(t *testing.T) {
	s := conformance.TransportSuite(func(n int, _ time.Duration) ([]raft.Transport, error) {
		network := NewNetwork(1)
		var all []raft.Transport
		for i := range n {
			all = append(all, network.Join(raft.ServerAddress(conformance.ServerID(i))))
		}
		return all, nil
	})
	for _, c := range s {
		t.Run(c.Name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if v := conformance.Examine(c, t.TempDir(), conformance.CheckLimit); len(v.Findings) > 0 || v.Skipped != "" {
					t.Errorf("%s\nskipped: %s", v.Report(c), v.Skipped)
				}
			})
		})
	}
}

// The stores of a Disk without faults pass the conformance suites.
func TestCheckStoresOfDisk(t *testing.T) {
	t.Run("LogStore", func(t *testing.T) {
		CheckLogStore(t, func(string) (raft.LogStore, error) { return NewMemDisk(1).LogStore(), nil }, Volatile())
	})
	t.Run("StableStore", func(t *testing.T) {
		CheckStableStore(t, func(string) (raft.StableStore, error) { return NewMemDisk(1).StableStore(), nil }, Volatile())
	})
	t.Run("SnapshotStore", func(t *testing.T) {
		CheckSnapshotStore(t, func(string) (raft.SnapshotStore, error) { return NewMemDisk(1).SnapshotStore(), nil }, Volatile())
	})
}
