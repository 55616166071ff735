package nodes

import (
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// This file tests the rule that refuses votes to a recovered outsider.

// withOneWrite waits until all servers have the command "a" and the cluster ID.
func (c *cluster) withOneWrite() (lead *node, followers []*node) {
	lead, followers = c.split()
	lead.apply("a")
	c.awaitID()
	return lead, followers
}

// recoverTwice recovers a server alone, has it take a write, and recovers it again with a list.
func (c *cluster) recoverTwice(n *node, hasFSM bool, list raft.Configuration) {
	n.recoverWith(hasFSM, members(n))
	n.start()
	c.history.forget()
	c.leaderOf(n).apply("new")
	n.stop()
	n.recoverWith(true, list)
	n.start()
}

// The outsider's last entry has the highest term, and its timeout is the shortest.
func TestServerThatIsRecoveredIntoARunningClusterDoesNotReplaceItsState(t *testing.T) {
	for name, keepsID := range map[string]bool{"with the cluster's ID": true, "with another ID": false} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{}, func(t *testing.T, c *cluster) {
				c.awaitID()
				lead, followers := c.split()
				outsider := followers[0]
				outsider.stop()
				outsider.recoverWith(keepsID, members(outsider))
				outsider.start()
				c.isolate(outsider)
				c.must(c.leaderOf(outsider).Barrier(0))
				lead.apply("a")
				outsider.stop()
				outsider.recoverWith(true, c.configuration())
				outsider.conf.HeartbeatTimeout /= 2
				outsider.conf.LeaderLeaseTimeout /= 2
				c.heal()
				outsider.start()
				time.Sleep(time.Minute)
				c.expect("a")
			})
		})
	}
}

// The other server has been down since the first recovery, and is not recovered.
func TestSurvivorThatIsRecoveredAgainWithTheOldListKeepsItsWrites(t *testing.T) {
	bubble(t, options{size: 2}, func(t *testing.T, c *cluster) {
		c.awaitID()
		c.stopAll()
		survivor := c.nodes[0]
		survivor.recoverWith(true, members(survivor))
		survivor.start()
		c.leaderOf(survivor).apply("a")
		survivor.stop()
		survivor.recoverWith(true, c.configuration())
		for _, n := range c.nodes {
			n.start()
		}
		c.expect("a")
	})
}

// One server of three is down, and one keeps running without a majority, so it commits nothing.
func TestSurvivorThatIsRecoveredAgainBesideARunningMinority(t *testing.T) {
	for name, thirdReturns := range map[string]bool{"leads": false, "keeps its writes when the third server returns": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				survivor, followers := c.withOneWrite()
				followers[1].stop()
				survivor.stop()
				c.recoverTwice(survivor, true, c.configuration())
				time.Sleep(30 * time.Second)
				if !thirdReturns {
					c.leader().apply("b")
					return
				}
				c.history.forget()
				followers[1].conf.HeartbeatTimeout /= 10 // it campaigns first
				followers[1].conf.LeaderLeaseTimeout /= 10
				followers[1].start()
				time.Sleep(time.Minute)
				c.expect("a", "new")
			})
		})
	}
}

// The first recovery draws a new ID, so the other server stays out until it has a new directory.
func TestOtherOfTwoVotersKeepsItsStateAfterARecoveryWithoutAnFSM(t *testing.T) {
	bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		survivor, others := c.withOneWrite()
		survivor.stop()
		c.recoverTwice(survivor, false, c.configuration())
		time.Sleep(30 * time.Second)
		others[0].expectState("a")
		others[0].renew()
		c.leader().apply("b")
		c.expect("a", "new", "b")
	})
}

// The running cluster has two voters, and has committed without the outsider.
func TestOutsiderDoesNotReplaceTheStateOfAClusterThatShrank(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.withOneWrite()
		outsider, list := followers[0], c.configuration()
		outsider.stop()
		c.must(lead.RemoveServer(outsider.id, 0, 0))
		outsider.recoverWith(true, members(outsider))
		outsider.start()
		c.isolate(outsider)
		c.must(c.leaderOf(outsider).Barrier(0))
		outsider.stop()
		lead.apply("b")
		c.must(lead.AddNonvoter(outsider.id, outsider.addr, 0, 0))
		outsider.recoverWith(true, list)
		outsider.conf.HeartbeatTimeout /= 2
		outsider.conf.LeaderLeaseTimeout /= 2
		c.heal()
		c.history.forget()
		outsider.start()
		time.Sleep(time.Minute)
		if got := lead.fsm.list(); !slices.Contains(got, "b") {
			t.Errorf("the former leader has %q, and had acknowledged b", got)
		}
	})
}

func TestSoleVoterKeepsItsStateBesideARecoveredSecondVoter(t *testing.T) {
	bubble(t, options{size: 1, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, _ := c.withOneWrite()
		outsider := c.add()
		outsider.bootstrap(members(outsider))
		for range 2 {
			c.history.forget()
			outsider.start()
			c.leaderOf(outsider).apply("foreign")
			outsider.stop()
		}
		c.must(lead.AddVoter(outsider.id, outsider.addr, 0, 0))
		outsider.recoverWith(true, members(lead, outsider))
		outsider.start()
		time.Sleep(30 * time.Second)
		c.history.forget()
		outsider.renew()
		c.expect("a")
	})
}

// One follower was restarted well before the second recovery, and no entry has come since.
func TestOutsiderDoesNotReplaceTheStateOfAnIdleCluster(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.withOneWrite()
		outsider := followers[0]
		outsider.stop()
		outsider.recoverWith(true, members(outsider))
		outsider.start()
		c.isolate(outsider)
		c.must(c.leaderOf(outsider).Barrier(0))
		outsider.stop()
		lead.apply("b")
		c.converge()
		followers[1].stop()
		followers[1].start()
		time.Sleep(30 * time.Second)
		outsider.recoverWith(true, c.configuration())
		outsider.conf.HeartbeatTimeout /= 10
		outsider.conf.LeaderLeaseTimeout /= 10
		c.heal()
		c.history.forget()
		outsider.start()
		time.Sleep(time.Minute)
		if got := lead.fsm.list(); !slices.Contains(got, "b") {
			t.Errorf("the former leader has %q, and had acknowledged b", got)
		}
	})
}
