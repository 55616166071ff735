package nodes

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests elections after a lost disk or a recovery (R49), the old disk of a refilled
// server (R33), and the log of a service that has only jobs.

// campaignLate lets every server with the default timeouts campaign before this one.
func (n *node) campaignLate() {
	n.conf.HeartbeatTimeout, n.conf.ElectionTimeout = 2*time.Second, 2*time.Second
}

// stopAfterMissedWrite stops all servers, of which only the last lacks the write b.
func (c *cluster) stopAfterMissedWrite() (lead, survivor, behind *node) {
	lead, followers := c.split()
	lead.apply("a")
	c.converge()
	followers[1].stop()
	lead.apply("b")
	c.converge()
	c.stopAll()
	return lead, followers[0], followers[1]
}

func TestRunningSurvivorIsElected(t *testing.T) {
	for name, prepare := range map[string]func(c *cluster, lead *node){
		"beside an empty voter": func(_ *cluster, lead *node) { lead.wipe() },
		"beside a voter that has bootstrapped again": func(c *cluster, lead *node) {
			lead.wipe()
			lead.bootstrap(c.configuration())
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond}, func(_ *testing.T, c *cluster) {
				lead, survivor, _ := c.stopAfterMissedWrite()
				prepare(c, lead)
				survivor.campaignLate()
				for _, n := range c.nodes {
					n.start()
				}
				c.leader().apply("c")
				c.expect("a", "b", "c")
			})
		})
	}
}

func TestLongestLogWinsAfterARecovery(t *testing.T) {
	bubble(t, options{size: 5, latency: time.Millisecond}, func(_ *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		c.converge()
		survivors := []*node{lead, followers[0], followers[1]}
		followers[0].stop()
		followers[1].stop()
		lead.apply("b")
		c.stopAll()
		for _, n := range survivors {
			n.force(survivors...)
		}
		followers[0].start()
		followers[1].start()
		time.Sleep(900 * time.Millisecond) // none has campaigned yet
		lead.start()
		c.leader().apply("c")
		c.expect("a", "b", "c")
	})
}

// The candidate may have the last copy, so it must not wait for long.
func TestEmptyVoterElectsBesideAVoterThatIsOfNoHelp(t *testing.T) {
	for name, tt := range map[string]struct {
		fault  func(c *cluster, survivor *node)
		within time.Duration
	}{
		"down":   {func(_ *cluster, survivor *node) { survivor.stop() }, 2500 * time.Millisecond},
		"silent": {func(c *cluster, survivor *node) { c.net.Stall(survivor.addr) }, 2500 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, survivor, behind := c.stopAfterMissedWrite()
				lead.wipe()
				for _, n := range c.nodes {
					n.start()
				}
				tt.fault(c, survivor)
				time.Sleep(tt.within)
				if state := behind.State(); state != raft.Leader {
					t.Errorf("the server with the longest usable log is a %v after %v", state, tt.within)
				}
				c.net.Resume(survivor.addr)
			})
		})
	}
}

// mute lets a server answer, but send no request.
func (n *node) mute() {
	n.c.net.Intercept(func(m rafttest.Message) error {
		if m.From == n.addr {
			return errors.New("cannot dial")
		}
		return nil
	})
}

// expectHeldBy checks that nobody is elected for a minute, and that a server says why throughout its
// second half.
func (n *node) expectHeldBy(holder *node) {
	n.c.t.Helper()
	want := fmt.Sprintf("waits for %s", holder.id)
	time.Sleep(30 * time.Second)
	for range 120 {
		time.Sleep(250 * time.Millisecond)
		if s := n.Status(); s.Leader.ID != "" || !slices.ContainsFunc(s.Problems, func(p raft.Problem) bool { return strings.Contains(p.Error, want) }) {
			n.c.t.Fatalf("the leader is %q, and the problems of this %v are %+v", s.Leader.ID, n.State(), s.Problems)
		}
	}
}

func TestSurvivorThatCannotWinHoldsTheElection(t *testing.T) {
	for _, hasPreVotes := range []bool{true, false} {
		for name, end := range map[string]func(c *cluster, survivor *node) []string{
			"mended":  func(c *cluster, _ *node) []string { c.net.Intercept(nil); return []string{"a", "b", "c"} },
			"stopped": func(_ *cluster, survivor *node) []string { survivor.stop(); return nil },
		} {
			t.Run(fmt.Sprintf("%s/pre-votes=%t", name, hasPreVotes), func(t *testing.T) {
				opts := options{latency: time.Millisecond, config: func(conf *raft.Config) { conf.PreVoteDisabled = !hasPreVotes }}
				bubble(t, opts, func(_ *testing.T, c *cluster) {
					lead, survivor, behind := c.stopAfterMissedWrite()
					lead.wipe()
					survivor.mute()
					for _, n := range c.nodes {
						n.start()
					}
					behind.expectHeldBy(survivor)
					want := end(c, survivor)
					if next := c.leader(); want != nil {
						next.apply("c")
						c.expect(want...)
					}
				})
			})
		}
	}
}

