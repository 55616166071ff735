package nodes

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/distant"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests a StreamLayer that reads in Accept, and so accepts nothing behind a connection that
// is silent.

// readingPort reads the first byte of each connection in Accept.
type readingPort struct {
	*simnet.Port
	isWaiting   atomic.Bool
	longestWait atomic.Int64
}

type replayingConn struct {
	net.Conn
	in io.Reader
}

func (c replayingConn) Read(b []byte) (int, error) { return c.in.Read(b) }

func (p *readingPort) Accept() (net.Conn, error) {
	for {
		conn, err := p.Port.Accept()
		if err != nil {
			return nil, err
		}
		first := make([]byte, 1)
		began := time.Now()
		p.isWaiting.Store(true)
		_, err = conn.Read(first)
		p.longestWait.Store(max(p.longestWait.Load(), int64(time.Since(began))))
		p.isWaiting.Store(false)
		if err == nil {
			return replayingConn{conn, io.MultiReader(bytes.NewReader(first), conn)}, nil
		}
		conn.Close()
	}
}

func (p *readingPort) transport(maxPool int) *raft.NetworkTransport {
	return raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: p, MaxPool: maxPool, Timeout: 10 * time.Second, Logger: hclog.NewNullLogger(),
	})
}

type slowToOpen struct{ raft.SnapshotStore }

func (s slowToOpen) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	time.Sleep(10 * time.Millisecond)
	return s.SnapshotStore.Open(id)
}

// The first request to the new server is rejected, so its pipeline opens just before the snapshot.
func TestSnapshotPassesAListenerThatReads(t *testing.T) {
	for name, wrap := range map[string]func(*raft.NetworkTransport) raft.Transport{
		"plain":   func(trans *raft.NetworkTransport) raft.Transport { return trans },
		"wrapped": func(trans *raft.NetworkTransport) raft.Transport { return foreign{wrapped{trans, trans}} },
	} {
		t.Run(name, func(t *testing.T) {
			distant.Zones.Run(t, func(t *testing.T, network *simnet.Network) {
				start := func(id string) *raft.Raft {
					conf, store := raft.DefaultConfig(), raft.NewInmemStore()
					conf.LocalID, conf.Logger, conf.TrailingLogs = raft.ServerID(id), hclog.NewNullLogger(), 0
					port, snaps := &readingPort{Port: network.Listen(id)}, slowToOpen{raft.NewInmemSnapshotStore()}
					r, err := raft.NewRaft(conf, new(rafttest.MockFSM), store, store, snaps, wrap(port.transport(3)))
					if err != nil {
						t.Fatal(err)
					}
					t.Cleanup(func() { _ = r.Shutdown().Error() })
					return r
				}
				leader, joiner := start("a"), start("b")
				must := func(err error) {
					t.Helper()
					if err != nil {
						t.Fatal(err)
					}
				}
				must(leader.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}}}).Error())
				must(distant.Write(leader))
				must(leader.Snapshot().Error())
				must(leader.AddNonvoter("b", "b", 0, 0).Error())
				ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
				defer cancel()
				must(joiner.WaitApplied(ctx, leader.LastIndex()))
			})
		})
	}
}

// A session ends while the cluster is idle. The next one has nothing to send after its first request.
func TestIdleLeaderLeavesNoConnectionSilent(t *testing.T) {
	distant.Zones.Run(t, func(t *testing.T, network *simnet.Network) {
		var ports []*readingPort
		connect := distant.Connect(func(_ *testing.T, port *simnet.Port) raft.Transport {
			ports = append(ports, &readingPort{Port: port})
			return ports[len(ports)-1].transport(3)
		})
		leader := connect.Cluster(t, network, distant.Zones.Flush)[0]
		mend := network.Cut("a", "b")
		ports[1].Disconnect()
		if err := distant.Write(leader.Raft); err != nil {
			t.Fatal(err)
		}
		time.Sleep(200 * time.Millisecond)
		mend()
		time.Sleep(5 * time.Second)
		if wait := time.Duration(ports[1].longestWait.Load()); wait > distant.Zones.RoundTrip || ports[1].isWaiting.Load() {
			t.Errorf("the follower's listener has waited %v for a silent connection", wait)
		}
	})
}

// A dial takes longer than a heartbeat interval, so a plain RPC is under way when a pipeline opens.
// Without a pool, that RPC and the heartbeats need connections behind the pipeline's.
func TestSlowDialHoldsUpNoListenerThatReads(t *testing.T) {
	for _, maxPool := range []int{0, 3} {
		t.Run(fmt.Sprint("a pool of ", maxPool), func(t *testing.T) {
			place := distant.Place{RoundTrip: 120 * time.Millisecond, Flush: time.Millisecond}
			place.Run(t, func(t *testing.T, network *simnet.Network) {
				connect := distant.Connect(func(_ *testing.T, port *simnet.Port) raft.Transport {
					return (&readingPort{Port: port}).transport(maxPool)
				})
				leader := connect.Cluster(t, network, place.Flush)[0].Raft
				stop := distant.Clients(leader, distant.Write, 2)
				time.Sleep(15 * time.Second)
				if got := stop(); got.Failed > 0 || got.Pause > time.Second || leader.CurrentTerm() > 2 {
					t.Errorf("writes: %+v, in term %d", got, leader.CurrentTerm())
				}
			})
		})
	}
}

