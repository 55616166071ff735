package nodes

import (
	"context"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/distant"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

// impatientTCP has a timeout of one second.
var impatientTCP distant.Connect = func(_ *testing.T, port *simnet.Port) raft.Transport {
	return raft.NewNetworkTransport(port, 3, time.Second, io.Discard)
}

// A reset of each follower's connection, as at a restart, does not slow the next burst.
func TestRequestsKeepTheirSizeAfterAReset(t *testing.T) {
	site{pipe: noPipe, trip: 40 * time.Millisecond}.run(t, func(t *testing.T, r *siteRun) {
		r.toReset.Store(2)
		r.burst(900, 1<<10)
		if r.toReset.Load() > 0 {
			t.Fatal("no call was reset")
		}
		time.Sleep(time.Second)
		if took := r.burst(900, 1<<10); took > 3*r.trip {
			t.Errorf("the next burst takes %v, want at most three round trips", took)
		}
	})
}

// Many resets shrink the requests, but not for the rest of the term.
func TestRequestsRegainTheirSize(t *testing.T) {
	site{pipe: noPipe, trip: 40 * time.Millisecond}.run(t, func(t *testing.T, r *siteRun) {
		r.toReset.Store(10)
		r.burst(4000, 64)
		r.write(writeLoad{clients: 1, each: 32, size: 64})
		if took := r.burst(2000, 64); took > 3*r.trip {
			t.Errorf("a later burst takes %v, want at most three round trips", took)
		}
	})
}

// A new server gets a backlog of small commands through the limits of a transport.
func TestRequestsPassLimits(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		name           string
		site           site
		line           int
		commands, size int
		most           time.Duration
		refusals       int64
	}{
		{"on bytes", site{trip: 10 * ms, maxMessage: 256 << 10}, 125e6, 2000, 1 << 10, time.Second, 5},
		{"on entries", site{trip: 2 * ms, maxEntries: 64}, 125e6, 5000, 16, 1500 * ms, 12},
		{"on time", site{trip: 10 * ms, timeout: 10 * time.Second}, 88e3, 2000, 1 << 10, 40 * time.Second, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tt.site.pipe = noPipe
			tt.site.run(t, func(t *testing.T, r *siteRun) {
				r.burst(tt.commands, tt.size)
				time.Sleep(time.Second)
				r.refused.Store(0)
				r.setLine(tt.line)
				if took := r.addNewcomer(); took > tt.most || r.refused.Load() > tt.refusals {
					t.Errorf("the catch-up takes %v with %d refusals, want at most %v and %d", took, r.refused.Load(), tt.most, tt.refusals)
				}
			})
		})
	}
}

// The followers' syncs outlast the transport's timeout. The waiting commands go on sharing syncs.
func TestRequestsKeepTheirSizeBesideSlowDisks(t *testing.T) {
	const sync = 2500 * time.Millisecond
	distant.Zones.Run(t, func(t *testing.T, network *simnet.Network) {
		servers := impatientTCP.Cluster(t, network, 2*time.Millisecond)
		for _, s := range servers[1:] {
			s.Disk.Flush.Store(int64(sync))
		}
		write := func(r *raft.Raft) error { return r.Apply(make([]byte, 16<<10), 0).Error() }
		slowest := slices.Max(distant.Arrive(t, servers[0].Raft, write, 8, 200))
		if slowest > 4*sync {
			t.Errorf("the slowest write takes %v, want at most four syncs", slowest)
		}
	})
}

// A follower gets a large request, but its answer is lost. The link is then too slow to repeat the
// request within the transport's timeout. The follower catches up all the same.
func TestRequestsShrinkAlthoughAnEarlierCopyHasArrived(t *testing.T) {
	distant.Zones.Run(t, func(t *testing.T, network *simnet.Network) {
		servers := plainTCP.Cluster(t, network, 2*time.Millisecond)
		leader, follower := servers[0], servers[1]
		time.Sleep(time.Second)
		follower.Disk.Flush.Store(int64(300 * time.Millisecond))
		var last raft.Future
		for range 100 {
			last = leader.Apply(make([]byte, 16<<10), 0)
		}
		if err := last.Error(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(50 * time.Millisecond)
		network.Forget()
		network.SetConnRate(88e3)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()
		if err := follower.WaitApplied(ctx, leader.LastIndex()); err != nil {
			t.Error(err)
		}
	})
}

// Requests that time out on a slow link still arrive, a little later. They must shrink nevertheless.
func TestRequestsShrinkAlthoughTheyArriveLate(t *testing.T) {
	const rate, backlog = 800e3, 400 * 16 << 10
	distant.Zones.Run(t, func(t *testing.T, network *simnet.Network) {
		leader, follower := impatientTCP.Start(t, network, 2*time.Millisecond)
		mend := network.Cut("a", "b")
		for _, f := range distant.Queue(leader, 400, 16<<10) {
			if err := f.Error(); err != nil {
				t.Fatal(err)
			}
		}
		network.Forget()
		network.SetConnRate(rate)
		mend()
		ctx, cancel := context.WithTimeout(t.Context(), 2*backlog*time.Second/rate)
		defer cancel()
		if err := follower.WaitApplied(ctx, leader.LastIndex()); err != nil {
			t.Errorf("the follower needs over twice as long as the link: %v", err)
		}
	})
}
