package nodes

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests that a recovery overwrites no other cluster (R48).

// withAndWithoutIDs plays a history with cluster IDs, and with ClusterIDDisabled.
func withAndWithoutIDs(t *testing.T, history func(t *testing.T, c *cluster)) {
	for name, noIDs := range map[string]bool{"with IDs": false, "without IDs": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond, config: func(c *raft.Config) { c.ClusterIDDisabled = noIDs }}, history)
		})
	}
}

// loseTwoDisks leaves the first server stopped, with the only copy of "old". The others have been
// bootstrapped again, and have had so many leaders that their logs look newer.
func (c *cluster) loseTwoDisks() (survivor *node, others []*node) {
	for range 20 { // no entry of the others will pass for the survivor's last
		c.must(c.leader().Barrier(0))
	}
	c.leader().apply("old")
	c.expect("old")
	time.Sleep(time.Second) // for the cluster ID, if there is one
	c.stopAll()
	c.history.forget()
	for _, n := range c.nodes[1:] {
		n.wipe()
		n.bootstrap(c.configuration())
	}
	for range 3 {
		for _, n := range c.nodes[1:] {
			n.restart()
		}
		c.must(c.leader().Barrier(0))
		time.Sleep(time.Second)
	}
	c.history.forget()
	return c.nodes[0], c.nodes[1:]
}

// recoverAndStart recovers stopped servers with the list of all, and starts them.
func (c *cluster) recoverAndStart(servers ...*node) {
	for _, n := range servers {
		n.recoverWith(true, c.configuration())
		n.start()
	}
}

// hurry makes a server campaign before the others, from its next start on.
func (n *node) hurry() {
	n.conf.HeartbeatTimeout, n.conf.LeaderLeaseTimeout = 600*time.Millisecond, 300*time.Millisecond
}

func (n *node) expectState(commands ...string) {
	n.c.t.Helper()
	if got := n.fsm.list(); !slices.Equal(got, commands) {
		n.c.t.Errorf("%s has %q, want %q", n.id, got, commands)
	}
}

// expectAdviceToKeepBoth checks what a leader reports about a server that refuses it.
func (n *node) expectAdviceToKeepBoth(refusing *node) {
	n.c.t.Helper()
	all := n.Status().Members
	text := all[slices.IndexFunc(all, func(m raft.Member) bool { return m.ID == refusing.id })].Replication.LastError
	if !strings.Contains(text, "another cluster") || !strings.Contains(text, "Keep the files of both") {
		n.c.t.Errorf("%s reports %q", n.id, text)
	}
}

func TestRunningBlankServersFollowARecoveredSurvivor(t *testing.T) {
	withAndWithoutIDs(t, func(t *testing.T, c *cluster) {
		survivor, _ := c.loseTwoDisks()
		c.recoverAndStart(survivor)
		c.leaderOf(survivor).apply("new")
		c.expect("old", "new")
	})
}

func TestBlankServersFollowASurvivorAtANewAddress(t *testing.T) {
	for name, areStopped := range map[string]bool{"running": false, "stopped": true} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutIDs(t, func(t *testing.T, c *cluster) {
				survivor, others := c.loseTwoDisks()
				if areStopped {
					c.stopAll()
				}
				survivor.addr = "elsewhere"
				c.recoverAndStart(survivor)
				for _, n := range others {
					if areStopped {
						n.start()
						c.leaderOf(survivor) // the last server has no part in the election
					}
				}
				c.leaderOf(survivor).apply("new")
				c.expect("old", "new")
			})
		})
	}
}

// The survivor comes from a library without cluster IDs, so it is an outsider without an ID for the
// others, which have a leader.
func TestBlankServersFollowAMovedSurvivorWithoutAnID(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, prepare: func(n *node) { n.conf.ClusterIDDisabled = n.id == "n1" }}, func(t *testing.T, c *cluster) {
		survivor, _ := c.loseTwoDisks()
		if err := survivor.disk.Set([]byte("Cluster"), nil); err != nil {
			t.Fatal(err)
		}
		survivor.addr, survivor.conf.ClusterIDDisabled = "elsewhere", false
		c.recoverAndStart(survivor)
		c.leaderOf(survivor).apply("new")
		c.expect("old", "new")
	})
}