type slowToRead struct{ raft.LogStore }

func (s slowToRead) GetLog(index uint64, entry *raft.Log) error {
	time.Sleep(3 * time.Millisecond)
	return s.LogStore.GetLog(index, entry)
}

// The pipeline opens while the leader reads the entries of a plain RPC from its disk.
func TestCatchUpHoldsUpNoListenerThatReads(t *testing.T) {
	distant.Place{RoundTrip: 120 * time.Millisecond}.Run(t, func(t *testing.T, network *simnet.Network) {
		start := func(id string, entries ...*raft.Log) *raft.Raft {
			conf, store := raft.DefaultConfig(), raft.NewInmemStore()
			conf.LocalID, conf.Logger = raft.ServerID(id), hclog.NewNullLogger()
			_ = store.StoreLogs(entries)
			port := &readingPort{Port: network.Listen(id)}
			r, err := raft.NewRaft(conf, new(rafttest.MockFSM), slowToRead{store}, store, raft.NewInmemSnapshotStore(), port.transport(0))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = r.Shutdown().Error() })
			return r
		}
		alone := raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}}}
		entries := []*raft.Log{{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(alone)}}
		for index := uint64(2); index < 500; index++ {
			entries = append(entries, &raft.Log{Index: index, Term: 1})
		}
		leader, joiner := start("a", entries...), start("b")
		err := errors.Join(distant.Write(leader), leader.AddNonvoter("b", "b", 0, 0).Error())
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if err := errors.Join(err, joiner.WaitApplied(ctx, leader.LastIndex())); err != nil {
			t.Error(err)
		}
	})
}

// A new leader gets a command, and perhaps leaves office again, at each moment of its slow dials.
func TestNewLeaderHoldsUpNoListenerThatReads(t *testing.T) {
	place := distant.Place{RoundTrip: 120 * time.Millisecond, Flush: time.Millisecond}
	for _, tt := range []struct {
		maxPool int
		leaves  bool
	}{{0, false}, {3, false}, {3, true}} {
		for delay := time.Duration(0); delay < 700*time.Millisecond; delay += 60 * time.Millisecond {
			place.Run(t, func(t *testing.T, network *simnet.Network) {
				var ports []*readingPort
				connect := distant.Connect(func(_ *testing.T, port *simnet.Port) raft.Transport {
					ports = append(ports, &readingPort{Port: port})
					return ports[len(ports)-1].transport(tt.maxPool)
				})
				servers := connect.Cluster(t, network, place.Flush)
				servers[0].LeadershipTransferToServer("b", "b")
				select {
				case <-servers[1].LeaderCh():
				case <-time.After(time.Minute):
					t.Fatalf("%+v: b does not take over", tt)
				}
				time.Sleep(delay)
				servers[1].Apply(nil, 0)
				if tt.leaves {
					servers[1].LeadershipTransferToServer("a", "a")
				}
				time.Sleep(12 * time.Second)
				for _, port := range ports {
					if wait := time.Duration(port.longestWait.Load()); wait > time.Second {
						t.Errorf("%+v after %v: %v has waited %v for a silent connection", tt, delay, port.Addr(), wait)
					}
				}
			})
		}
	}
}

// A caller gives up during the dial, and the transport keeps that connection for the next one.
func TestLateConnectionForForwardingIsNotSilent(t *testing.T) {
	distant.Regions.Run(t, func(t *testing.T, network *simnet.Network) {
		port := &readingPort{Port: network.Listen("b")}
		a, b := tcpAt(network.Listen("a"), 0), port.transport(3)
		defer b.Close()
		defer a.Close()
		var commands atomic.Int32
		b.SetForwardHandler(func(rpc raft.RPC) {
			commands.Add(int32(len(rpc.Command.(*raft.ForwardRequest).Commands)))
			rpc.Respond(new(raft.ForwardResponse), nil)
		})
		forward := func(within time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), within)
			defer cancel()
			req := &raft.ForwardRequest{Kind: raft.ForwardCommands, Commands: [][]byte{{1}}}
			return a.Forward(ctx, "b", "b", req, new(raft.ForwardResponse))
		}
		dials := distant.CountDials(network, "a", "b")
		if forward(time.Millisecond) == nil {
			t.Fatal("bad setup: the call has outlasted its dial")
		}
		time.Sleep(time.Second)
		if port.isWaiting.Load() {
			t.Error("the listener waits for a silent connection")
		}
		if err := forward(time.Second); err != nil || dials.Load() != 1 || commands.Load() != 1 {
			t.Errorf("the next call returns %v, after %d dials and %d commands in all", err, dials.Load(), commands.Load())
		}
	})
}