// The candidate has slept since the recovery, and the write is of the time after it.
func TestRecoveredCandidateLeavesTheLeadToALaterWrite(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(_ *testing.T, c *cluster) {
		c.leader().apply("a")
		c.converge()
		c.stopAll()
		for _, n := range c.nodes {
			n.force(c.nodes...)
		}
		wiped, survivor, asleep := c.nodes[0], c.nodes[1], c.nodes[2]
		wiped.start()
		survivor.start()
		c.leader().apply("b")
		c.converge()
		c.stopAll()
		wiped.wipe()
		survivor.mute()
		for _, n := range c.nodes {
			n.start()
		}
		asleep.expectHeldBy(survivor)
	})
}

func TestVoterThatRestartsIsStillRefilling(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		refilled, behind := followers[0], followers[1]
		lead.fillSlowly(4)
		c.converge()
		behind.stop()
		lead.fillSlowly(4)
		refilled.refillUpTo(3)
		written := lead.fsm.list()
		c.stopAll()
		lead.mute()
		for _, n := range c.nodes {
			n.start()
		}
		behind.expectHeldBy(lead)
		c.net.Intercept(nil)
		c.leader().apply("last")
		if got := c.converge(); !slices.Equal(got, append(written, "last")) {
			t.Errorf("%d commands are applied, want %d", len(got), len(written)+1)
		}
	})
}

// fillSlowly writes commands of which a request holds only one.
func (n *node) fillSlowly(count int) {
	for i := range count {
		n.apply(fmt.Sprint(n.LastIndex(), i, strings.Repeat(".", 600<<10)))
	}
}

// refillUpTo gives a voter a new disk, and lets it copy the log only as far as an index.
func (n *node) refillUpTo(index uint64) {
	n.stop()
	n.wipe()
	var hasBegun atomic.Bool
	n.c.net.Intercept(func(m rafttest.Message) error {
		r, ok := m.Request.(*raft.AppendEntriesRequest)
		switch {
		case !ok || m.To != n.addr || len(r.Entries) == 0:
		case r.PrevLogEntry < index:
			hasBegun.Store(true)
		case hasBegun.Load():
			return errors.New("not yet")
		}
		return nil
	})
	n.start()
	n.c.wait("a part of the log", func() bool { return n.LastIndex() >= index })
}

func TestHalfRefilledVoterElectsNobodyWhoLacksWrites(t *testing.T) {
	for _, hasPreVotes := range []bool{true, false} {
		for name, copied := range map[string]uint64{"another": 3, "itself": 7} {
			t.Run(fmt.Sprintf("%s/pre-votes=%t", name, hasPreVotes), func(t *testing.T) {
				opts := options{latency: time.Millisecond, config: func(conf *raft.Config) { conf.PreVoteDisabled = !hasPreVotes }}
				bubble(t, opts, func(t *testing.T, c *cluster) {
					lead, followers := c.split()
					refilled, behind := followers[0], followers[1]
					lead.fillSlowly(4)
					c.converge()
					behind.stop()
					lead.fillSlowly(4)
					refilled.refillUpTo(copied)
					written := lead.fsm.list()
					lead.stop()
					c.net.Intercept(nil)
					behind.start()
					time.Sleep(time.Minute)
					if wrong := behind.leader(); wrong != "" {
						t.Fatalf("%s leads without acknowledged writes", wrong)
					}
					lead.start()
					c.leader().apply("last")
					if got := c.converge(); !slices.Equal(got, append(written, "last")) {
						t.Errorf("%d commands are applied, want %d", len(got), len(written)+1)
					}
				})
			})
		}
	}
}

// A service in memory restarts too quickly. Once no log has the entries, waiting saves nothing.
func TestCommitIndexThatNoVoterReachesIsForgotten(t *testing.T) {
	bubble(t, options{size: 2, latency: time.Millisecond}, func(_ *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.fillSlowly(4)
		followers[0].refillUpTo(3)
		lead.stop()
		lead.wipe()
		lead.start()
		c.net.Intercept(nil)
		c.leaderOf(followers[0])
	})
}