func TestMovedSurvivorAddsABlankServer(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		survivor, others := c.loseTwoDisks()
		c.stopAll()
		survivor.addr = "elsewhere"
		survivor.recoverWith(true, members(survivor))
		survivor.start()
		others[0].start()
		c.must(c.leaderOf(survivor).AddVoter(others[0].id, others[0].addr, 0, 0))
		survivor.apply("new")
		c.expect("old", "new")
	})
}

// The servers must follow before they have elected a leader among themselves.
func TestMovedSurvivorAddsNewlyBootstrappedServers(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		survivor, others := c.loseTwoDisks()
		c.stopAll()
		survivor.addr = "elsewhere"
		list := c.configuration()
		list.Servers[0].Address = "its old address"
		survivor.recoverWith(true, members(survivor))
		survivor.start()
		c.leaderOf(survivor).apply("new")
		for _, n := range others {
			n.wipe()
			n.bootstrap(list)
			n.start()
			c.must(survivor.AddVoter(n.id, n.addr, 0, 0))
		}
		c.expect("old", "new")
	})
}

// The server has acknowledged a command, and its cluster ID is no longer final.
func TestServerWithDataRefusesAMovedLeaderAsAnyOutsider(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		survivor, others := c.loseTwoDisks()
		c.leader().apply("theirs")
		c.converge()
		c.stopAll()
		others[0].forgetThatIDIsFinal()
		survivor.addr = "elsewhere"
		survivor.recoverWith(true, members(survivor))
		survivor.start()
		others[0].start()
		c.leaderOf(survivor).AddNonvoter(others[0].id, others[0].addr, 0, 0)
		if time.Sleep(5 * time.Second); others[0].leader() != "" {
			t.Error("the server follows the moved leader at once")
		}
		c.stopAll()
	})
}

func TestServerThatBootstrappedAloneElectsASurvivor(t *testing.T) {
	withAndWithoutIDs(t, func(t *testing.T, c *cluster) {
		survivor, others := c.loseTwoDisks()
		c.stopAll()
		others[0].renew(others[0])
		c.must(c.leader().Barrier(0))
		time.Sleep(time.Second)
		c.history.forget()
		c.recoverAndStart(survivor)
		c.leaderOf(survivor).apply("new")
		c.expect("old", "new")
	})
}

// The servers have no cluster ID yet, and would refuse an outsider for ten election timeouts.
func TestNewlyBootstrappedServersFollowAMovedSurvivorSoon(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		survivor, others := c.loseTwoDisks()
		c.stopAll()
		for _, n := range others {
			n.wipe()
			n.bootstrap(c.configuration())
		}
		survivor.addr = "elsewhere"
		c.recoverAndStart(survivor)
		others[0].start()
		c.leaderOf(survivor)
		start := time.Now()
		survivor.apply("new")
		others[1].start()
		if c.expect("old", "new"); time.Since(start) > 5*survivor.conf.ElectionTimeout {
			t.Errorf("the others have followed after %v", time.Since(start))
		}
	})
}

// A cluster that was recovered long ago still lists a dead server. A new cluster has the same server
// IDs, no command yet, and a server at the dead one's address.
func TestNewClusterKeepsAServerAtARecycledAddress(t *testing.T) {
	for _, tt := range []struct {
		name          string
		isOldUpgraded bool
	}{
		{name: "it has a leader"},
		{name: "the old leader still asks for its cluster's ID", isOldUpgraded: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			opts := options{latency: time.Millisecond, config: func(c *raft.Config) { c.ClusterIDDisabled = tt.isOldUpgraded }}
			bubble(t, opts, func(t *testing.T, old *cluster) {
				old.leader().apply("old")
				old.converge()
				old.stopAll()
				old.recoverAndStart(old.nodes[:2]...)
				old.leader().apply("older")

				c := old.neighbour(3)
				c.nodes[2].addr = old.nodes[2].addr
				old.stopAll()
				c.bootstrapAll()
				id := c.awaitID()
				for _, n := range old.nodes[:2] {
					n.conf.ClusterIDDisabled = false
					n.restart()
				}
				old.leader()
				time.Sleep(time.Minute)
				c.expectID(id)
				c.leader().apply("new")
				c.expect("x", "new")
			})
		})
	}
}

