package distant

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

// This file has histories in which a firewall forgets all connections, and tells nobody.

// WriteOf returns a call that proposes a command of size bytes, and gives up after a minute.
func WriteOf(size int) Call {
	return func(r *raft.Raft) error {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		_, _, err := r.Propose(ctx, make([]byte, size))
		return err
	}
}

// A Tally is what became of the calls of some clients.
type Tally struct {
	Done, Failed int
	Pause        time.Duration // the longest time without a success
}

// Clients starts n clients that repeat a call, and rest for 50 ms on average in between. stop waits
// for their last calls.
func Clients(r *raft.Raft, call Call, n int) (stop func() Tally) {
	var (
		clients     sync.WaitGroup
		isOver      atomic.Bool
		mu          sync.Mutex
		tally       Tally
		lastSuccess = time.Now()
	)
	record := func(err error) {
		mu.Lock()
		defer mu.Unlock()
		tally.Pause = max(tally.Pause, time.Since(lastSuccess))
		if err != nil {
			tally.Failed++
			return
		}
		tally.Done++
		lastSuccess = time.Now()
	}
	for i := range n {
		rng := rand.New(rand.NewPCG(1, uint64(i)))
		clients.Go(func() {
			for !isOver.Load() {
				time.Sleep(time.Duration(rng.Int64N(int64(100 * ms))))
				record(call(r))
			}
		})
	}
	return func() Tally {
		isOver.Store(true)
		clients.Wait()
		return tally
	}
}

// CountDials counts the later dials from one address to another.
func CountDials(network *simnet.Network, from, to string) *atomic.Int64 {
	dials := new(atomic.Int64)
	network.OnDial(func(dialer, dialed string) {
		if dialer == from && dialed == to {
			dials.Add(1)
		}
	})
	return dials
}

// A Firewall forgets all connections several times, under steady writes.
type Firewall struct {
	Place
	Clients, Size int
	IsForwarded   bool          // the clients write on a follower
	MaxPause      time.Duration // how long the writes may pause each time
}

// CheckFirewalls checks that writes of a few KiB resume within about two seconds.
func CheckFirewalls(t *testing.T, start Start) {
	for _, f := range []Firewall{
		{Zones, 4, 100, false, 2 * time.Second},
		{Zones, 2, 4 << 10, true, 2500 * ms},
		{Continents, 4, 4 << 10, false, 2 * time.Second},
		{Continents, 4, 100, true, 2500 * ms},
	} {
		f.Check(t, start)
	}
}

// Check runs the history as a subtest.
func (f Firewall) Check(t *testing.T, start Start) {
	name := fmt.Sprintf("%v/%d clients of %d bytes/forwarded %v", f.RoundTrip, f.Clients, f.Size, f.IsForwarded)
	t.Run(name, func(t *testing.T) {
		f.Run(t, func(t *testing.T, network *simnet.Network) {
			leader, r := start(t, network, f.Flush)
			if !f.IsForwarded {
				r = leader
			}
			for round := range need.Size(2, 5) {
				stop := Clients(r, WriteOf(f.Size), f.Clients)
				time.Sleep(time.Second)
				f.swallowAnswers(network, leader)
				time.Sleep(200 * ms) // every client gets stuck
				pause := stop().Pause
				t.Logf("round %d: writes pause for %v", round, pause)
				if pause > f.MaxPause {
					t.Errorf("the limit is %v", f.MaxPause)
				}
				time.Sleep(8 * time.Second) // the leader may retry early again
			}
		})
	})
}

// swallowAnswers loses the connections when an entry has reached the followers, and their answers
// are under way.
func (p Place) swallowAnswers(network *simnet.Network, leader *raft.Raft) {
	leader.Apply(nil, 0)
	time.Sleep(p.RoundTrip*3/4 + p.Flush)
	network.Forget()
}

// CheckIdleConnections checks that a follower does not try its dead idle connections one by one.
func CheckIdleConnections(t *testing.T, start Start) {
	Regions.Run(t, func(t *testing.T, network *simnet.Network) {
		_, follower := start(t, network, Regions.Flush)
		stop := Clients(follower, Write, 2)
		Arrive(t, follower, Read, 300, 300) // the connections open
		stop()
		time.Sleep(time.Second)
		network.Forget()
		if took := Arrive(t, follower, Write, 1000, 1)[0]; took > 2500*ms {
			t.Errorf("the next write takes %v", took)
		}
	})
}
