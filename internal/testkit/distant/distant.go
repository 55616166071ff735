// Package distant tests the latency of a cluster whose servers are far apart. It runs three servers
// in virtual time, with the round trips and disk writes of a [Place], such as different regions.
//
// [CheckLatency] checks that writes and linearizable reads take little more than their physical
// limit, which is the round trips and the disk write that they need. Computation takes no virtual
// time, so all latency above that limit is time in which a call waits for other calls. [CheckBurst]
// checks that a burst of writes over a link with little bandwidth succeeds, and causes no election.
// The other checks run further histories on the same clusters, for each kind of transport.
package distant

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

var isFull = flag.Bool("distance.full", false, "measure latency at all distances and rates")

// A Place is a network and a kind of disk.
type Place struct{ RoundTrip, Flush time.Duration }

const ms = time.Millisecond

// These are the places that have goals.
var (
	Zones      = Place{ms, 3 * ms / 10}
	Regions    = Place{30 * ms, ms}
	Continents = Place{80 * ms, ms}
)

// Start starts a cluster of three servers whose disks take flush for a write, and stops it when the
// test ends. It returns the leader and a follower, after a first command.
type Start func(t *testing.T, network *simnet.Network, flush time.Duration) (leader, follower *raft.Raft)

// Run runs a test in virtual time, with a network that has the place's round trip.
func (p Place) Run(t *testing.T, test func(*testing.T, *simnet.Network)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Hour) }) // let dials and calls time out
		network := simnet.New()
		network.SetLatency(p.RoundTrip / 2)
		test(t, network)
	})
}

// A Call is one call of a client.
type Call func(*raft.Raft) error

// Write proposes a command of 256 bytes.
func Write(r *raft.Raft) error {
	_, _, err := r.Propose(context.Background(), make([]byte, 256))
	return err
}

// Read makes a linearizable read.
func Read(r *raft.Raft) error {
	_, err := r.ReadIndex(context.Background())
	return err
}

// Arrive makes n calls at random times, rate of them a second, whatever the earlier ones wait for.
// It returns their latencies in the order of arrival. A failed call fails the test.
func Arrive(t *testing.T, r *raft.Raft, call Call, rate, n int) []time.Duration {
	took, rng := make([]time.Duration, n), rand.New(rand.NewPCG(1, 2))
	var clients sync.WaitGroup
	var failure sync.Once
	for i := range took {
		time.Sleep(time.Duration(rng.ExpFloat64() * float64(time.Second) / float64(rate)))
		clients.Go(func() {
			began := time.Now()
			if err := call(r); err != nil {
				failure.Do(func() { t.Errorf("call %d of %d: %v", i, n, err) })
			}
			took[i] = time.Since(began)
		})
	}
	clients.Wait()
	return took
}

// A goal bounds the median and the 99th percentile of a call's latency, as multiples of its limit.
type goal struct {
	name           string
	call           Call
	isOnFollower   bool
	trips, flushes time.Duration // the limit
	places         []Place
	median, tail   float64
}

var goals = []goal{
	{"write on the leader", Write, false, 1, 1, []Place{Continents, Regions}, 1.15, 1.3},
	{"write on the leader", Write, false, 1, 1, []Place{Zones}, 1.25, 1.6},
	{"read on the leader", Read, false, 1, 0, []Place{Continents, Regions}, 1.15, 1.3},
	{"write on a follower", Write, true, 2, 1, []Place{Continents, Regions}, 1.4, 2.1},
	{"read on a follower", Read, true, 2, 0, []Place{Continents, Regions}, 1.35, 1.7},
}

// CheckLatency checks that writes and reads, on the leader and on a follower, take little more than
// their round trips. Without the flag -distance.full it tries one place and rate for each goal.
func CheckLatency(t *testing.T, start Start) {
	for _, g := range goals {
		places, rates := g.places[:1], []int{500}
		if g.isOnFollower && g.flushes > 0 {
			rates = []int{3000} // batches of 64 KiB would not keep up
		}
		if *isFull {
			places, rates = g.places, []int{20, 1000, 10000}
		}
		for _, p := range places {
			for _, rate := range rates {
				t.Run(fmt.Sprintf("%s/%v/%d a second", g.name, p.RoundTrip, rate), func(t *testing.T) {
					p.Run(t, func(t *testing.T, network *simnet.Network) { g.check(t, start, network, p, rate) })
				})
			}
		}
	}
}

func (g goal) check(t *testing.T, start Start, network *simnet.Network, p Place, rate int) {
	r, follower := start(t, network, p.Flush)
	if g.isOnFollower {
		r = follower
	}
	// The calls of the first 20 round trips open the connections, and widen gRPC's flow-control
	// windows.
	warmUp := max(100, int(time.Duration(rate)*20*p.RoundTrip/time.Second))
	took := Arrive(t, r, g.call, rate, warmUp+max(400, rate/4))[warmUp:]
	slices.Sort(took)
	limit := float64(g.trips*p.RoundTrip + g.flushes*p.Flush)
	median, tail := float64(took[len(took)/2])/limit, float64(took[len(took)*99/100])/limit
	t.Logf("the median is %.2f times the limit, and the 99th percentile %.2f times", median, tail)
	if median > g.median || tail > g.tail {
		t.Errorf("the goals are %v and %v", g.median, g.tail)
	}
}

// ThinLine is the rate of a connection of 1 Mbit/s, in bytes a second.
const ThinLine = 125_000

// CheckBurst checks that a burst of writes on a thin line succeeds, and that the leader stays.
func CheckBurst(t *testing.T, start Start) {
	for _, on := range []string{"leader", "follower"} {
		t.Run("on the "+on, func(t *testing.T) {
			Continents.Run(t, func(t *testing.T, network *simnet.Network) {
				network.SetConnRate(ThinLine)
				leader, r := start(t, network, Continents.Flush)
				if on == "leader" {
					r = leader
				}
				term := leader.CurrentTerm()
				Arrive(t, r, Write, 20, 20) // the line seems fast while it is nearly idle
				Arrive(t, r, Write, 20_000, 2000)
				if leader.State() != raft.Leader || leader.CurrentTerm() != term {
					t.Errorf("the leader of term %d is now a %v in term %d", term, leader.State(), leader.CurrentTerm())
				}
			})
		})
	}
}
