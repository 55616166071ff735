package nodes

import (
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file tests when a leader corrects a follower's list of voters (R44).

// expectVoters waits until all running servers list exactly the given voters.
func (c *cluster) expectVoters(want ...*node) {
	c.t.Helper()
	c.wait("equal lists", func() bool {
		return !slices.ContainsFunc(c.running(), func(n *node) bool {
			return !slices.Equal(n.GetConfiguration().Configuration().Servers, members(want...).Servers)
		})
	})
}

func TestLeaderCorrectsAListOnlyIfThatIsSafe(t *testing.T) {
	need.Slow(t)
	type servers = []raft.Server
	const corrected, reported, ignored = "corrected", "reported", "ignored"
	for name, tt := range map[string]struct {
		size int
		// list returns the follower's list. In all, that follower comes first and the leader
		// second.
		list func(c *cluster, all servers) servers
		want string
	}{
		"only itself":    {3, func(_ *cluster, all servers) servers { return all[:1] }, corrected},
		"a shorter list": {5, func(_ *cluster, all servers) servers { return all[:3] }, corrected},
		"a shorter list, and its own name for itself": {3, func(_ *cluster, all servers) servers {
			all[0].Address = "localhost"
			return all[:2]
		}, corrected},
		"one more voter, which is gone": {3, func(c *cluster, all servers) servers { return append(all, members(c.add()).Servers...) }, corrected},
		"one more voter, which runs": {3, func(c *cluster, all servers) servers {
			n := c.add()
			n.start()
			return append(all, members(n).Servers...)
		}, reported},
		"one more voter, which waits for its admission": {3, func(c *cluster, all servers) servers {
			n := c.add()
			n.joinCluster(n, c.add())
			return append(all, members(n).Servers...)
		}, reported},
		"a shorter list with another address": {5, func(_ *cluster, all servers) servers {
			all[2].Address = "behind a NAT"
			return all[:3]
		}, reported},
		"no majority for the leader's list": {2, func(_ *cluster, all servers) servers { return all[:1] }, reported},
		"another order and spelling": {3, func(_ *cluster, all servers) servers {
			all[0].Address, all[2].Address = "localhost", "behind a NAT"
			return all
		}, ignored},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{size: tt.size, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				lead.apply("a")
				n, last := followers[0], lead.LastIndex()
				list := tt.list(c, members(slices.Insert(slices.Clone(followers), 1, lead)...).Servers)
				n.stop()
				n.wipe()
				n.bootstrap(raft.Configuration{Servers: list})
				n.start()
				time.Sleep(40 * time.Second)
				if tt.want == corrected {
					last, list = last+1, c.configuration().Servers
				}
				got := n.GetConfiguration().Configuration().Servers
				if n.LastIndex() != last || !slices.Equal(got, list) || lead.reports(n, "voters_differ") != (tt.want == reported) {
					t.Fatalf("the list is not %s: the follower has %v and %d of %d entries, and the leader reports %v",
						tt.want, got, n.LastIndex(), last, lead.Status().Problems)
				}
				c.must(lead.AddVoter(lead.id, lead.addr, 0, 0))
				if c.converge(lead, n); lead.reports(n, "voters_differ") || n.reports(n, "voters_differ") {
					t.Error("the difference is still reported after AddVoter")
				}
			})
		})
	}
}

func TestReportedAddressIsKeptWhileItsMemberIsDown(t *testing.T) {
	bubble(t, options{size: 5, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		behindNAT, alone, list := followers[0], followers[1], c.configuration()
		list.Servers[slices.Index(c.nodes, followers[2])].Address = "outside"
		behindNAT.stop()
		behindNAT.wipe()
		behindNAT.bootstrap(list)
		c.wait("a member that is down", func() bool { return lead.reports(behindNAT, "down") })
		alone.renew(alone)
		time.Sleep(3 * time.Second)
		behindNAT.start()
		time.Sleep(3 * time.Second)
		behindNAT.stop()
		lead.apply("a")
		if time.Sleep(20 * time.Second); !lead.reports(alone, "voters_differ") {
			t.Error("the leader has replaced all lists")
		}
	})
}

// The survivor's configuration has a higher index than that of the recovery.
func TestSurvivorThatWasNotRecoveredGetsTheNewList(t *testing.T) {
	bubble(t, options{size: 5}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		c.must(lead.AddVoter(lead.id, lead.addr, 0, 0))
		c.converge()
		c.stopAll()
		left := c.nodes[:3]
		for _, n := range left[:2] {
			n.recoverWith(true, members(left...))
			n.start()
		}
		c.leader()
		left[2].start()
		c.expectVoters(left...)
	})
}

func TestServerThatWasRecoveredAloneJoinsTheOthersRecovery(t *testing.T) {
	for range 6 { // either recovery may draw the higher term
		bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
			c.leader().apply("a")
			c.converge()
			c.stopAll()
			alone := c.nodes[0]
			alone.recoverWith(true, members(alone))
			alone.start()
			c.leader()
			for _, n := range c.nodes[1:] {
				n.recoverWith(true, c.configuration())
			}
			c.startAllBut(alone)
			c.expectVoters(c.nodes...)
		})
	}
}

// With one term on both sides, the two logs would later pass for equal.
func TestClusterAvoidsTheTermOfAFollowerThatWasRecoveredAlone(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		stray := followers[0]
		lead.apply("a")
		stray.stop()
		stray.recoverWith(true, members(stray))
		stray.start()
		c.wait("the recovery's term", func() bool { return lead.CurrentTerm() == stray.CurrentTerm() })
		c.isolate(stray)
		c.wait("two leaders", func() bool {
			return stray.State() == raft.Leader && (lead.State() == raft.Leader || followers[1].State() == raft.Leader)
		})
		if term := stray.CurrentTerm(); term == lead.CurrentTerm() {
			t.Errorf("both sides lead term %d", term)
		}
	})
}
