package raftstate

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
)

// A silent holder's lease ends its whole time after its renewal, or after the event that follows.
func TestLeaseEnds(t *testing.T) {
	const ttl = 10 * time.Second
	transfer := func(c *cluster[board]) { must(c.t, c.at(c.leader(0)).Node.LeadershipTransfer().Error()) }
	for name, tt := range map[string]struct {
		event    func(*cluster[board])
		restarts bool
	}{
		"in a healthy cluster":  {func(*cluster[board]) {}, false},
		"after a transfer":      {transfer, false},
		"after a follower dies": {func(c *cluster[board]) { c.restart((c.leader(0) + 1) % 3) }, false},
		"after an election":     {func(c *cluster[board]) { c.restart(c.leader(0)); c.leader(0) }, true},
		"after a lost quorum":   {func(c *cluster[board]) { c.outage(2 * ttl) }, true},
		"after an election and a transfer": {func(c *cluster[board]) {
			c.outage(3 * time.Second)
			transfer(c)
		}, true},
		"after an outage that begins just before the end": {func(c *cluster[board]) {
			time.Sleep(ttl/2 - 100*time.Millisecond)
			c.outage(5 * time.Second)
		}, true},
		"after a transfer to a follower that was cut off": {func(c *cluster[board]) {
			leader := c.leader(0)
			target := c.address((leader + 1) % 3)
			c.network.Isolate(target)
			time.Sleep(3500 * time.Millisecond)
			c.network.Heal()
			time.Sleep(time.Second)
			must(c.t, c.at(leader).Node.LeadershipTransferToServer(raft.ServerID(target), target).Error())
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, boardMachine, 3, func(t *testing.T, c *cluster[board]) {
				from := mustCall(c, 0, hold{Name: "a", For: ttl})
				time.Sleep(ttl / 2)
				if tt.event(c); tt.restarts {
					from = time.Now()
				}
				time.Sleep(3 * ttl)
				ended, _ := c.read(0).Ended.Get("a")
				// The test sees the end of an outage a moment after the leader.
				if took := ended.Sub(from); took < ttl-100*time.Millisecond || took > ttl+2*maxLookInterval {
					t.Errorf("the lease has ended after %v", took)
				}
			})
		})
	}
}

// wantEnd checks when a silent lease has ended.
func wantEnd(c *cluster[board], name string, earliest time.Time, slack time.Duration) {
	c.t.Helper()
	time.Sleep(time.Minute)
	ended, _ := c.read(0).Ended.Get(name)
	if late := ended.Sub(earliest); late < 0 || late > slack {
		c.t.Errorf("the lease has ended %v late, want 0 to %v", late, slack)
	}
}

// makeHeartbeatsRare restarts the cluster with regular heartbeats that are too rare to show a cut.
func (c *cluster[S]) makeHeartbeatsRare() {
	for i := range 3 {
		c.kill(i)
	}
	c.timeout = 20 * time.Second
	for i := range 3 {
		c.start(i)
	}
	time.Sleep(2 * time.Minute)
}

func TestShortCutsAddOnlyTheirLengthToALease(t *testing.T) {
	const ttl, cut = 8 * time.Second, 700 * time.Millisecond
	runCluster(t, boardMachine, 3, func(t *testing.T, c *cluster[board]) {
		c.makeHeartbeatsRare()
		leader := c.leader(0)
		from := mustCall(c, leader, hold{Name: "a", For: ttl})
		for range 3 {
			time.Sleep(1700 * time.Millisecond)
			c.network.Stall(c.address(leader))
			time.Sleep(cut)
			c.network.Resume(c.address(leader))
		}
		wantEnd(c, "a", from.Add(ttl), 3*(cut+maxLookInterval))
	})
}

// The leader stays in office, because its own timeout is longer than the cut.
func TestLeaseOutlastsACutWithoutAnElection(t *testing.T) {
	const ttl, cut = 2 * time.Second, time.Second
	for _, begin := range []time.Duration{100 * time.Millisecond, ttl - cut - time.Millisecond, ttl - cut/2} {
		runCluster(t, boardMachine, 3, func(t *testing.T, c *cluster[board]) {
			c.makeHeartbeatsRare()
			leader := c.leader(0)
			term := c.at(leader).Node.CurrentTerm()
			mustCall(c, leader, hold{Name: "a", For: ttl})
			time.Sleep(begin)
			c.network.Stall(c.address(leader))
			time.Sleep(cut)
			c.network.Resume(c.address(leader))
			wantEnd(c, "a", time.Now().Add(ttl), ttl/4)
			wantEnd(c, "b", mustCall(c, leader, hold{Name: "b", For: ttl}).Add(ttl), ttl/4)
			same(t, c.at(leader).Node.CurrentTerm(), term)
		})
	}
}

