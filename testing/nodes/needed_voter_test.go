package nodes

import (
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

func TestAddVoterKeepsTheMajorityBesideAnotherCluster(t *testing.T) {
	type plain struct {
		raft.Transport
		raft.WithPreVote
		raft.WithClose
	}
	for name, tt := range map[string]struct {
		id   raft.ServerID
		wire func(raft.Transport) raft.Transport
	}{
		"the same ID":         {"n4", nil},
		"a mistyped address":  {"new", nil},
		"a wrapped transport": {"n4", func(t raft.Transport) raft.Transport { return plain{t, t.(raft.WithPreVote), t.(raft.WithClose)} }},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond, prepare: func(n *node) { n.wire = tt.wire }}, func(t *testing.T, c *cluster) {
				other := c.neighbour(4)
				other.bootstrapAll()
				other.leader().apply("foreign")
				lead, followers := c.split()
				lead.apply("a")
				followers[0].stop()
				time.Sleep(time.Minute)
				err := outcome(lead.AddVoter(tt.id, other.nodes[3].addr, 0, 0))
				time.Sleep(time.Minute)
				if lead.State() != raft.Leader && followers[1].State() != raft.Leader {
					t.Fatalf("no leader a minute after AddVoter, which returned: %v", err)
				}
			})
		})
	}
}
