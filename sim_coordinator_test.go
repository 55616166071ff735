package raft

import (
	"cmp"
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/need"
)

// coordinated is a simulated world in which each node has its own Coordinator. The Coordinators'
// ticks and heartbeat batches are simulated events.
type coordinated struct {
	*world

	// isCrowded reports whether other groups use up the limit on concurrent elections; may be nil.
	isCrowded func() bool

	confirmed int // number of batched heartbeats that followers have confirmed
}

// coordinate gives a Coordinator to each node of w that starts from now on.
func coordinate(w *world, timeout time.Duration) *coordinated {
	c, plain := &coordinated{world: w}, w.conf
	w.conf = func(id ServerID) *Config {
		conf, n := plain(id), w.nodes[id]
		coordinator := newCoordinator(id, timeout, n.clock())
		conf.Group, conf.Coordinator = "g", coordinator
		w.in(0, func() {
			if hasCoordinator(n, coordinator) {
				n.raft.group.register()
				c.tickOn(n, coordinator)
				c.checkPausesOn(n, coordinator)
			}
		})
		return conf
	}
	return c
}

func hasCoordinator(n *simNode, c *Coordinator) bool {
	return n.raft != nil && n.raft.group.coordinator == c
}

// The method on runs f after the delay, as the Coordinator's goroutine would. If f sends wake-up
// signals to the main loop of node n, the node handles them right afterwards.
func (c *coordinated) on(n *simNode, coordinator *Coordinator, delay time.Duration, f func()) {
	c.in(delay, func() {
		if !hasCoordinator(n, coordinator) {
			return
		}
		n.unlessPaused(true, func() {
			f()
			for _, reason := range []wakeup{wakeForHeartbeats, wakeForTurn} {
				if n.raft != nil && n.woke(reason) {
					n.step(reason.next())
				}
			}
			n.pump()
		})
	})
}

func (c *coordinated) tickOn(n *simNode, coordinator *Coordinator) {
	c.on(n, coordinator, coordinator.interval(), func() {
		for _, b := range coordinator.tick(n.clock) {
			c.sendBatch(n, coordinator, b)
		}
		if t := &coordinator.turns; c.isCrowded != nil && c.isCrowded() {
			t.young = append(t.young, make([]*groupMember, maxElections-len(t.young)-len(t.old))...)
		}
		c.tickOn(n, coordinator)
	})
}

func (c *coordinated) checkPausesOn(n *simNode, coordinator *Coordinator) {
	c.on(n, coordinator, coordinator.pauses.Interval, func() {
		coordinator.pauses.Tick(n.clock())
		c.checkPausesOn(n, coordinator)
	})
}

func (c *coordinated) sendBatch(n *simNode, sender *Coordinator, b *heartbeatBatch) {
	isSettled := false
	settle := func(delay time.Duration, resp *ForwardResponse, err error) {
		c.on(n, sender, delay, func() {
			if !isSettled {
				isSettled = true
				b.settle(resp, err)
			}
		})
	}
	settle(sender.timeout, nil, errUnreachable)
	to := c.nodes[b.to.id]
	there, arrives := c.travel(n.id, b.to.id)
	if !arrives || to == nil || to.raft == nil || to.addr != b.to.addr {
		return
	}
	receiver, term := to.raft.group.coordinator, n.raft.hardState.term
	c.on(to, receiver, there, func() {
		resp, err := receiver.answerBatch(b.request(sender), to.clock)
		if err == nil && resp.Indexes[0] == beatSame {
			if c.confirmed++; to.disk.numbers[string(keyCurrentTerm)] != term || to.raft.state != Follower {
				breakf("%s confirms the leader of term %d, which it does not follow", to.id, term)
			}
		}
		if back, arrives := c.travel(to.id, n.id); arrives {
			settle(back, resp, err)
		}
	})
}

// TestSimGroups is TestSim with batched heartbeats, a limit on concurrent elections, and clients
// that leave the group idle at times.
func TestSimGroups(t *testing.T) {
	need.Slow(t)
	var played time.Duration
	confirmed, seeds := 0, uint64(cmp.Or(*simSeeds, defaultSeeds()/4))
	for seed := *simFirst; seed < *simFirst+seeds; seed++ {
		s := newSim(t, seed, *simSteps)
		if s.plan.mixed {
			continue // hashicorp/raft does not support groups.
		}
		if *simTrace {
			s.trace = func(format string, args ...any) {
				fmt.Printf("%8.3f %s", s.elapsed().Seconds(), fmt.Sprintf(format, args...))
			}
		}
		s.plan.pace *= time.Duration(1 + s.rng.IntN(100))
		s.plan.faultGap *= time.Duration(1 + s.rng.IntN(10))
		// This is the shortest LeaderLeaseTimeout after the faults have ended.
		const timeout = 60 * time.Millisecond
		for _, sv := range s.servers {
			sv.conf.LeaderLeaseTimeout = max(sv.conf.LeaderLeaseTimeout, timeout)
			// Lease reads keep a leader from ever becoming idle. Most seeds turn them off, so that
			// idle groups are tested.
			sv.conf.LeaseReads = sv.conf.LeaseReads && seed%4 == 0
			sv.conf.SnapshotInterval *= 10
		}
		c := coordinate(s.world, timeout)
		c.isCrowded = func() bool { return s.rng.IntN(4) == 0 }
		if err := s.play(); err != nil {
			t.Errorf("%v\n(RAFT_TEST_SLOW=1 go test -run TestSimGroups -sim.first=%d -sim.seeds=1 -sim.trace .)", err, seed)
		}
		played, confirmed = played+s.elapsed(), confirmed+c.confirmed
	}
	if t.Logf("%v of virtual time, %d batched heartbeats", played.Round(time.Second), confirmed); confirmed == 0 {
		t.Error("no heartbeat was batched")
	}
}
