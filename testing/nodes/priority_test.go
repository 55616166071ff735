package nodes

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file tests Config.LeaderPriority, and the choice of a successor.

func priorities(of map[raft.ServerID]int) options {
	return options{latency: time.Millisecond, config: func(c *raft.Config) { c.LeaderPriority = of[c.LocalID] }}
}

// expectLasting fails the test unless a server soon becomes the leader, and keeps leading in the
// same term for two minutes.
func (c *cluster) expectLasting(want *node) {
	c.t.Helper()
	c.wait(string(want.id)+" to lead", func() bool { return want.State() == raft.Leader })
	term := want.CurrentTerm()
	if time.Sleep(2 * time.Minute); want.State() != raft.Leader || want.CurrentTerm() != term {
		c.t.Fatalf("%s is %v in term %d, want it to still lead term %d", want.id, want.State(), want.CurrentTerm(), term)
	}
}

func TestHighestPriorityLeads(t *testing.T) {
	for _, of := range []map[raft.ServerID]int{{"n1": 1, "n2": 2, "n3": 3}, {"n3": 1}, {"n1": -2, "n2": -1}} {
		bubble(t, priorities(of), func(t *testing.T, c *cluster) {
			best := c.nodes[2]
			c.expectLasting(best)
			best.stop()
			c.leader().apply("a")
			best.start()
			c.expectLasting(best)
		})
	}
}

func TestChosenLeaderStaysDespitePriorities(t *testing.T) {
	bubble(t, priorities(map[raft.ServerID]int{"n3": 1}), func(t *testing.T, c *cluster) {
		chosen, best := c.nodes[0], c.nodes[2]
		c.expectLasting(best)
		c.must(best.YieldLeadership())
		c.expectLasting(best)
		c.must(best.LeadershipTransferToServer(chosen.id, chosen.addr))
		c.expectLasting(chosen)
		chosen.restart()
		c.expectLasting(best)
	})
}

func TestPriorityYieldsToAvoidLeadership(t *testing.T) {
	config := func(c *raft.Config) {
		c.LeaderPriority, c.AvoidLeadership = int(c.LocalID[1]), c.LocalID == "n3"
	}
	bubble(t, options{config: config}, func(t *testing.T, c *cluster) { c.expectLasting(c.nodes[1]) })
}

func TestServerThatKeepsDyingLeadsLessAndLess(t *testing.T) {
	need.Slow(t)
	bubble(t, priorities(map[raft.ServerID]int{"n3": 1}), func(t *testing.T, c *cluster) {
		flaky, led := c.nodes[2], [2]int{}
		for i := range 48 {
			if time.Sleep(15 * time.Second); flaky.State() == raft.Leader {
				led[i/24]++
			}
			flaky.stop()
			time.Sleep(5 * time.Second)
			flaky.start()
		}
		if led[0] == 0 || led[1] >= led[0] {
			t.Errorf("the server has led %d times in eight minutes, and then %d times", led[0], led[1])
		}
	})
}

func TestSuccessorHasAppliedItsLog(t *testing.T) {
	for slow := range 2 {
		bubble(t, options{}, func(t *testing.T, c *cluster) {
			lead, followers := c.split()
			followers[slow].fsm.apply.Hold()
			defer followers[slow].fsm.apply.Release()
			lead.fill(1000)
			time.Sleep(time.Second)
			c.must(lead.LeadershipTransfer())
			if followers[slow].State() == raft.Leader {
				t.Error("the server whose FSM is far behind has become the leader")
			}
		})
	}
}
