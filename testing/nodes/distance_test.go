package nodes

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/distant"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

// This file tests clusters of NetworkTransports whose servers are far apart.

func tcpAt(port *simnet.Port, maxRPCsInFlight int) *raft.NetworkTransport {
	return raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: port, MaxPool: 3, MaxRPCsInFlight: maxRPCsInFlight, Timeout: 10 * time.Second, Logger: hclog.NewNullLogger(),
	})
}

var plainTCP distant.Connect = func(_ *testing.T, port *simnet.Port) raft.Transport { return tcpAt(port, 0) }

func TestDistantLatency(t *testing.T) {
	need.Slow(t)
	distant.CheckLatency(t, plainTCP.Start)
}

func TestDistantBurstOnAThinLine(t *testing.T) { distant.CheckBurst(t, plainTCP.Start) }

// wrapped hides the type of a transport, and returns that transport's own pipelines.
type wrapped struct {
	raft.Transport
	raft.WithClose
}

// foreign also hides the type of the pipelines.
type foreign struct{ wrapped }

func (f foreign) AppendEntriesPipeline(id raft.ServerID, target raft.ServerAddress) (raft.AppendPipeline, error) {
	pipe, err := f.wrapped.AppendEntriesPipeline(id, target)
	return struct{ raft.AppendPipeline }{pipe}, err
}

// tapped counts the requests that a node gets, other than heartbeats.
type tapped struct {
	wrapped
	requests chan raft.RPC
	count    atomic.Int64
}

// tap wraps a transport. If isOld is set, the node seems to run hashicorp/raft, which knows no
// capabilities.
func tap(t *testing.T, trans *raft.NetworkTransport, isOld bool) *tapped {
	p := &tapped{wrapped: wrapped{trans, trans}, requests: make(chan raft.RPC, 1000)}
	go func() {
		for {
			select {
			case rpc := <-trans.Consumer():
				if req, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && isOld {
					req.Capabilities = 0
				}
				p.count.Add(1)
				p.requests <- rpc
			case <-t.Context().Done():
				return
			}
		}
	}()
	return p
}

func (p *tapped) Consumer() <-chan raft.RPC { return p.requests }

// A leader sends more requests in a round trip than the ordinary window only through this library's
// pipeline, to a distant follower of this library, and up to a MaxRPCsInFlight that the user has
// set.
func TestDistantWindow(t *testing.T) {
	need.Slow(t)
	same := func(trans *raft.NetworkTransport) raft.Transport { return trans }
	wrap := func(trans *raft.NetworkTransport) raft.Transport { return wrapped{trans, trans} }
	hide := func(trans *raft.NetworkTransport) raft.Transport { return foreign{wrapped{trans, trans}} }
	rack := distant.Place{RoundTrip: 200 * time.Microsecond, Flush: 10 * time.Microsecond}
	slowDisks := distant.Place{RoundTrip: 10 * time.Millisecond, Flush: 11 * time.Millisecond}
	for _, tt := range []struct {
		name        string
		place       distant.Place
		leader      func(*raft.NetworkTransport) raft.Transport
		limit       int // the leader's MaxRPCsInFlight
		isOld       bool
		least, most float64 // requests in a round trip
	}{
		{"defaults", distant.Continents, same, 0, false, 20, 64},
		{"wrapped transport", distant.Continents, wrap, 0, false, 20, 64},
		{"wrapped pipeline", distant.Continents, hide, 0, false, 1, 2},
		{"limit of 2", distant.Continents, same, 2, false, 1, 2},
		{"limit of 2, wrapped", distant.Continents, wrap, 2, false, 1, 2},
		{"limit of 8, wrapped", distant.Continents, wrap, 8, false, 5, 8},
		{"hashicorp/raft follows", distant.Continents, same, 0, true, 1, 2},
		{"hashicorp/raft follows, wrapped", distant.Continents, wrap, 0, true, 1, 2},
		{"near", rack, same, 0, false, 0.5, 2},
		{"slow disks", slowDisks, same, 0, false, 0.25, 0.5},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tt.place.Run(t, func(t *testing.T, network *simnet.Network) {
				var follower *tapped
				leader := distant.Connect(func(t *testing.T, port *simnet.Port) raft.Transport {
					if port.Addr().String() == "a" {
						return tt.leader(tcpAt(port, tt.limit))
					}
					follower = tap(t, tcpAt(port, 0), tt.isOld)
					return follower
				}).Cluster(t, network, tt.place.Flush)[0]
				const trips, skipped = 10, 8
				rate := int(40 * time.Second / tt.place.RoundTrip)
				var clients sync.WaitGroup
				clients.Go(func() { distant.Arrive(t, leader.Raft, distant.Write, rate, 40*(trips+skipped+2)) })
				time.Sleep(skipped * tt.place.RoundTrip)
				before := follower.count.Load()
				time.Sleep(trips * tt.place.RoundTrip)
				if got := float64(follower.count.Load()-before) / trips; got < tt.least || got > tt.most {
					t.Errorf("the follower gets %v requests in a round trip, want %v to %v", got, tt.least, tt.most)
				}
				clients.Wait()
			})
		})
	}
}

