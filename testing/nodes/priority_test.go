package nodes

import (
	"context"
	"strings"
	"sync"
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

// writeSteadily proposes 50 commands a second on a server. stop returns the longest time that one
// of them has taken.
func (n *node) writeSteadily() (stop func() time.Duration) {
	ctx, cancel := context.WithCancel(n.c.t.Context())
	var calls sync.WaitGroup
	var mu sync.Mutex
	var longest time.Duration
	calls.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			calls.Go(func() {
				began := time.Now()
				if _, _, err := n.Propose(ctx, []byte("x")); err != nil && ctx.Err() == nil {
					n.c.t.Error(err)
				}
				mu.Lock()
				defer mu.Unlock()
				longest = max(longest, time.Since(began))
			})
		}
	})
	return func() time.Duration { cancel(); calls.Wait(); return longest }
}

// The preferred server acknowledges each entry only after the next one is committed.
func TestPriorityUnderSteadyWrites(t *testing.T) {
	for name, tt := range map[string]struct {
		write time.Duration
		leads bool
	}{
		"it answers later than the quorum": {50 * time.Millisecond, true},
		"its disk is slow":                 {150 * time.Millisecond, false},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, priorities(map[raft.ServerID]int{"n3": 1}), func(t *testing.T, c *cluster) {
				best := c.nodes[2]
				best.stop()
				stop := c.leader().writeSteadily()
				best.disk.sync = tt.write
				best.start()
				time.Sleep(15 * time.Second)
				if longest := stop(); (best.State() == raft.Leader) != tt.leads || longest > best.conf.ElectionTimeout/2 {
					t.Errorf("the preferred server is %v, and a write has taken %v", best.State(), longest)
				}
			})
		})
	}
}

// The preferred server keeps up for a moment, is down for a while, and is far behind when it
// returns. A transfer before it has caught up would only hold the writes up.
func TestPriorityWaitsForAServerThatReturnsFarBehind(t *testing.T) {
	bubble(t, priorities(map[raft.ServerID]int{"n3": 1}), func(t *testing.T, c *cluster) {
		best := c.nodes[2]
		best.stop()
		lead := c.leader()
		time.Sleep(15 * time.Second)
		best.start()
		c.split()
		time.Sleep(best.conf.HeartbeatTimeout / 2)
		best.stop()
		for range 40 {
			lead.apply(strings.Repeat("x", 600<<10)) // each needs a request of its own
		}
		time.Sleep(5 * time.Second)
		stop := lead.writeSteadily()
		best.disk.sync = 200 * time.Millisecond
		best.start()
		c.wait("the server to catch up", func() bool { return len(best.fsm.list()) >= 40 })
		if longest := stop(); longest > best.conf.ElectionTimeout/2 {
			t.Errorf("a write has taken %v", longest)
		}
		c.claimant(best)
	})
}
