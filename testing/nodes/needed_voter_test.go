package nodes

import (
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// This file tests AddVoter for a server that the majority would need.

// The new server has taken no write since its recovery, so it would start over.
func TestAddVoterTakesANeededServerThatWasRecoveredApart(t *testing.T) {
	bubble(t, options{size: 4, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		c.leader().apply("a")
		c.converge()
		c.stopAll()
		together, apart := c.nodes[:3], c.nodes[3]
		for _, n := range together {
			n.recoverWith(true, members(together...))
			n.start()
		}
		apart.recoverWith(true, members(apart))
		apart.start()
		lead := c.leaderOf(together...)
		c.converge(together...)
		c.others(lead, apart)[0].stop()
		time.Sleep(time.Minute)
		// If the new server has the higher term, the leader steps down before the change is committed.
		if err := outcome(lead.AddVoter(apart.id, apart.addr, 0, 0)); err != nil && err != raft.ErrLeadershipLost {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		c.leader().apply("b")
		c.expect("a", "b")
	})
}

func TestAddVoterWithAnAddressOfAnotherClusterKeepsTheMajority(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		other := c.neighbour(4)
		other.bootstrapAll()
		other.leader().apply("foreign")
		lead, followers := c.split()
		lead.apply("a")
		followers[0].stop()
		time.Sleep(time.Minute)
		for _, id := range []raft.ServerID{"new", other.nodes[3].id} {
			c.want(lead.AddVoter(id, other.nodes[3].addr, 0, 0), raft.ErrNoEffect)
		}
		lead.apply("b")
	})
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

// recoverAndLoseAVoter recovers the given servers together, stops a follower, and returns the leader.
func (c *cluster) recoverAndLoseAVoter(servers ...*node) *node {
	for _, n := range servers {
		n.recoverWith(true, members(servers...))
		n.start()
	}
	lead := c.leaderOf(servers...)
	c.converge(servers...)
	for _, n := range servers {
		if n != lead {
			n.stop()
			break
		}
	}
	time.Sleep(time.Minute)
	return lead
}

// Both clusters were once recovered, so their terms look like separate recoveries of one cluster.
func TestAddVoterRefusesANeededRecoveredServerWithAnotherClusterID(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		other := c.neighbour(4)
		foreign := other.nodes[3]
		foreign.bootstrap(members(foreign))
		foreign.start()
		other.agreedID()
		foreign.stop()
		foreign.recoverWith(true, members(foreign))
		foreign.start()

		c.agreedID()
		c.stopAll()
		lead := c.recoverAndLoseAVoter(c.nodes...)
		c.want(lead.AddVoter(foreign.id, foreign.addr, 0, 0), raft.ErrNoEffect)
		lead.apply("a")
	})
}

func TestRefusalOfANeededVoterWarnsOfItsOnlyCopy(t *testing.T) {
	bubble(t, options{size: 4, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		c.agreedID()
		c.stopAll()
		apart := c.nodes[3]
		lead := c.recoverAndLoseAVoter(c.nodes[:3]...)
		apart.recoverWith(true, members(apart))
		apart.start()
		c.history.forget()
		c.leaderOf(apart).apply("only copy")
		call := lead.AddVoter(apart.id, apart.addr, 0, 0)
		c.want(call, raft.ErrNoEffect)
		if text := call.Error().Error(); !strings.Contains(text, "keep its directory") {
			t.Errorf("the server has the only copy of a write, and the operator reads: %s", text)
		}
	})
}
