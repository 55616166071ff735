package nodes

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests what happens to the other servers after RecoverCluster.

// recoverFirst stops a cluster that has applied "x", and continues with its first server alone.
func (c *cluster) recoverFirst() (survivor *node, id raft.ClusterID) {
	c.agreedID()
	c.stopAll()
	survivor = c.nodes[0]
	survivor.recoverWith(false, members(survivor))
	survivor.start()
	return survivor, c.agreedID()
}

// addEmpty adds a new server as a voter.
func (c *cluster) addEmpty() *node {
	n := c.add()
	n.start()
	c.must(c.leader().AddVoter(n.id, n.addr, 0, 0))
	return n
}

// expectRefused starts a server, and fails the test unless the server keeps its cluster ID and its
// log.
func (n *node) expectRefused() {
	n.c.t.Helper()
	n.start()
	before := n.Status()
	time.Sleep(time.Minute)
	if s := n.Status(); s.Cluster != before.Cluster || s.LastIndex != before.LastIndex || s.Leader.ID != "" {
		n.c.t.Errorf("%s had the ID %v and %d entries, and now has the status %+v", n.id, before.Cluster, before.LastIndex, s)
	}
	n.stop()
}

func TestRecalledMemberVotesForTheRestartedSurvivor(t *testing.T) {
	for _, noPreVote := range []bool{false, true} {
		bubble(t, options{config: func(c *raft.Config) { c.PreVoteDisabled = noPreVote }}, func(t *testing.T, c *cluster) {
			a, id := c.recoverFirst()
			b := c.nodes[1]
			c.must(a.AddVoter(b.id, b.addr, 0, 0))
			a.restart()
			b.start()
			c.expectID(id)
			c.nodes[2].expectRefused()
		})
	}
}

// The later leader has joined after the recovery and after the addition, by a snapshot.
func TestAnyLaterLeaderTakesARecalledMemberBack(t *testing.T) {
	bubble(t, options{config: trailing(0)}, func(t *testing.T, c *cluster) {
		a, id := c.recoverFirst()
		b := c.nodes[1]
		c.must(a.AddNonvoter(b.id, b.addr, 0, 0))
		c.must(a.Snapshot())
		c.addEmpty()
		c.addEmpty()
		c.settle()
		a.stop()
		restartAs(false, c.running()...)
		c.leader()
		b.start()
		c.expectID(id)
	})
}

func TestRecallEnds(t *testing.T) {
	for name, end := range map[string]func(c *cluster, a, b *node){
		"the member has followed": func(c *cluster, _, b *node) {
			b.start()
			c.settle()
			b.stop()
		},
		"the member is removed, and joins empty": func(c *cluster, a, b *node) {
			c.must(a.RemoveServer(b.id, 0, 0))
			b.start()
			if err := a.AddServer(soon(c.t), b.id, b.addr); err != nil {
				c.t.Fatal(err)
			}
			b.stop()
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{}, func(t *testing.T, c *cluster) {
				a, _ := c.recoverFirst()
				b := c.nodes[1]
				c.addEmpty()
				next := c.addEmpty()
				old := *b
				b.wipe()
				c.must(a.AddNonvoter(b.id, b.addr, 0, 0))
				end(c, a, b)
				time.Sleep(time.Second)
				c.must(a.LeadershipTransferToServer(next.id, next.addr))
				b.disk, b.logs, b.snaps = old.disk, old.logs, old.snaps
				b.expectRefused()
			})
		})
	}
}

func TestRecallCoversOnlyTheFormerID(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		a, _ := c.recoverFirst()
		b := c.nodes[1]
		c.must(a.AddVoter(b.id, b.addr, 0, 0))
		a.restart()
		b.recoverWith(false, members(b))
		b.start()
		id := c.leaderOf(b).Status().Cluster
		time.Sleep(time.Minute)
		if s := b.Status(); s.Cluster != id || s.Role != raft.RoleLeader || a.State() == raft.Leader {
			t.Errorf("the server with a third ID has the status %+v", s)
		}
	})
}

