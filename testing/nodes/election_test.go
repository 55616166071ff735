package nodes

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file tests elections between whole nodes.

// forBothVotes runs a test with and without pre-vote.
func forBothVotes(t *testing.T, opts options, test func(t *testing.T, c *cluster)) {
	for _, disabled := range []bool{false, true} {
		t.Run(fmt.Sprintf("prevote=%v", !disabled), func(t *testing.T) {
			opts.config = func(conf *raft.Config) { conf.PreVoteDisabled = disabled }
			bubble(t, opts, test)
		})
	}
}

// A cluster elects a leader, and elects another when the first leader stops. The old leader then
// rejoins.
func TestNodeElection(t *testing.T) {
	forBothVotes(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
		first := c.leader()
		first.apply("a")
		first.stop()
		stopped := time.Now()
		second, _ := c.split()
		// A dead leader is noticed within 3 heartbeat timeouts. The election takes 2 more timeouts,
		// or 4 after a split vote.
		if took := time.Since(stopped); took > 10*time.Second {
			t.Errorf("failover took %v", took)
		}
		second.apply("b")
		first.start()
		c.expect("a", "b")
		if term := first.CurrentTerm(); term != second.CurrentTerm() {
			t.Errorf("the first leader came back with term %d, want %d", term, second.CurrentTerm())
		}
	})
}

// A leader that loses contact with a majority steps down, and then reports that there is no leader.
// It does so within LeaderLeaseTimeout plus the interval at which it checks its lease.
func TestNodeLease(t *testing.T) {
	forBothVotes(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lease := lead.conf.LeaderLeaseTimeout
		c.cut(lead, followers[0])
		time.Sleep(10 * lease)
		if lead.State() != raft.Leader {
			t.Fatal("the leader stepped down although it reaches a majority")
		}
		c.cut(lead, followers[1])
		cut := time.Now()
		c.wait("the leader to step down", func() bool { return lead.State() != raft.Leader })
		if took := time.Since(cut); took > lease+lease/10 || took < lease/2 {
			t.Errorf("stepped down after %v, lease %v", took, lease)
		}
		if addr, id := lead.LeaderWithID(); addr != "" || id != "" {
			t.Errorf("still knows leader %s %s", addr, id)
		}
	})
}

// A server that returns from a partition does not disturb the others. With pre-vote, its term has
// not grown in the meantime. Without pre-vote, the others refuse to vote for it as long as their
// leader is alive.
func TestNodeReturnIsQuiet(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		term := lead.CurrentTerm()
		away := followers[0]
		c.isolate(away)
		c.wait("a candidate", func() bool { return away.State() == raft.Candidate })
		time.Sleep(time.Minute)
		if away.CurrentTerm() != term {
			t.Errorf("term grew to %d in isolation, want %d", away.CurrentTerm(), term)
		}
		lead.apply("a")
		c.heal()
		c.expect("a")
		if lead.State() != raft.Leader || lead.CurrentTerm() != term {
			t.Errorf("%v with term %d was disturbed", lead, lead.CurrentTerm())
		}
	})
}

// A leader that is cut off in one direction, so that it cannot receive or cannot send, is
// replaced. The new leader then stays.
func TestNodeOneWayPartition(t *testing.T) {
	for _, direction := range []string{"deaf", "mute"} {
		t.Run(direction, func(t *testing.T) {
			forBothVotes(t, options{}, func(t *testing.T, c *cluster) {
				old, followers := c.split()
				for _, f := range followers {
					if direction == "deaf" {
						c.net.Cut(f.addr, old.addr)
					} else {
						c.net.Cut(old.addr, f.addr)
					}
				}
				lead := c.leaderOf(followers...)
				lead.apply("a")
				term := lead.CurrentTerm()
				time.Sleep(time.Minute)
				if lead.State() != raft.Leader || lead.CurrentTerm() != term {
					t.Errorf("%v of term %d lost its lead, term is %d", lead, term, lead.CurrentTerm())
				}
				c.heal()
				c.expect("a")
			})
		})
	}
}

// One of three servers is down, and messages from the remaining follower to the leader are lost.
// Once those messages get through again, the cluster soon has a leader.
func TestNodeHalfLostFollower(t *testing.T) {
	forBothVotes(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		followers[0].stop()
		c.net.Cut(followers[1].addr, lead.addr)
		time.Sleep(30 * time.Second)
		c.heal()
		healed := time.Now()
		c.leader().apply("a")
		if took := time.Since(healed); took > 10*time.Second {
			t.Errorf("it took %v to have a leader again", took)
		}
	})
}

// The leader is cut off from one follower, which still reaches the other follower. The leader
// keeps its leadership and its term.
func TestNodePartialPartition(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		term := lead.CurrentTerm()
		c.cut(lead, followers[0])
		time.Sleep(time.Minute)
		lead.apply("a")
		if lead.State() != raft.Leader || lead.CurrentTerm() != term {
			t.Errorf("%v, term %d, want a leader of term %d", lead, lead.CurrentTerm(), term)
		}
		c.heal()
		c.expect("a")
	})
}

