package nodes

import (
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

// The service bootstraps every new server alone. The new one has no command, so it can merge.
func TestServerThatBeganAloneReplacesADeadVoter(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		c.awaitID()
		followers[0].stop()
		n := c.add()
		n.bootstrap(members(n))
		n.start()
		time.Sleep(time.Minute)
		c.must(lead.AddVoter(n.id, n.addr, 0, 0))
		c.must(lead.RemoveServer(followers[0].id, 0, 0))
		lead.apply("b")
		c.expect("a", "b")
	})
}

// leadAlone starts a new server as a cluster of its own, and waits until that has an ID.
func (c *cluster) leadAlone() *node {
	n := c.add()
	n.bootstrap(members(n))
	n.start()
	c.wait("a cluster ID", func() bool { return n.Status().Cluster != 0 })
	return n
}

func TestAddVoterRefusesANeededServerOfAnotherCluster(t *testing.T) {
	bubble(t, smallDelays, func(t *testing.T, c *cluster) {
		lead, followers, _ := c.settled()
		followers[0].stop()
		foreign := c.leadAlone()
		c.history.forget()
		foreign.apply("foreign")
		c.history.forget()
		time.Sleep(time.Minute)
		c.want(lead.AddVoter(foreign.id, foreign.addr, 0, 0), raft.ErrNoEffect)
		lead.apply("b")

		foreign.renew()
		c.must(lead.AddVoter(foreign.id, foreign.addr, 0, 0))
		c.expect("a", "b")
	})
}

// Each call follows the last at once, when the majority may still need the next server.
func TestServersThatBeganAloneAreAddedInARow(t *testing.T) {
	bubble(t, options{size: 1, latency: 10 * time.Millisecond, sync: 5 * time.Millisecond}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.apply("a")
		for _, n := range []*node{c.leadAlone(), c.leadAlone(), c.leadAlone(), c.leadAlone()} {
			c.must(lead.AddVoter(n.id, n.addr, 0, 0))
		}
		c.expect("a")
	})
}

func TestAddVoterTakesBackANeededFormerMember(t *testing.T) {
	bubble(t, smallDelays, func(t *testing.T, c *cluster) {
		lead, followers, _ := c.settled()
		c.awaitID()
		c.stopAll()
		lead.recoverWith(false, members(lead))
		lead.start()
		second, third := followers[0], c.add()
		third.start()
		c.must(c.leaderOf(lead).AddVoter(third.id, third.addr, 0, 0))
		fourth := c.add()
		fourth.start()
		c.must(lead.AddVoter(fourth.id, fourth.addr, 0, 0))
		c.converge()
		fourth.stop()
		time.Sleep(time.Minute)
		second.start()
		c.must(lead.AddVoter(second.id, second.addr, 0, 0))
	})
}

// Such a server refuses the probe itself.
func TestAddVoterRefusesANeededServerThatWasRecoveredAlone(t *testing.T) {
	bubble(t, smallDelays, func(t *testing.T, c *cluster) {
		lead, followers, _ := c.settled()
		followers[0].stop()
		stray := c.leadAlone()
		stray.stop()
		stray.recoverWith(false, members(stray))
		stray.start()
		time.Sleep(time.Minute)
		c.want(lead.AddVoter(stray.id, stray.addr, 0, 0), raft.ErrNoEffect)
		lead.apply("b")
	})
}