// The blank servers are recovered twice, so they must stay blank beside the first recovery's snapshot.
func TestRecoveredBlankServersFollowARecoveredSurvivor(t *testing.T) {
	withAndWithoutIDs(t, func(t *testing.T, c *cluster) {
		_, others := c.loseTwoDisks()
		for _, n := range others {
			n.stop()
			n.recoverWith(true, c.configuration())
		}
		c.recoverAndStart(c.nodes...)
		c.leaderOf(c.nodes[0]).apply("new")
		c.expect("old", "new")
	})
}

func TestBlankFoundersFollowARecoveredSurvivor(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		c.withOneWrite()
		c.stopAll()
		survivor := c.nodes[0]
		disk, logs, snaps := survivor.disk, survivor.logs, survivor.snaps
		c.history.forget()
		for _, n := range c.nodes {
			n.wipe()
			n.joinCluster(c.nodes...)
		}
		c.awaitID()
		survivor.stop()
		survivor.disk, survivor.logs, survivor.snaps = disk, logs, snaps
		c.history.forget()
		c.recoverAndStart(survivor)
		c.leaderOf(survivor).apply("b")
		c.expect("a", "b")
	})
}

// The blank servers have a leader by the time the survivor starts.
func TestBlankLeaderDoesNotOverwriteALateSurvivor(t *testing.T) {
	withAndWithoutIDs(t, func(t *testing.T, c *cluster) {
		survivor, others := c.loseTwoDisks()
		c.stopAll()
		for _, n := range others {
			n.recoverWith(true, c.configuration())
		}
		c.recoverAndStart(others...)
		if time.Sleep(4 * time.Second); others[0].leader() != "" {
			t.Error("the blank servers have not waited for a survivor")
		}
		c.leader()
		c.recoverAndStart(survivor)
		time.Sleep(time.Minute)
		survivor.expectState("old")
		c.leaderOf(others...).expectAdviceToKeepBoth(survivor)

		others[0].renew()
		others[1].renew()
		c.history.forget()
		c.expect("old")
	})
}

// The survivor wins, but stops before its snapshot has reached anybody.
func TestBlankLeaderDoesNotOverwriteASurvivorThatHasLed(t *testing.T) {
	withAndWithoutIDs(t, func(t *testing.T, c *cluster) {
		survivor, others := c.loseTwoDisks()
		c.net.Intercept(func(m rafttest.Message) error {
			if _, isSnapshot := m.Request.(*raft.InstallSnapshotRequest); isSnapshot {
				return errors.New("not now")
			}
			return nil
		})
		c.recoverAndStart(survivor)
		c.wait("the election", func() bool { return survivor.State() == raft.Leader })
		time.Sleep(100 * time.Millisecond)
		survivor.stop()
		c.net.Intercept(nil)
		c.history.forget()
		c.leaderOf(others...)
		survivor.start()
		time.Sleep(30 * time.Second)
		survivor.expectState("old")
	})
}

// The leader needs the new server, which gets the recovery's snapshot.
func TestSnapshotOfABlankLeaderIsNoData(t *testing.T) {
	bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		c.awaitID()
		c.stopAll()
		c.nodes[1].renew()
		c.recoverAndStart(c.nodes[0])
		c.must(c.leader().Barrier(0))
	})
}

// The member has a snapshot, but no command. The recovered server is blank, and needs it.
func TestSnapshotWithoutCommandsLocksNoMemberOut(t *testing.T) {
	bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		c.awaitID()
		blank, member := c.nodes[0], c.nodes[1]
		c.must(member.Snapshot())
		c.stopAll()
		blank.recoverWith(true, members(blank))
		blank.start()
		c.must(c.leader().Barrier(0))
		member.start()
		c.must(blank.AddVoter(member.id, member.addr, 0, 0))
		c.must(blank.Barrier(0))
	})
}