// A cluster soon elects a leader even if only some of its servers use pre-vote, which makes their
// terms drift apart.
func TestNodeMixedPreVote(t *testing.T) {
	bubble(t, options{size: 5, prepare: func(n *node) {
		n.conf.PreVoteDisabled = len(n.c.nodes)%2 == 0
	}}, func(t *testing.T, c *cluster) {
		var want []string
		for i := range 5 {
			lead := c.leader()
			cmd := fmt.Sprint(i)
			lead.apply(cmd)
			want = append(want, cmd)
			c.isolate(lead)
			start := time.Now()
			c.leaderOf(c.others(lead)...)
			if took := time.Since(start); took > 15*time.Second {
				t.Errorf("round %d: a leader after %v", i, took)
			}
			c.heal()
			c.converge()
		}
		c.expect(want...)
	})
}

// If the transport does not support pre-vote, the node holds elections without it.
func TestNodeTransportWithoutPreVote(t *testing.T) {
	type plain struct{ raft.Transport }
	prepare := func(n *node) { n.wire = func(t raft.Transport) raft.Transport { return plain{t} } }
	bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.apply("a")
		c.isolate(lead)
		c.leaderOf(c.others(lead)...).apply("b")
		c.heal()
		c.expect("a", "b")
	})
}

// A single voter commits with one disk write, and elects itself after a restart.
func TestNodeSingle(t *testing.T) {
	forBothVotes(t, options{size: 1, sync: 5 * time.Millisecond}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		start := time.Now()
		lead.apply("a")
		if got := time.Since(start); got != 5*time.Millisecond {
			t.Errorf("a write took %v, want the time of one disk write", got)
		}
		patience := raft.DefaultConfig().HeartbeatTimeout
		lead.stop()
		start = time.Now()
		lead.start()
		c.leader().apply("b")
		if got := time.Since(start); got < patience || got > 2*patience+patience/10 {
			t.Errorf("the server led again after %v, want one to two HeartbeatTimeouts, so that services have time to set up", got)
		}

		// Reloading a changed HeartbeatTimeout makes the server start the election at once.
		lead.stop()
		start = time.Now()
		lead.start()
		conf := lead.ReloadableConfig()
		shorter := conf
		shorter.HeartbeatTimeout--
		if err := errors.Join(lead.ReloadConfig(shorter), lead.ReloadConfig(conf)); err != nil {
			t.Fatal(err)
		}
		c.leader().apply("c")
		if got := time.Since(start); got >= patience/10 {
			t.Errorf("the server led again only after %v, although its timeout was reloaded", got)
		}
		c.expect("a", "b", "c")
	})
}

// A server without any state starts no election until it is bootstrapped. A running server can be
// bootstrapped only once, and only with a configuration in which it is a voter.
func TestNodeBootstrapLater(t *testing.T) {
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		n := c.add()
		n.start()
		time.Sleep(time.Minute)
		if n.State() != raft.Follower || n.CurrentTerm() != 0 {
			t.Fatalf("%v with term %d", n, n.CurrentTerm())
		}
		c.want(n.BootstrapCluster(c.configuration()), raft.ErrNotVoter)
		n.stop() // simulates a crash during a bootstrap, after only the term was stored
		if err := n.disk.SetUint64([]byte("CurrentTerm"), 1); err != nil {
			t.Fatal(err)
		}
		n.start()
		own := raft.Configuration{Servers: []raft.Server{{ID: n.id, Address: n.addr}}}
		c.must(n.BootstrapCluster(own))
		c.want(n.BootstrapCluster(own), raft.ErrCantBootstrap)
		c.wait("a leader", func() bool { return n.State() == raft.Leader })
		n.apply("a")
	})
}

// An idle cluster with a high latency between its servers keeps its leader.
func TestNodeFarFollowers(t *testing.T) {
	need.Slow(t)
	for _, way := range []time.Duration{100 * time.Millisecond, 155 * time.Millisecond, 225 * time.Millisecond} {
		for _, timeout := range []time.Duration{time.Second, 5 * time.Second} {
			patient := func(c *raft.Config) { c.HeartbeatTimeout, c.ElectionTimeout = timeout, timeout }
			bubble(t, options{latency: way, config: patient}, func(t *testing.T, c *cluster) {
				lead := c.leader()
				term := lead.CurrentTerm()
				time.Sleep(time.Minute)
				if lead.State() != raft.Leader || lead.CurrentTerm() != term {
					t.Errorf("%v one way, HeartbeatTimeout %v: the leader of term %d did not last", way, timeout, term)
				}
			})
		}
	}
}