// Reads go on while the followers' disks hang, although the answers of the pipelines wait for those
// disks.
func TestDistantReadsDoNotWaitForDisks(t *testing.T) {
	place := distant.Continents
	place.Run(t, func(t *testing.T, network *simnet.Network) {
		servers := plainTCP.Cluster(t, network, place.Flush)
		for _, follower := range servers[1:] {
			follower.Disk.Flush.Store(int64(5 * time.Second))
		}
		write := servers[0].Apply(nil, 0)
		if longest := slices.Max(distant.Arrive(t, servers[0].Raft, distant.Read, 100, 200)); longest > 2*place.RoundTrip {
			t.Errorf("a read took %v, want at most two round trips of %v", longest, place.RoundTrip)
		}
		if err := write.Error(); err != nil {
			t.Error(err)
		}
	})
}

// The leader adapts to a route that has become longer without breaking a connection.
func TestDistantRouteGetsLonger(t *testing.T) {
	distant.Zones.Run(t, func(t *testing.T, network *simnet.Network) {
		leader, _ := plainTCP.Start(t, network, distant.Zones.Flush)
		trip := distant.Continents.RoundTrip
		network.SetLatency(trip / 2)
		time.Sleep(21 * time.Second)
		if longest := slices.Max(distant.Arrive(t, leader, distant.Write, 200, 200)); longest > trip*11/10 {
			t.Errorf("a write took %v, want little more than the round trip of %v", longest, trip)
		}
	})
}

// A large batch that was formed for a fast line gets through when the line has become thin.
func TestDistantLargeBatchOnAThinLine(t *testing.T) {
	distant.Continents.Run(t, func(t *testing.T, network *simnet.Network) {
		_, follower := plainTCP.Start(t, network, distant.Continents.Flush)
		// These show that the line is fast.
		distant.Arrive(t, follower, distant.Write, 1_000_000, 200)
		time.AfterFunc(time.Millisecond, func() { network.SetConnRate(distant.ThinLine) })
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		distant.Arrive(t, follower, func(r *raft.Raft) error {
			_, _, err := r.Propose(ctx, make([]byte, 60<<10))
			return err
		}, 1_000_000, 8)
	})
}

// A caller on a follower hears of its commit at once, although a later caller's command is not
// committed yet.
func TestDistantCommitNoticeIsNotPostponed(t *testing.T) {
	place := distant.Continents
	place.Run(t, func(t *testing.T, network *simnet.Network) {
		_, follower := plainTCP.Start(t, network, place.Flush)
		distant.Arrive(t, follower, distant.Write, 1000, 1) // the connection opens
		time.Sleep(time.Second)
		if first, limit := distant.Arrive(t, follower, distant.Write, 1000, 2)[0], 2*place.RoundTrip+place.Flush; first > limit {
			t.Errorf("the first write took %v, want %v", first, limit)
		}
	})
}

// batchMeter records the most commands that a node has forwarded in one request.
type batchMeter struct {
	*raft.NetworkTransport
	most *atomic.Int64
}

func (m batchMeter) Forward(ctx context.Context, id raft.ServerID, to raft.ServerAddress, req *raft.ForwardRequest, resp *raft.ForwardResponse) error {
	if n := int64(len(req.Commands)); n > m.most.Load() {
		m.most.Store(n)
	}
	return m.NetworkTransport.Forward(ctx, id, to, req, resp)
}

// A forwarded batch grows to 4,096 commands on a fast line, and stays at 64 KiB on a thin one.
func TestDistantForwardedBatchSize(t *testing.T) {
	for _, tt := range []struct{ rate, size, calls, want int }{{0, 0, 6500, 4096}, {distant.ThinLine, 960, 400, 64}} {
		distant.Continents.Run(t, func(t *testing.T, network *simnet.Network) {
			var most atomic.Int64
			_, follower := distant.Connect(func(_ *testing.T, port *simnet.Port) raft.Transport {
				return batchMeter{tcpAt(port, 0), &most}
			}).Start(t, network, distant.Continents.Flush)
			network.SetConnRate(tt.rate)
			distant.Arrive(t, follower, func(r *raft.Raft) error {
				_, _, err := r.Propose(context.Background(), make([]byte, tt.size))
				return err
			}, 1_000_000, tt.calls)
			if got := int(most.Load()); got != tt.want {
				t.Errorf("%+v: the largest batch has %d commands", tt, got)
			}
		})
	}
}
