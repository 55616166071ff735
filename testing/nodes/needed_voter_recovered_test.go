package nodes

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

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
		c.wantRefusalOf(foreign, lead)
	})
}

// wantRefusalOf fails unless the leader refuses to add the server, and reports what the call has cost.
func (c *cluster) wantRefusalOf(foreign, lead *node) {
	c.t.Helper()
	err := outcome(lead.AddVoter(foreign.id, foreign.addr, 0, 0))
	time.Sleep(5 * time.Minute)
	if !slices.ContainsFunc(c.running(), func(n *node) bool { return n.State() == raft.Leader }) {
		c.t.Fatalf("AddVoter has returned %q, and five minutes later cluster %v has no leader; the new server has the ID %v",
			err, lead.Status().Cluster, foreign.Status().Cluster)
	}
}

// One voter still runs a release without cluster IDs, and another is down.
func TestAddVoterRefusesANeededServerOfAnotherClusterDuringAnUpgrade(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, prepare: startsOld}, func(t *testing.T, c *cluster) {
		other := c.neighbour(4)
		other.bootstrapAll()
		other.agreedID()
		c.settle()
		upgraded := c.nodes[0]
		restartAs(false, upgraded)
		time.Sleep(time.Minute)
		if lead := c.leader(); lead != upgraded {
			c.must(lead.LeadershipTransferToServer(upgraded.id, upgraded.addr))
		}
		c.nodes[2].stop()
		time.Sleep(time.Minute)
		c.wantRefusalOf(other.nodes[3], c.leaderOf(upgraded))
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
