package nodes

import (
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// This file tests AddVoter for servers that wait for their admission (R31).

func TestAddVoterRefusesANeededServerThatIsNotAdmitted(t *testing.T) {
	for name, missVoter := range map[string]func(c *cluster, lead, third *node){
		"another voter is dead": func(c *cluster, lead, third *node) {
			third.start()
			c.must(lead.AddVoter(third.id, third.addr, 0, 0))
			third.stop()
			time.Sleep(time.Minute)
		},
		"another voter is not admitted": func(c *cluster, lead, third *node) {
			third.joinCluster(third, c.add())
			c.must(lead.AddVoter(third.id, third.addr, 0, 0))
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, third, fourth := c.leader(), c.add(), c.add()
				missVoter(c, lead, third)
				fourth.joinCluster(lead, fourth)
				c.want(lead.AddVoter(fourth.id, fourth.addr, 0, 0), raft.ErrNoEffect)
				lead.apply("a")
				c.wait("the admission", func() bool { return len(fourth.fsm.list()) > 0 })
				c.must(lead.AddVoter(fourth.id, fourth.addr, 0, 0))
			})
		})
	}
}

func TestMajorityOfUnadmittedVotersReturnsWithoutJoinCluster(t *testing.T) {
	bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, third, fourth := c.leader(), c.add(), c.add()
		c.must(lead.AddVoter(third.id, third.addr, 0, 0))
		c.want(lead.AddVoter(fourth.id, fourth.addr, 0, 0), raft.ErrLeadershipLost)
		third.joinCluster(lead, third)
		fourth.start()
		c.leader().apply("a")
		c.expect("a")
	})
}

func TestAddVoterDoesNotWaitForAVoterThatIsDown(t *testing.T) {
	bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, absent, fourth := c.leader(), c.add(), c.add()
		fourth.start()
		c.must(lead.AddVoter(absent.id, absent.addr, 0, 0))
		c.must(lead.AddVoter(fourth.id, fourth.addr, 0, 0))
	})
}

func TestVoterThatIsNeverAdmittedBlocksNoChange(t *testing.T) {
	bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, misled, fourth := c.leader(), c.add(), c.add()
		misled.joinCluster(misled, c.add())
		fourth.start()
		c.must(lead.AddVoter(misled.id, misled.addr, 0, 0))
		added := lead.AddVoter(fourth.id, fourth.addr, 0, 30*time.Second)
		c.want(lead.RemoveServer(misled.id, 0, 0), nil)
		c.want(added, nil)
	})
}

func TestAddVoterWithAShortTimeoutAfterAnotherVoter(t *testing.T) {
	for _, name := range []string{"silent", "running"} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, third, fourth := c.leader(), c.add(), c.add()
				third.start()
				if fourth.start(); name == "silent" {
					c.isolate(third)
				}
				c.must(lead.AddVoter(third.id, third.addr, 0, 0))
				c.must(lead.AddVoter(fourth.id, fourth.addr, 0, 200*time.Millisecond))
			})
		})
	}
}

// The configuration in a recovery's snapshot has the index 1, which is below that of the admission.
func TestAdmittedVoterHasLostNoLogAfterARecovery(t *testing.T) {
	bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, admitted := c.leader(), c.add()
		lead.apply("a")
		admitted.joinCluster(lead, admitted)
		c.wait("the promotion", func() bool {
			return slices.Equal(admitted.GetConfiguration().Configuration().Servers, members(c.nodes...).Servers)
		})
		admitted.stop()
		lead.apply("b")
		c.stopAll()
		for _, n := range c.nodes[:2] {
			n.recoverWith(true, members(c.nodes...))
			n.start()
		}
		admitted.joinCluster(lead, admitted)
		c.leader().apply("c")
		c.expect("a", "b", "c")
		if got := admitted.Status().Problems; slices.ContainsFunc(got, func(p raft.Problem) bool { return p.Condition == "lost_log" }) {
			t.Errorf("the server has the problems %v", got)
		}
	})
}
