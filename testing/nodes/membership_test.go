package nodes

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests changes of the membership.

func TestNodeMembership(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, _ := c.split()
		lead.apply("a")
		x := c.add()
		x.start()
		for _, step := range []struct {
			what   string
			change func(id raft.ServerID, addr raft.ServerAddress) raft.IndexFuture
			want   string // the new server's suffrage
		}{
			{"AddNonvoter", func(id raft.ServerID, addr raft.ServerAddress) raft.IndexFuture {
				return lead.AddNonvoter(id, addr, 0, 0)
			}, "Nonvoter"},
			{"AddVoter", func(id raft.ServerID, addr raft.ServerAddress) raft.IndexFuture { return lead.AddVoter(id, addr, 0, 0) }, "Voter"},
			{"AddNonvoter of a voter", func(id raft.ServerID, addr raft.ServerAddress) raft.IndexFuture {
				return lead.AddNonvoter(id, addr, 0, 0)
			}, "Voter"},
			{"DemoteVoter", func(id raft.ServerID, _ raft.ServerAddress) raft.IndexFuture { return lead.DemoteVoter(id, 0, 0) }, "Nonvoter"},
			{"RemoveServer", func(id raft.ServerID, _ raft.ServerAddress) raft.IndexFuture { return lead.RemoveServer(id, 0, 0) }, ""},
			{"RemoveServer again", func(id raft.ServerID, _ raft.ServerAddress) raft.IndexFuture { return lead.RemoveServer(id, 0, 0) }, ""},
		} {
			f := step.change(x.id, x.addr)
			c.must(f)
			if got := lead.GetConfiguration(); got.Index() != f.Index() || lead.AppliedIndex() < f.Index() {
				t.Errorf("%s: index %d, the configuration's %d, applied %d", step.what, f.Index(), got.Index(), lead.AppliedIndex())
			}
			if suffrage := lead.suffrage(x.id); suffrage != step.want {
				t.Errorf("%s: the server is %q, want %q", step.what, suffrage, step.want)
			}
			c.wait("all to know the configuration", func() bool {
				for _, n := range c.nodes {
					if n.GetConfiguration().Index() != f.Index() && step.want != "" {
						return false
					}
				}
				return true
			})
		}
	})
}

// heldFSM is an FSM that sleeps if a command is a duration, such as "20ms".
type heldFSM struct{ *journal }

func (f heldFSM) Apply(e *raft.Log) any {
	if d, err := time.ParseDuration(string(e.Data)); err == nil {
		time.Sleep(d)
	}
	return f.journal.Apply(e)
}

// Membership changes can be chained even if the FSM is busy: after one change, GetConfiguration
// returns an index that is a valid prevIndex for the next. A hung FSM blocks no change.
func TestNodeChainsChanges(t *testing.T) {
	prepare := func(n *node) { n.user = func(j *journal) raft.FSM { return heldFSM{j} } }
	bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
		lead, _ := c.split()
		lead.apply("a")
		for _, id := range []raft.ServerID{"x", "y", "z"} {
			lead.Apply([]byte("20ms"), 0)
			synctest.Wait()
			c.must(lead.AddNonvoter(id, raft.ServerAddress(id), lead.GetConfiguration().Index(), 0))
		}
		hung := lead.Apply([]byte("30s"), 0)
		synctest.Wait()
		removal := lead.RemoveServer("x", 0, 0)
		if c.must(removal); lead.AppliedIndex() >= removal.Index() {
			t.Error("the change has waited for a hung FSM")
		}
		if began := time.Now(); removal.Error() != nil || time.Since(began) > 0 {
			t.Error("a completed change waits for the FSM again")
		}
		c.must(hung)
		c.converge()
	})
}

// A new voter counts for the quorum at once: a cluster that has grown to four voters commits
// with three of them, but not with two.
func TestNodeAddedVoterCounts(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		x := c.add()
		x.start()
		c.must(lead.AddVoter(x.id, x.addr, 0, 0))
		followers[0].stop()
		lead.apply("with three of four")
		followers[1].stop()
		f := lead.Apply([]byte("with two of four"), 0)
		c.want(f, raft.ErrLeadershipLost)
		followers[0].start()
		c.leader().apply("with three again")
	})
}

