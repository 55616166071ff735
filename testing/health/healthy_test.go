package health_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/testkit/healthlab"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftadmin"
)

var healthyTime = flag.Duration("healthy", 3*time.Minute, "the virtual time of TestHealthyClusters, which is spread over many clusters")

// Clusters under load, with slow FSMs, slow lines and large snapshots, keep their leader and report
// no problem.
func TestHealthyClusters(t *testing.T) {
	need.Slow(t)
	for seed, left := uint64(0), *healthyTime; left > 0; seed++ {
		span := min(left, 10*time.Minute)
		left -= span
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runHealthy(t, rand.New(rand.NewPCG(seed, 1)), span) })
		})
	}
}

func runHealthy(t *testing.T, rng *rand.Rand, span time.Duration) {
	l := healthlab.New(healthlab.Layout{Servers: 3 + 2*rng.IntN(2), Tune: func(c *raft.Config) {
		c.SnapshotThreshold, c.SnapshotInterval, c.SnapshotSendRate, c.CompareInterval = 50, 20*time.Second, 256<<10, time.Minute
	}})
	var clients sync.WaitGroup
	defer func() {
		clients.Wait()
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	}()
	l.Network.SetLatency(time.Duration(1+rng.IntN(100)) * time.Millisecond)
	for _, s := range l.Members {
		s.ApplyTime.Store(rng.Int64N(int64(60 * time.Millisecond)))
		s.WriteTime.Store(rng.Int64N(int64(50 * time.Millisecond)))
		s.RestoreTime.Store(rng.Int64N(int64(30 * time.Second)))
		s.SnapshotPadding.Store(4 << 20)
	}
	leader, end := l.Leader(), time.Now().Add(span)
	term := leader.Node().CurrentTerm()
	clients.Go(func() {
		for ; time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
			if err := l.Write(1<<10, 10*time.Second); err != nil {
				t.Errorf("a write has failed: %v", err)
			}
		}
	})
	// One follower is replaced early on, so that it receives a snapshot. It may be behind until it
	// is well again.
	time.Sleep(45 * time.Second)
	behind := l.Others(leader)[0]
	behind.Wipe()
	behind.Start()
	for ; time.Now().Before(end) && !t.Failed(); time.Sleep(5 * time.Second) {
		// The leader learns a heartbeat later than the report that the follower is well again.
		excused := behind
		if v := l.Ask(); v.Health == raftadmin.Well {
			behind = nil
		} else if behind == nil || v.Health == raftadmin.Stopped {
			t.Errorf("a false warning:\n%s", v.Text)
		}
		const expected = health.Down | health.NoLeader | health.LostLog | health.Staging | health.CatchingUp | health.Replaying | health.FSMLags
		for _, s := range l.Members {
			for _, p := range s.Node().Status().Problems {
				if c := health.Named(p.Condition); c != health.Uncompared && !(excused != nil && string(p.Server) == excused.ID && c.Has(expected)) {
					t.Errorf("%s reports %+v", s, p)
				}
			}
		}
	}
	if behind != nil || leader.Node().CurrentTerm() != term || l.Leader() != leader {
		t.Errorf("%s led term %d, and at the end the report says:\n%s", leader, term, l.Ask().Text)
	}
}