// recoverApart stops a cluster that has applied "x", and recovers two servers with an FSM, each
// alone.
func (c *cluster) recoverApart() (a, b *node) {
	c.agreedID()
	c.stopAll()
	for _, n := range c.nodes[:2] {
		n.recoverWith(true, members(n))
		n.start()
		c.leaderOf(n)
	}
	return c.nodes[0], c.nodes[1]
}

// Either server may have drawn the higher term, so these tests try both directions.
func inBothDirections(t *testing.T, test func(t *testing.T, c *cluster, adder, added *node)) {
	for _, isAdderAhead := range []bool{false, true} {
		t.Run(fmt.Sprint("adder ahead=", isAdderAhead), func(t *testing.T) {
			bubble(t, options{}, func(t *testing.T, c *cluster) {
				a, b := c.recoverApart()
				if (a.CurrentTerm() > b.CurrentTerm()) != isAdderAhead {
					a, b = b, a
				}
				if distance := max(a.CurrentTerm(), b.CurrentTerm()) - min(a.CurrentTerm(), b.CurrentTerm()); distance < 32 {
					t.Skipf("the draws are only %d apart, which happens once in 30,000 runs", distance)
				}
				test(t, c, a, b)
			})
		})
	}
}

func TestServersThatWereRecoveredApartStayApart(t *testing.T) {
	inBothDirections(t, func(t *testing.T, c *cluster, a, b *node) {
		write := func(n *node) {
			c.history.forget()
			c.leaderOf(n).apply(string(n.id), string(n.id), string(n.id))
		}
		write(a)
		write(b)
		c.must(a.AddVoter(b.id, b.addr, 0, 0))
		time.Sleep(time.Minute)
		if text := a.Status().Members[1].Replication.LastError; !strings.Contains(text, "recovered separately") {
			t.Errorf("the leader reports %q", text)
		}
		c.must(a.RemoveServer(b.id, 0, 0))
		c.must(a.AddNonvoter(b.id, b.addr, 0, 0))
		for _, n := range []*node{b, a, b, a} {
			c.history.forget()
			n.restart()
			write(n)
			time.Sleep(10 * time.Second)
		}
		if slices.Contains(b.fsm.list(), string(a.id)) {
			t.Errorf("%s has %q, and %s has %q", a.id, a.fsm.list(), b.id, b.fsm.list())
		}
	})
}

func TestServerThatWasRecoveredAloneJoinsIfItHasTakenNoWrites(t *testing.T) {
	inBothDirections(t, func(t *testing.T, c *cluster, a, b *node) {
		a.apply("a")
		_ = outcome(a.AddVoter(b.id, b.addr, 0, 0)) // the added server's term may depose the leader
		c.expect("x", "a")
		c.settle()
	})
}

func TestServersThatWereRecoveredWithOneListFormACluster(t *testing.T) {
	bubble(t, options{config: version(2)}, func(t *testing.T, c *cluster) {
		id := c.agreedID()
		if err := c.leader().require(2); err != nil {
			t.Fatal(err)
		}
		c.converge()
		c.stopAll()
		for _, n := range c.nodes {
			n.recoverWith(true, c.configuration())
			n.start()
		}
		slices.SortFunc(c.nodes, func(a, b *node) int { return int(a.CurrentTerm()) - int(b.CurrentTerm()) })
		last := c.nodes[2]
		last.stop()
		c.leader().apply("a")
		last.start()
		c.expect("x", "a")
		c.expectID(id)
		for _, n := range c.nodes {
			if v := n.Status().RequiredVersion; v != 2 {
				t.Errorf("%s requires version %d after the recovery", n.id, v)
			}
		}
	})
}

// expectNoRead fails the test if a linearizable read completes on a server that only heartbeats
// reach after the call of connect.
func (c *cluster) expectNoRead(n *node, connect func()) {
	c.heartbeatsOnly()
	connect()
	c.wait("the leader", func() bool { return n.leader() != "" && n.State() == raft.Follower })
	if _, err := n.ReadIndex(soon(c.t)); err == nil {
		c.t.Errorf("ReadIndex succeeds on the state %q", n.fsm.list())
	}
}