// A membership change with a prevIndex succeeds only if prevIndex is the index of the latest
// configuration.
func TestNodePrevIndex(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		config := lead.GetConfiguration()
		c.must(config)
		prev := config.Index()
		if prev != 1 {
			t.Fatalf("the first configuration has index %d", prev)
		}
		x := lead.AddNonvoter("x", "x", prev, 0)
		c.must(x)
		err := outcome(lead.AddNonvoter("y", "y", prev, 0))
		if err == nil || !strings.Contains(err.Error(), "configuration changed since 1") {
			t.Errorf("outcome %v", err)
		}
		if lead.suffrage("y") != "" {
			t.Error("the server was added despite the outdated prevIndex")
		}
		c.must(lead.AddNonvoter("y", "y", x.Index(), 0))
		// GetConfiguration reports the change's index only once the FSM has applied the change.
		c.must(lead.Barrier(0))
		c.must(lead.AddNonvoter("z", "z", lead.GetConfiguration().Index(), 0))
	})
}

func TestNodeBadChanges(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		before := lead.LastIndex()
		for _, f := range []raft.Future{
			lead.AddVoter("", "x", 0, 0),
			lead.AddVoter("x", "", 0, 0),
			lead.AddVoter("x", followers[0].addr, 0, 0),
		} {
			if err := outcome(f); err == nil || !strings.Contains(err.Error(), "in configuration") {
				t.Errorf("outcome %v", err)
			}
		}
		if lead.LastIndex() != before {
			t.Error("something was appended")
		}
	})
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		for _, f := range []raft.Future{lead.RemoveServer(lead.id, 0, 0), lead.DemoteVoter(lead.id, 0, 0)} {
			if err := outcome(f); err == nil || !strings.Contains(err.Error(), "need at least one voter") {
				t.Errorf("the last voter: %v", err)
			}
		}
	})
}

// Membership changes are made one at a time (R8). A second change waits for the first to be
// committed. The wait is limited by the second call's timeout, or by a default if the call has no
// timeout.
func TestNodeOneChangeAtATime(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		for _, f := range followers {
			f.disk.gate.Hold() // heartbeats continue, but nothing is committed
		}
		first := lead.AddNonvoter("x", "x", 0, 0)
		start := time.Now()
		second := lead.AddNonvoter("y", "y", 0, 3*time.Second)
		forever := lead.AddNonvoter("z", "z", 0, 0)
		c.want(second, raft.ErrEnqueueTimeout)
		if took := time.Since(start); took != 3*time.Second {
			t.Errorf("took %v", took)
		}
		if lead.suffrage("x") == "" || lead.suffrage("y") != "" {
			t.Errorf("configuration %v", lead.GetConfiguration().Configuration())
		}
		c.want(forever, raft.ErrEnqueueTimeout)
		if lead.State() != raft.Leader {
			t.Fatal("the leader gave up")
		}
		for _, f := range followers {
			f.disk.gate.Release()
		}
		c.must(first)
		c.must(lead.AddNonvoter("y", "y", 0, 0))
		if lead.suffrage("z") != "" {
			t.Error("a change was made that had timed out")
		}
	})
}

// A new leader makes no membership change before it has committed an entry of its term.
// Otherwise two changes from different terms could be committed by majorities that do not
// overlap.
func TestNodeChangeWaitsForTerm(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		old, followers := c.split()
		old.apply("a")
		time.Sleep(time.Second) // all servers learn that the configuration is committed
		c.heartbeatsOnly()
		old.stop()
		lead := c.claimant(followers...)
		change := lead.AddNonvoter("x", "x", 0, 10*time.Second)
		time.Sleep(5 * time.Second)
		if lead.State() != raft.Leader || lead.suffrage("x") != "" {
			t.Errorf("%v has configuration %v", lead, lead.GetConfiguration().Configuration())
		}
		c.net.Intercept(nil)
		c.must(change)
	})
}

// A leader that removes itself keeps leading until the removal is committed. It then shuts down or
// becomes a follower.
func TestNodeLeaderRemovesItself(t *testing.T) {
	for _, shutdown := range []bool{true, false} {
		config := func(conf *raft.Config) { conf.ShutdownOnRemove = shutdown }
		bubble(t, options{config: config}, func(t *testing.T, c *cluster) {
			old := c.leader()
			old.apply("a")
			c.must(old.RemoveServer(old.id, 0, 0))
			want := raft.Follower
			if shutdown {
				want = raft.Shutdown
			}
			c.wait("the old leader to be "+want.String(), func() bool { return old.State() == want })
			lead := c.leaderOf(c.others(old)...)
			lead.apply("b")
			term := lead.CurrentTerm()
			time.Sleep(time.Minute)
			if lead.State() != raft.Leader || lead.CurrentTerm() != term || old.State() != want {
				t.Errorf("the removed server disturbs the cluster: it is %v, and the leader is %v with term %d, was %d", old, lead, lead.CurrentTerm(), term)
			}
			c.want(old.Apply(nil, 0), map[bool]error{true: raft.ErrRaftShutdown, false: raft.ErrNotLeader}[shutdown])
		})
	}
}

