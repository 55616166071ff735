package nodes

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/distant"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

// This file tests firewalls that forget connections, and the thin lines and slow disks that look
// the same to a leader.

func TestFirewallSwallowsAnswers(t *testing.T) { distant.CheckFirewalls(t, plainTCP.Start) }

func TestFirewallForgetsIdleConnections(t *testing.T) {
	distant.CheckIdleConnections(t, plainTCP.Start)
}

// Each request is small, but a thin line would need many seconds for all that are in flight.
func TestFirewallInterruptsABusyLeader(t *testing.T) {
	need.Slow(t)
	f := distant.Firewall{Place: distant.Continents, Clients: 64, Size: 2000, MaxPause: 2 * time.Second}
	f.Check(t, plainTCP.Start)
}

func TestThinLineIsNoFirewall(t *testing.T) {
	write := distant.WriteOf(200_000) // takes five seconds on the thin line
	for _, tt := range []struct {
		name       string
		fast, thin int // the writes before and after the line gets thin
		limit      time.Duration
		maxDials   int64
	}{
		{"always thin", 0, 10, 55 * time.Second, 0},
		{"fast at first", 3, 3, 19 * time.Second, 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			distant.Continents.Run(t, func(t *testing.T, network *simnet.Network) {
				leader, _ := plainTCP.Start(t, network, distant.Continents.Flush)
				timeWrites := func(n int) time.Duration {
					began := time.Now()
					for range n {
						if err := write(leader); err != nil {
							t.Fatal(err)
						}
					}
					return time.Since(began)
				}
				timeWrites(tt.fast)
				network.SetConnRate(40_000)
				dials := distant.CountDials(network, "a", "b")
				if took := timeWrites(tt.thin); took > tt.limit || dials.Load() > tt.maxDials {
					t.Errorf("%d writes take %v and %d dials", tt.thin, took, dials.Load())
				}
			})
		})
	}
}

// withoutForwarding is a transport over which a follower can't report a stalled disk.
var withoutForwarding distant.Connect = func(_ *testing.T, port *simnet.Port) raft.Transport {
	trans := tcpAt(port, 0)
	return wrapped{trans, trans}
}

func TestSlowDiskIsNoFirewall(t *testing.T) {
	for _, tt := range []struct {
		name     string
		connect  distant.Connect
		maxPause time.Duration
		maxDials int64
	}{
		{"followers report the stall", plainTCP, 2500 * time.Millisecond, 2},
		{"followers can't report it", withoutForwarding, 4500 * time.Millisecond, 4},
	} {
		t.Run(tt.name, func(t *testing.T) {
			distant.Zones.Run(t, func(t *testing.T, network *simnet.Network) {
				servers := tt.connect.Cluster(t, network, distant.Zones.Flush)
				for _, follower := range servers[1:] {
					follower.Disk.Flush.Store(int64(2 * time.Second))
				}
				leader := servers[0].Raft
				term := leader.CurrentTerm()
				dials := distant.CountDials(network, "a", "b")
				stop := distant.Clients(leader, distant.Write, 4)
				time.Sleep(time.Minute)
				if got := stop(); got.Failed > 0 || got.Done < 25 || got.Pause > tt.maxPause {
					t.Errorf("writes: %+v", got)
				}
				if dials.Load() > tt.maxDials {
					t.Errorf("the leader has dialed %d times", dials.Load())
				}
				if leader.CurrentTerm() != term {
					t.Error("there was an election")
				}
			})
		})
	}
}

// Each slow sync ends just after the leader has tried a new connection, which is not why it ends.
func TestOccasionalSlowSyncsEndTheEarlyRetries(t *testing.T) {
	distant.Zones.Run(t, func(t *testing.T, network *simnet.Network) {
		servers := withoutForwarding.Cluster(t, network, distant.Zones.Flush)
		dials := distant.CountDials(network, "a", "b")
		for range 12 {
			for _, flush := range []time.Duration{650 * time.Millisecond, distant.Zones.Flush} {
				servers[1].Disk.Flush.Store(int64(flush))
				if err := distant.Write(servers[0].Raft); err != nil {
					t.Fatal(err)
				}
				time.Sleep(3 * time.Second)
			}
		}
		if dials.Load() > 4 {
			t.Errorf("the leader has dialed %d times", dials.Load())
		}
	})
}
