package raftstate

import (
	"testing"
	"testing/synctest"
	"time"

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
		"after a stalled state machine": {func(c *cluster[board]) { mustCall(c, c.leader(0), stall{ttl / 5}) }, true},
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
			o.start(func() private.Progress { return private.Progress{} })
			lease := newScheduledTimer(leasePrefix+"a", &timer{Delay: ttl}, 0, arrival{})
			o.addLease(ttl)
			synctest.Sleep(10 * time.Second)
			o.next.Stop()
			time.Sleep(pause)
			o.next.Reset(0)
			time.Sleep(ttl - 10*time.Second - pause)
			if isPostponed := o.postpone(lease); isPostponed != (pause > 0) || lease.notBefore != want {
				t.Errorf("after a pause of %v the lease ends at %v, want %v", pause, lease.notBefore, want)
			}
		})
	}
}