// A demoted leader steps down, and keeps running as a non-voter that receives the log.
func TestNodeDemotedLeader(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		old := c.leader()
		c.must(old.DemoteVoter(old.id, 0, 0))
		lead := c.leaderOf(c.others(old)...)
		lead.apply("a")
		c.expect("a")
		if old.State() != raft.Follower {
			t.Errorf("%v", old)
		}
		c.must(lead.AddVoter(old.id, old.addr, 0, 0))
		c.must(lead.LeadershipTransferToServer(old.id, old.addr))
	})
}

// A removed follower learns of its removal and does not campaign. A removed follower that
// could not be reached does not disturb the cluster.
func TestNodeRemovedFollower(t *testing.T) {
	for _, reachable := range []bool{true, false} {
		bubble(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
			lead, followers := c.split()
			gone := followers[0]
			if !reachable {
				c.isolate(gone)
			}
			c.must(lead.RemoveServer(gone.id, 0, 0))
			time.Sleep(10 * time.Second)
			if reachable && (gone.suffrage(gone.id) != "" || gone.State() != raft.Follower) {
				t.Errorf("the removed server is %v in %v", gone, gone.GetConfiguration().Configuration())
			}
			c.heal()
			lead = c.leader()
			term := lead.CurrentTerm()
			time.Sleep(time.Minute)
			if lead.State() != raft.Leader || lead.CurrentTerm() != term {
				t.Errorf("the removed server disturbs: %v has term %d, was %d", lead, lead.CurrentTerm(), term)
			}
			lead.apply("a")
			if got := gone.fsm.list(); len(got) != 0 {
				t.Errorf("the removed server got %q", got)
			}
		})
	}
}

// A server that is removed, wiped and added again within one term gets the whole log. The
// leader does not count the answers that the server gave before it was wiped.
func TestNodeRejoinInOneTerm(t *testing.T) {
	bubble(t, options{latency: 10 * time.Millisecond, sync: 10 * time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		term, away := lead.CurrentTerm(), followers[0]
		lead.fill(50)
		for range 5 {
			pending := lead.Apply([]byte("under way"), 0)
			c.must(lead.RemoveServer(away.id, 0, 0))
			c.must(pending)
			away.stop()
			away.wipe()
			away.start()
			c.must(lead.AddVoter(away.id, away.addr, 0, 0))
			// The wiped server has no entries yet, so it must not count towards this commit.
			lead.apply("more")
		}
		c.converge()
		if lead.CurrentTerm() != term {
			t.Errorf("term %d, want %d", lead.CurrentTerm(), term)
		}
		first, _ := away.disk.FirstIndex()
		last, _ := away.disk.LastIndex()
		if first != 1 || last != lead.LastIndex() {
			t.Errorf("the new server has %d to %d, want 1 to %d", first, last, lead.LastIndex())
		}
	})
}

// An uncommitted change that is overwritten leaves the earlier configuration in force.
func TestNodeChangeFallsBack(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		old := c.leader()
		c.isolate(old)
		f := old.AddVoter("x", "x", 0, 0)
		c.wait("the change to be in force", func() bool { return old.suffrage("x") != "" })
		c.want(f, raft.ErrLeadershipLost)
		c.leaderOf(c.others(old)...).apply("a")
		c.heal()
		c.expect("a")
		if old.suffrage("x") != "" || old.GetConfiguration().Index() != 1 {
			t.Errorf("configuration %d: %v", old.GetConfiguration().Index(), old.GetConfiguration().Configuration())
		}
	})
}

// A voter with a stale configuration votes for a candidate with a newer log, even if the candidate
// is not in that configuration.
func TestNodeVoterWithStaleConfiguration(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		stale := followers[0]
		stale.stop()
		x := c.add()
		x.start()
		c.must(lead.AddVoter(x.id, x.addr, 0, 0))
		c.converge()
		// Only the new server gets the next entry. After the leader stops, three of the four voters
		// remain: the new server, the server with the stale configuration, and a server whose log
		// is shorter than the new server's.
		c.cut(lead, followers[1])
		before := lead.LastIndex()
		lead.Apply([]byte("a"), 0)
		c.wait("the new server to have it", func() bool { return x.LastIndex() > before })
		lead.stop()
		c.heal()
		stale.start()
		if next := c.leader(); next != x {
			t.Errorf("%s leads, want %s", next.id, x.id)
		}
		c.expect("a")
	})
}