// The service may have filled its FSM without a command.
func TestRequestedSnapshotIsDataForAnotherCluster(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		survivor, others := c.loseTwoDisks()
		for _, n := range others {
			c.must(n.Snapshot())
			n.stop()
		}
		c.recoverAndStart(c.nodes...)
		time.Sleep(30 * time.Second)
		survivor.expectState("old")
		others[0].expectState()
	})
}

func TestSnapshotOfABlankLeaderIsNoDataAfterARestart(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		c.awaitID()
		c.stopAll()
		late := c.nodes[2]
		late.renew()
		late.fsm.restore.Hold()
		c.recoverAndStart(c.nodes[:2]...)
		c.wait("the snapshot", func() bool { list, _ := late.snaps.List(); return len(list) > 0 })
		time.AfterFunc(time.Second, late.fsm.restore.Release)
		late.restart()
		c.awaitID()
	})
}

func TestServersWithDataUnderDifferentIDsRefuseEachOther(t *testing.T) {
	for name, recovered := range map[string][]int{"the survivor is recovered": {0}, "the others are": {1, 2}, "all are": {0, 1, 2}} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				survivor, others := c.loseTwoDisks()
				c.leader().apply("new")
				c.converge()
				c.stopAll()
				for _, i := range recovered {
					c.nodes[i].recoverWith(true, c.configuration())
				}
				for range 2 {
					for _, n := range c.nodes {
						n.restart()
					}
					time.Sleep(15 * time.Second)
				}
				others[0].expectState("new")
				others[1].expectState("new")
				c.leaderOf(others...).expectAdviceToKeepBoth(survivor)

				c.history.forget()
				others[0].renew()
				others[1].renew()
				c.expect("old")
			})
		})
	}
}

// The other two run once without IDs, which leaves them with a provisional one. Their leader then
// names no ID until it has asked for it, and as a candidate only offers its own.
func TestServersWithAProvisionalIDDoNotOverwriteASurvivor(t *testing.T) {
	for name, running := range map[string]int{"their leader": 2, "one candidate": 1} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				survivor, others := c.loseTwoDisks()
				c.leader().apply("new")
				c.converge()
				for _, n := range others {
					n.forgetThatIDIsFinal()
					n.hurry()
					n.recoverWith(true, c.configuration())
				}
				c.recoverAndStart(survivor)
				c.recoverAndStart(others[:running]...)
				time.Sleep(30 * time.Second)
				survivor.expectState("old")
			})
		})
	}
}

// forgetThatIDIsFinal runs a server once without a cluster ID, and leaves it stopped.
func (n *node) forgetThatIDIsFinal() {
	n.stop()
	n.conf.ClusterIDDisabled = true
	n.c.isolate(n)
	n.start()
	time.Sleep(100 * time.Millisecond)
	n.stop()
	n.c.heal()
	n.conf.ClusterIDDisabled = false
}

// The member has been refused, and runs with ClusterIDDisabled. It alone has the last write.
func TestRecoveryAcceptsAMemberThatRanWithoutAnID(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		c.awaitID()
		member, others := c.nodes[0], c.nodes[1:]
		c.stopAll()
		c.history.forget()
		for _, n := range others {
			n.renew(c.nodes...)
		}
		c.leader().apply("a")
		member.conf.ClusterIDDisabled = true
		member.start()
		c.expect("a")
		lead := c.leader()
		lagging := c.others(member, lead)[0]
		lagging.stop()
		lead.apply("b")
		c.stopAll()
		member.conf.ClusterIDDisabled = false
		for _, n := range []*node{member, lagging} {
			n.recoverWith(true, members(member, lagging))
			n.start()
		}
		c.expect("a", "b")
	})
}

// One server has missed all commands, and another has lost its disk. They elect a leader.
func TestBlankServersWithTheSurvivorsIDFollowIt(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		c.awaitID()
		survivor, followers := c.split()
		followers[0].stop()
		survivor.apply("a")
		c.stopAll()
		c.history.forget()
		followers[1].renew(c.nodes...)
		followers[0].start()
		c.must(c.leader().Barrier(0))
		c.history.forget()
		c.recoverAndStart(survivor)
		c.leaderOf(survivor).apply("b")
		c.expect("a", "b")
	})
}