func TestStallsAddOnlyTheirLengthToALease(t *testing.T) {
	const ttl, length = 10 * time.Second, 2 * time.Second
	runCluster(t, boardMachine, 3, func(t *testing.T, c *cluster[board]) {
		leader := c.leader(0)
		from := mustCall(c, leader, hold{Name: "a", For: ttl})
		for range 2 {
			time.Sleep(1500 * time.Millisecond)
			mustCall(c, leader, stall{length})
		}
		wantEnd(c, "a", from.Add(ttl+2*(length-maxLookInterval)), 6*maxLookInterval)
	})
}

// With distant followers and a busy writer, some entry is always on its way.
func TestLeaseEndsWhileCommitsAreInFlight(t *testing.T) {
	const ttl, trip = time.Second, 300 * time.Millisecond
	runCluster(t, boardMachine, 3, func(t *testing.T, c *cluster[board]) {
		c.network.SetLatency(trip/2, trip/2+3*time.Millisecond)
		time.Sleep(5 * time.Second)
		leader := c.leader(0)
		go func() {
			for range 200 {
				_, _ = Call(t.Context(), c.at(leader), letGo{"other"})
			}
		}()
		names, from := []string{"a", "b", "c", "d", "e"}, map[string]time.Time{}
		for _, name := range names {
			from[name] = mustCall(c, leader, hold{Name: name, For: ttl})
			time.Sleep(2234 * time.Millisecond)
		}
		for _, name := range names {
			wantEnd(c, name, from[name].Add(ttl), 4*trip)
		}
	})
}

func TestLooksFollowTheShortestLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := emptyFSM(boardMachine)
		o := &f.schedule.outages
		defer o.stopLooking()
		o.start(func() private.Progress { return private.Progress{} }, nil)
		f.call(hold{Name: "long", For: time.Hour})
		f.call(hold{Name: "short", For: time.Second})
		same(t, o.interval, time.Second/looksPerLease)
		f.call(letGo{"short"})
		synctest.Sleep(time.Second)
		same(t, o.interval, maxLookInterval)
	})
}

func TestLeasesAndTimersShareTheirNames(t *testing.T) {
	f := emptyFSM(boardMachine)
	for _, step := range []struct {
		command any
		want    string
	}{
		{hold{"a", time.Hour, true}, "after:a"},
		{hold{"a", time.Hour, false}, "lease:a"},
		{hold{"a", time.Hour, true}, "after:a"},
		{hold{"a", time.Hour, false}, "lease:a"},
		{letGo{"a"}, ""},
	} {
		f.call(step.command)
		restored := emptyFSM(boardMachine)
		must(t, restored.restore(f.snapshot()))
		for _, f := range []*fsm[board]{f, restored} {
			name, _ := f.timers.tree.First()
			same(t, []any{name, len(f.schedule.byName)}, []any{step.want, f.timers.Len()})
			same(t, f.schedule.outages.interval > 0, step.want == "lease:a")
		}
	}
}

// A process that stands still misses its looks. A long pause gives a lease its whole time again, and
// a short one only its own length.
func TestPauseOfTheProcessPostponesALease(t *testing.T) {
	const ttl = time.Minute
	for pause, want := range map[time.Duration]time.Duration{0: ttl, time.Second: ttl + time.Second, 20 * time.Second: ttl + 30*time.Second} {
		synctest.Test(t, func(t *testing.T) {
			o := &outages{monotonicZero: time.Now()}
			defer o.stopLooking()
			o.start(func() private.Progress { return private.Progress{} }, nil)
			lease := newScheduledTimer(leasePrefix+"a", &timer{Delay: ttl}, 0, arrival{})
			o.addLease(ttl)
			synctest.Sleep(10 * time.Second)
			o.next.Stop()
			time.Sleep(pause)
			o.next.Reset(0)
			time.Sleep(ttl - 10*time.Second - pause)
			if isPostponed := o.postpone(lease, 0); isPostponed != (pause > 0) || lease.notBefore != want {
				t.Errorf("after a pause of %v the lease ends at %v, want %v", pause, lease.notBefore, want)
			}
		})
	}
}