func TestServerThatMissedARecoveryHidesItsState(t *testing.T) {
	need.Slow(t)
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		leftOut, followers := c.split()
		survivor := followers[0]
		survivor.stop()
		leftOut.fill(10)
		followers[1].stop()
		c.isolate(leftOut)
		c.history.forget()
		survivor.recoverWith(true, members(survivor))
		survivor.start()
		c.leaderOf(survivor).apply("new")
		c.must(survivor.AddNonvoter(leftOut.id, leftOut.addr, 0, 0))
		c.expectNoRead(leftOut, c.heal)
		leftOut.expectHidden()
		c.net.Intercept(nil)
		if _, err := leftOut.ReadIndex(soon(t)); err != nil || !slices.Equal(leftOut.fsm.list(), []string{"new"}) {
			t.Errorf("ReadIndex returns %v on the state %q", err, leftOut.fsm.list())
		}
	})
}

func TestReadWaitsForADisputeThatIsNotFoundYet(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		keeper, followers := c.split()
		c.isolate(followers[0])
		keeper.fill(10)
		c.isolate(keeper)
		followers[1].stop()
		followers[1].wipe()
		followers[1].bootstrap(c.configuration())
		c.heal()
		c.isolate(keeper)
		followers[1].start()
		c.history.forget()
		c.leaderOf(followers...).apply("later")
		c.converge(followers...)
		c.expectNoRead(keeper, c.heal)
	})
}

func TestAdmittedServerVotesAfterAMissedRecovery(t *testing.T) {
	for _, isAdmissionLost := range []bool{false, true} {
		bubble(t, options{}, func(t *testing.T, c *cluster) {
			c.settle()
			lead, followers := c.split()
			survivor := followers[0]
			if isAdmissionLost {
				survivor.stop()
			}
			lead.fill(20)
			late := c.add()
			late.joinCluster(lead, followers[1], late)
			c.wait("the vote", func() bool { return lead.suffrage(late.id) == "Voter" })
			c.settle()
			c.stopAll()
			c.history.forget()
			survivor.recoverWith(true, members(survivor))
			survivor.start()
			c.must(c.leader().AddVoter(late.id, late.addr, 0, 0))
			late.start()
			c.settle()
			// The second recovery replaces the configuration that has added the server.
			if !isAdmissionLost {
				c.stopAll()
				survivor.recoverWith(true, members(survivor, late))
				late.start()
				survivor.start()
				c.settle()
			}
			c.stopAll()
			restartAs(false, survivor, late)
			c.settle()
		})
	}
}

func TestRequiredVersionSurvivesARecovery(t *testing.T) {
	for _, hasFSM := range []bool{false, true} {
		bubble(t, options{config: version(2)}, func(t *testing.T, c *cluster) {
			a, b := c.nodes[0], c.nodes[1]
			if err := a.require(2); err != nil {
				t.Fatal(err)
			}
			c.settle()
			c.stopAll()
			a.recoverWith(hasFSM, members(a))
			a.start()
			b.start()
			c.must(c.leaderOf(a).AddVoter(b.id, b.addr, 0, 0))
			c.settle()
			c.stopAll()
			for _, n := range []*node{a, b} {
				if n.conf.Version = 1; !errors.Is(n.tryStart(), raft.ErrOldVersion) {
					t.Errorf("%s starts with a version below the required one", n.id)
				}
			}
		})
	}
}

// Some services recover a server by their own code, which writes a snapshot and deletes the log.
func TestNoLogLineAdvisesToEmptyASurvivor(t *testing.T) {
	for _, size := range []int{1, 3} {
		bubble(t, options{size: size}, func(t *testing.T, c *cluster) {
			c.settle()
			n := c.nodes[0]
			c.must(n.Snapshot())
			last := n.LastIndex()
			c.stopAll()
			if err := errors.Join(n.disk.DeleteRange(1, last), n.disk.Set([]byte("UnrestoredSnapshot"), nil)); err != nil {
				t.Fatal(err)
			}
			var said bytes.Buffer
			n.conf.Logger = hclog.New(&hclog.LoggerOptions{Output: &said, Level: hclog.Error})
			n.start()
			n.stop()
			if text := said.String(); !strings.Contains(text, "keep this server's files") || strings.Contains(text, "empty") ||
				strings.Contains(text, "remove this server") != (size > 1) {
				t.Errorf("one of %d servers logs %q", size, text)
			}
		})
	}
}