// The blank server needs the survivor's vote, has the newer log, and is a candidate already.
func TestSurvivorDoesNotElectABlankServer(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, config: func(c *raft.Config) { c.ClusterIDDisabled = true }}, func(t *testing.T, c *cluster) {
		survivor, others := c.loseTwoDisks()
		blank := others[0]
		c.stopAll()
		blank.conf.ElectionTimeout, blank.conf.HeartbeatTimeout, blank.conf.LeaderLeaseTimeout = 100*time.Millisecond, 100*time.Millisecond, 50*time.Millisecond
		blank.recoverWith(true, members(survivor, blank)) // twice, for the higher term
		for _, n := range []*node{blank, survivor} {
			n.recoverWith(true, members(survivor, blank))
			n.start()
			time.Sleep(10 * time.Second)
		}
		c.must(survivor.Barrier(0))
		c.expect("old")
	})
}

// The others have data but no cluster ID, so their leader names none while it waits for the survivor's.
func TestLeaderWithoutAnIDDoesNotOverwriteASurvivor(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		c.withOneWrite()
		c.stopAll()
		c.history.forget()
		survivor, others := c.nodes[0], c.nodes[1:]
		for _, n := range others {
			n.conf.ClusterIDDisabled = true
			n.renew(c.nodes...)
		}
		c.leader().apply("new", "newer", "newest")
		c.converge()
		for _, n := range others {
			n.stop()
			n.conf.ClusterIDDisabled = false
			n.recoverWith(true, c.configuration()) // twice, for the higher term
		}
		c.recoverAndStart(others...)
		c.leader()
		time.Sleep(time.Second)
		c.history.forget()
		c.recoverAndStart(survivor)
		time.Sleep(30 * time.Second)
		survivor.expectState("a")
		c.leaderOf(others...).expectAdviceToKeepBoth(survivor)
	})
}

// The first server has a command under an ID that the cluster has not kept.
func TestRecoveryDoesNotMakeAnOutdatedIDFinal(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		outdated, others := c.loseTwoDisks()
		outdated.forgetThatIDIsFinal()
		c.leaderOf(others...).apply("new")
		c.converge()
		c.stopAll()
		c.history.forget()
		c.recoverAndStart(c.nodes...)
		c.awaitID()
		c.expect("new")
	})
}

// Only the FSM has the state, so the snapshot that the recovery makes is not blank.
func TestServerThatHasLostOnlyItsLogIsNotBlank(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		c.withOneWrite()
		c.stopAll()
		for i, keepsState := range []bool{true, false} {
			n := c.nodes[i]
			last, _ := n.logs.LastIndex()
			if err := n.logs.DeleteRange(1, last); err != nil {
				t.Fatal(err)
			}
			n.conf.NoSnapshotRestoreOnStart = keepsState
			n.recoverWith(true, c.configuration())
			if record, _ := n.disk.Get([]byte("UnrestoredSnapshot")); strings.Contains(string(record), "\nblank 1@1") == keepsState {
				t.Errorf("with NoSnapshotRestoreOnStart=%v the record is %q", keepsState, record)
			}
		}
	})
}

// rejecting is a transport whose peers install snapshots and answer heartbeats, but reject all
// entries. Followers of hashicorp/raft do that if their logs are longer, and of another history.
type rejecting struct{ raft.Transport }

func (rejecting) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (r rejecting) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if req.PrevLogEntry == 0 && len(req.Entries) == 0 {
		return r.Transport.AppendEntries(id, to, req, resp)
	}
	time.Sleep(time.Millisecond)
	*resp = raft.AppendEntriesResponse{Term: req.Term, LastLog: 100, NoRetryBackoff: true}
	return nil
}

func TestApplyEndsIfFollowersRejectTheEntriesAfterASnapshot(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		survivor, _ := c.loseTwoDisks()
		survivor.wire = func(trans raft.Transport) raft.Transport { return rejecting{trans} }
		c.recoverAndStart(survivor)
		c.wait("a leader", func() bool { return survivor.State() == raft.Leader })
		c.want(survivor.Apply([]byte("lost"), 0), raft.ErrLeadershipLost)
	})
}