// At another address, the old disk looks like a member that has moved. It votes only once the other voters
// have committed its demotion, and so what the refilled server has acknowledged.
func TestOldDiskOfARefilledServerIsDemotedFirst(t *testing.T) {
	bubble(t, options{isEmpty: true, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		all := []*node{c.add(), c.add(), c.add()}
		for _, n := range all {
			n.joinCluster(all...)
		}
		lead, followers := c.split()
		member := followers[0]
		lead.apply("a")
		c.converge()
		old := c.add()
		old.id, old.conf.LocalID, old.disk, old.logs, old.snaps = member.id, member.id, member.disk, member.logs, member.snaps
		member.stop()
		member.wipe()
		member.joinCluster(all...)
		c.awaitSuffrage(member, "Staging")
		c.awaitSuffrage(member, "Voter")
		lead.apply("b")
		next := lead.LastIndex() + 1
		member.stop()
		old.start()
		c.expect("a", "b")
		c.awaitSuffrage(old, "Voter")
		var e raft.Log
		must(t, lead.logs.GetLog(next, &e))
		if servers := raft.DecodeConfiguration(e.Data).Servers; !slices.Contains(servers, raft.Server{Suffrage: raft.Staging, ID: member.id, Address: member.addr}) {
			c.t.Errorf("the move begins with %v", servers)
		}
	})
}

func TestLogOfAServiceWithOnlyJobs(t *testing.T) {
	// start returns servers that have run jobs, and whose first has lost its disk and leads alone.
	start := func(c *cluster) (first *node, last uint64) {
		for _, n := range c.nodes {
			n.startJob(untilDone)
		}
		c.age()
		c.converge()
		last = c.leader().LastIndex()
		c.stopAll()
		first = c.nodes[0]
		first.wipe()
		first.bootstrap(members(first))
		first.start()
		c.leaderOf(first)
		return first, last
	}
	t.Run("an intact majority keeps it", func(t *testing.T) {
		bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
			first, last := start(c)
			for _, n := range c.nodes[1:] {
				n.start() // RunAsLeader is not called yet
				first.AddNonvoter(n.id, n.addr, 0, 0)
			}
			time.Sleep(time.Minute)
			if got := c.nodes[1].LastIndex(); got <= last {
				t.Errorf("the log has ended at %d, and now ends at %d", last, got)
			}
		})
	})
	t.Run("also if the first server invites one of them", func(t *testing.T) {
		bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
			first, last := start(c)
			second := c.nodes[1]
			first.AddVoter(second.id, second.addr, 0, 0)
			time.Sleep(10 * time.Second)
			first.restart()
			second.start()
			time.Sleep(time.Minute)
			if got := second.LastIndex(); got < last {
				t.Errorf("the log has ended at %d, and now ends at %d", last, got)
			}
		})
	})
	t.Run("a non-voter gives it up", func(t *testing.T) {
		bubble(t, options{size: 1, latency: time.Millisecond}, func(_ *testing.T, c *cluster) {
			replica := c.add()
			replica.start()
			c.must(c.leader().AddNonvoter(replica.id, replica.addr, 0, 0))
			replica.startJob(untilDone)
			c.converge()
			first := c.nodes[0]
			first.stop()
			first.wipe()
			first.bootstrap(members(first))
			first.start()
			c.must(c.leaderOf(first).AddNonvoter(replica.id, replica.addr, 0, 0))
			first.apply("a")
			c.expect("a")
		})
	})
	t.Run("a server without a majority gives it up", func(t *testing.T) {
		bubble(t, options{size: 2, latency: time.Millisecond}, func(_ *testing.T, c *cluster) {
			first, _ := start(c)
			second := c.nodes[1]
			second.start()
			c.must(first.AddNonvoter(second.id, second.addr, 0, 0))
			first.apply("a")
			c.expect("a")
		})
	})
}

// A server that can't store its vote begins no further campaign, and so never learns that the holder is gone.
func TestReportOfAHeldElectionEndsWithoutACampaign(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, config: func(c *raft.Config) { c.PreVoteDisabled = true }}, func(t *testing.T, c *cluster) {
		lead, survivor, behind := c.stopAfterMissedWrite()
		lead.wipe()
		survivor.mute()
		for _, n := range c.nodes {
			n.start()
		}
		behind.expectHeldBy(survivor)
		behind.disk.failStable(syscall.ENOSPC)
		defer behind.disk.failStable(nil)
		time.Sleep(10 * time.Second)
		survivor.stop()
		time.Sleep(time.Minute)
		if problems := fmt.Sprint(behind.Status().Problems); strings.Contains(problems, "the election waits") {
			t.Errorf("the holder has stopped, but the problems are %s", problems)
		}
	})
}