// A server that moves is reached at its new address.
func TestNodeAddressChange(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		mover := followers[0]
		mover.stop()
		mover.addr = "new-address"
		mover.start()
		c.must(lead.AddVoter(mover.id, mover.addr, 0, 0))
		lead.apply("a")
		c.expect("a")
		c.must(lead.LeadershipTransferToServer(mover.id, mover.addr))
		c.wait("the others to know the address", func() bool { return lead.leader() == mover.addr })
	})
}

// A membership change completes when it is committed, however busy the FSM is. The call waits
// for the FSM only if the FSM is a ConfigurationStore.
func TestNodeChangeWithBusyFSM(t *testing.T) {
	for _, told := range []bool{false, true} {
		prepare := func(n *node) {
			if told {
				n.user = func(j *journal) raft.FSM { return configurable{j} }
			}
		}
		bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
			lead := c.leader()
			before := lead.GetConfiguration().Index()
			lead.fsm.apply.Hold()
			lead.Apply([]byte("busy"), 0)
			f := lead.AddNonvoter("x", "nowhere", 0, 0)
			if done := outcome(f) == nil; done == told {
				t.Errorf("the FSM is a ConfigurationStore: %t, the call returned: %t; want exactly one to be true", told, done)
			}
			// GetConfiguration reports the index of the last applied configuration. A change that
			// passes this index as prevIndex must fail, because a newer change is waiting to be
			// applied.
			if index := lead.GetConfiguration().Index(); index != before || index > lead.AppliedIndex() {
				t.Errorf("the configuration's index is %d, was %d, applied is %d", index, before, lead.AppliedIndex())
			}
			if err := outcome(lead.RemoveServer("x", before, time.Second)); err == nil {
				t.Error("a change with an outdated prevIndex was made")
			}
			lead.fsm.apply.Release()
			c.must(f)
			if index := lead.GetConfiguration().Index(); index != f.Index() && told {
				t.Errorf("the configuration's index is %d, want %d", index, f.Index())
			}
		})
	}
}

type configurable struct{ *journal }

func (configurable) StoreConfiguration(uint64, raft.Configuration) {}

// RecoverCluster works without an FSM on a server that has a term but no entries, and other
// servers can then join it.
func TestNodeRecoveredFromATerm(t *testing.T) {
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		n := c.nodes[0]
		n.stop()
		n.wipe()
		if err := errors.Join(n.disk.SetUint64([]byte("CurrentTerm"), 3),
			raft.RecoverCluster(n.conf, nil, n.logs, n.disk, n.snaps, c.net.Join(n.addr), c.configuration())); err != nil {
			t.Fatal(err)
		}
		n.start()
		c.leader().apply("a")
		second := c.add()
		second.start()
		c.must(n.AddVoter(second.id, second.addr, 0, 0))
		c.expect("a")
	})
}

// A voter that answers heartbeats but gets no entries does not count for a removal. The leader
// refuses to remove the only voter that it can commit with, and removes the other.
func TestVoterWithoutEntriesDoesNotCount(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		starved, working := followers[0], followers[1]
		c.net.Intercept(func(m rafttest.Message) error {
			if r, ok := m.Request.(*raft.AppendEntriesRequest); ok && r.PrevLogEntry > 0 && m.To == starved.addr {
				return errors.New("the packet is too large")
			}
			return nil
		})
		lead.apply("a")
		c.wait("the leader to report the voter", func() bool {
			return slices.ContainsFunc(lead.Status().Problems, func(p raft.Problem) bool {
				return p.Server == starved.id && p.Condition == "no_entries"
			})
		})
		c.want(lead.RemoveServer(working.id, 0, 0), raft.ErrNoEffect)
		c.must(lead.RemoveServer(starved.id, 0, 0))
		lead.apply("b")
	})
}

// Together the changes take longer than the default timeout of each.
func TestChangeWithoutATimeoutWaitsForThoseAhead(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, sync: 250 * time.Millisecond}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		var changes []raft.Future
		for range 50 {
			changes = append(changes, lead.AddNonvoter("x", "addr-x", 0, 0))
		}
		for _, f := range changes {
			c.must(f)
		}
	})
}