// leftovers sends entries the way a hashicorp/raft leader does that has kept uncommitted ones.
type leftovers struct {
	from, to *node
	term     uint64
}

// send sends one command of the term entryTerm, and reports whether the follower acknowledges it.
func (l leftovers) send(prev, prevTerm, entryTerm uint64) bool {
	req := &raft.AppendEntriesRequest{
		ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(l.from.id), Addr: []byte(l.from.addr),
		Term: l.term, PrevLogEntry: prev, PrevLogTerm: prevTerm, LeaderCommitIndex: prev + 100,
		Entries: []*raft.Log{{Index: prev + 1, Term: entryTerm, Data: []byte("never committed")}},
	}
	resp := new(raft.AppendEntriesResponse)
	return l.to.c.net.Join("hashicorp").AppendEntries(l.to.id, l.to.addr, req, resp) == nil && resp.Success
}

// fallBehind has a nonvoter apply "a" in the term 3, and miss "b" in the term 4. The result sends
// it the requests of a leader of the term 4.
func (c *cluster) fallBehind() leftovers {
	lead, n := c.leader(), c.add()
	n.start()
	c.must(lead.AddNonvoter(n.id, n.addr, 0, 0))
	c.must(lead.LeadershipTransfer())
	c.leader().apply("a")
	c.converge()
	c.net.Intercept(func(m rafttest.Message) error {
		if m.To == n.addr && m.From != "hashicorp" {
			return errors.New("not now")
		}
		return nil
	})
	c.must(c.leader().LeadershipTransfer())
	lead = c.leader()
	lead.apply("b")
	return leftovers{lead, n, lead.CurrentTerm()}
}

func TestLeftoversLockNobodyOut(t *testing.T) {
	for name, receive := range map[string]func(l leftovers, last, term uint64) bool{
		"they contradict committed entries": func(l leftovers, last, term uint64) bool {
			return l.send(last, term-1, term-1) && l.send(last+1, term-1, term-1) && l.to.LastIndex() == last
		},
		"they are applied": func(l leftovers, last, term uint64) bool { return l.send(last, term, term) },
		"they are applied before a restart": func(l leftovers, last, term uint64) bool {
			defer l.to.restart()
			return l.send(last, term, term)
		},
	} {
		for _, isCompacted := range []bool{false, true} {
			t.Run(fmt.Sprint(name, "/compacted=", isCompacted), func(t *testing.T) {
				bubble(t, options{config: func(c *raft.Config) { c.TrailingLogs, c.RestoreCommittedLogs = 0, true }}, func(t *testing.T, c *cluster) {
					l := c.fallBehind()
					l.to.fsm.history = &history{commands: map[uint64]string{}}
					if !receive(l, l.to.LastIndex(), l.to.CurrentTerm()) {
						t.Error("the follower holds the leader up, which then never sends its snapshot")
					}
					for _, n := range c.others(l.to) {
						if isCompacted {
							c.must(n.Snapshot())
						}
					}
					c.must(c.leader().LeadershipTransfer())
					c.net.Intercept(nil)
					c.expect("a", "b")
				})
			})
		}
	}
}

// A hashicorp/raft leader has won with the uncommitted entries of an earlier term, after a majority
// has lost its data. It goes on to an entry of its own term, which leftovers never do.
func TestTrueDisputeWithAHashicorpLeader(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		l := c.fallBehind()
		last, term := l.to.LastIndex(), l.to.CurrentTerm()
		if l.send(last, term-1, term-1); l.send(last+1, term-1, l.term) || l.to.Status().DisputedIndex != last {
			t.Errorf("the follower has the status %+v", l.to.Status())
		}
	})
}
