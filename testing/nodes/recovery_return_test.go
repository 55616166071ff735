package nodes

import (
	"slices"
	"testing"
	"time"
)

// This file tests interruptions of a server's return to a recovered cluster.

// The leader can take no snapshot before it commits, and can't commit without the returning server.
// No FSM has applied the entry that is to be deleted.
func TestKeptStateReturnsToARestartedSurvivor(t *testing.T) {
	for name, tt := range map[string]struct{ hasSnapshot, bothKeep bool }{
		"no snapshot":                         {},
		"the returning server has a snapshot": {hasSnapshot: true},
		"the survivor keeps its state too":    {bothKeep: true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				former, followers := c.split()
				survivor := followers[0]
				former.apply("common")
				c.converge()
				if tt.hasSnapshot {
					c.must(former.Snapshot())
				}
				c.isolate(former)
				former.Apply([]byte("uncommitted"), 0)
				time.Sleep(5 * time.Millisecond)
				c.stopAll()
				c.heal()
				survivor.recoverWith(false, members(survivor))
				survivor.start()
				c.leader().apply("new")
				c.must(survivor.AddVoter(former.id, former.addr, 0, 0))
				survivor.stop()
				if tt.bothKeep {
					survivor.keepState()
				}
				survivor.start()

				former.keepState()
				former.start()
				time.Sleep(2 * time.Minute)
				if got := former.fsm.list(); !slices.Equal(got, []string{"common", "new"}) {
					t.Fatalf("the server has %q; a write on the survivor: %v", got, survivor.Apply([]byte("x"), time.Second).Error())
				}
			})
		})
	}
}

// The operator goes on with the disputed commands, and the other servers start on their old disks
// before the recovered server has taken a write.
func TestRecoveredLastCopyOutlastsTheOldServers(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		keeper, _ := c.loseMajority()
		c.heal()
		keeper.expectDispute()
		want, others := keeper.fsm.list(), c.others(keeper)
		c.stopAll()
		c.history.forget()
		keeper.recoverWith(true, members(keeper))
		keeper.start()
		c.leader()
		c.history.forget()
		for _, n := range others {
			n.start()
		}
		time.Sleep(time.Minute)
		if got := keeper.fsm.list(); !slices.Equal(got, want) {
			t.Errorf("the recovered server has %q, and had %q", got, want)
		}
	})
}
