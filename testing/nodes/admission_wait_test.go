package nodes

import (
	"testing"
	"time"
)

// This file tests which changes wait for a voter's admission (R31).

func TestRemovalOvertakesAnAddVoterThatWaitsForIt(t *testing.T) {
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

func TestVotersThatAreAddedBeforeTheyStartAreAdmitted(t *testing.T) {
	bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, third, fourth := c.leader(), c.add(), c.add()
		lead.apply("a")
		c.must(lead.AddVoter(third.id, third.addr, 0, 0))
		lead.AddVoter(fourth.id, fourth.addr, 0, 0)
		time.Sleep(time.Second)
		third.joinCluster(lead, third)
		fourth.joinCluster(lead, fourth)
		time.Sleep(5 * time.Minute)
		c.leader().apply("b")
	})
}

func TestJoiningServerIsAddedInPlaceOfADeadVoter(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		followers[0].stop()
		time.Sleep(time.Minute)
		fourth := c.add()
		fourth.joinCluster(lead, fourth)
		lead.AddVoter(fourth.id, fourth.addr, 0, 0)
		time.Sleep(5 * time.Minute)
		c.leader().apply("b")
	})
}
