package nodes

import (
	"context"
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

// This file tests machines that boot again after another one has got their server ID, and the moves
// that must be told from that (R33).

// shortLogs describes a cluster in which a snapshot empties the log.
var shortLogs = options{latency: time.Millisecond, config: func(conf *raft.Config) { conf.TrailingLogs = 0 }}

// successor starts an empty server with n's ID at a new address.
func (n *node) successor() *node {
	next := n.c.add()
	next.id, next.conf.LocalID = n.id, n.id
	next.start()
	return next
}

// replace has the leader n remove a server, and add an empty one with the same ID.
func (n *node) replace(old *node) *node {
	n.c.t.Helper()
	n.c.must(n.RemoveServer(old.id, 0, 0))
	next := old.successor()
	n.c.must(n.AddVoter(next.id, next.addr, 0, 0))
	n.c.converge(n.c.others(old)...)
	return next
}

// compactAll writes a command, and has all running servers take a snapshot.
func (c *cluster) compactAll() {
	c.t.Helper()
	c.leader().apply("before the snapshot")
	c.converge()
	for _, n := range c.running() {
		c.must(n.Snapshot())
	}
}

// force recovers a stopped server with the given members, as a file peers.json does.
func (n *node) force(members ...*node) {
	n.c.t.Helper()
	var list raft.Configuration
	for _, m := range members {
		list.Servers = append(list.Servers, raft.Server{ID: m.id, Address: m.addr})
	}
	_, trans := raft.NewInmemTransport(n.addr)
	if err := raft.RecoverCluster(n.conf, &journal{id: n.id, history: n.c.history}, n.logs, n.disk, n.snaps, trans, list); err != nil {
		n.c.t.Fatal(err)
	}
}

// refusal returns why a server keeps refusing another, or "".
func (n *node) refusal() string {
	for _, p := range n.Status().Problems {
		if p.Condition == "stranger" {
			return p.Error
		}
	}
	return ""
}

// awaitRefusal waits until n reports that the other server may have been replaced.
func (n *node) awaitRefusal(of *node) {
	n.c.t.Helper()
	n.c.wait(fmt.Sprintf("%s to refuse the server at %s", n.id, of.addr), func() bool {
		return strings.Contains(n.refusal(), fmt.Sprintf("the server at %s claims", of.addr)) && strings.Contains(n.refusal(), "replaced")
	})
}

func TestReplacedMachineStaysOut(t *testing.T) {
	// Each history begins with old as the leader, stops it, and returns its successor.
	for name, history := range map[string]func(c *cluster, old *node) *node{
		"removed and added": func(c *cluster, old *node) *node {
			old.stop()
			return c.leader().replace(old)
		},
		"given another address": func(c *cluster, old *node) *node {
			old.stop()
			next := old.successor()
			c.must(c.leader().AddVoter(next.id, next.addr, 0, 0))
			return next
		},
		"it has stored its removal": func(c *cluster, old *node) *node {
			c.must(old.RemoveServer(old.id, 0, 0))
			old.stop()
			next := old.successor()
			c.must(c.leader().AddVoter(next.id, next.addr, 0, 0))
			return next
		},
		"its log ends with an uncommitted configuration at a higher index": func(c *cluster, old *node) *node {
			c.isolate(old)
			for range 50 {
				old.Apply([]byte("lost"), 0)
			}
			c.wait("the commands", func() bool { return old.Status().LastIndex > 50 })
			c.want(old.AddNonvoter("x", "addr-x", 0, 0), raft.ErrLeadershipLost)
			old.stop()
			c.heal()
			return c.leader().replace(old)
		},
		"it has only a snapshot, and has missed a recovery": func(c *cluster, old *node) *node {
			c.compactAll()
			survivors := c.others(old)
			for _, n := range c.running() {
				n.stop()
			}
			next := old.successor()
			for _, n := range survivors {
				n.force(survivors[0], survivors[1], next)
				n.start()
			}
			return next
		},
	} {
		for _, since := range []string{"nothing", "a snapshot and a restart"} {
			for _, suffix := range []raft.ServerAddress{"", "-moved"} {
				t.Run(fmt.Sprintf("%s/%s since/address%s", name, since, suffix), func(t *testing.T) {
					bubble(t, shortLogs, func(t *testing.T, c *cluster) {
						old := c.leader()
						old.apply("a")
						c.converge()
						next := history(c, old)
						c.leader().apply("b")
						c.converge()
						if since != "nothing" {
							c.compactAll()
							for _, n := range c.running() {
								n.restart()
							}
						}
						next.stop()
						lead := c.leader()
						old.addr += suffix
						old.start()
						lead.awaitRefusal(old)
						next.start()
						lead.apply("c")
						c.converge(c.others(old)...)
						if !lead.knows(next) || slices.Contains(old.fsm.list(), "b") {
							t.Errorf("the old machine has applied %q, and the members are %v", old.fsm.list(), lead.Status().Members)
						}
					})
				})
			}
		}
	}
}

// A follower that has not heard of the replacement passes the old machine's announcement on. The
// leader asks that machine itself.
func TestLeaderTrustsNoFollowerOnAMove(t *testing.T) {
	bubble(t, options{size: 5, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		c.converge()
		old, late := followers[0], followers[1]
		old.stop()
		moved := old.addr + "-moved"
		c.net.Intercept(func(m rafttest.Message) error {
			r, isAppend := m.Request.(*raft.AppendEntriesRequest)
			if isAppend && m.To == late.addr && len(r.Entries) > 0 || m.From == moved && m.To != late.addr {
				return errors.New("not now")
			}
			return nil
		})
		c.must(lead.RemoveServer(old.id, 0, 0))
		next := old.successor()
		c.must(lead.AddVoter(next.id, next.addr, 0, 0))
		next.stop()
		old.addr = moved
		old.start()
		if lead.awaitRefusal(old); !lead.votesAt(next) {
			t.Errorf("the members are %v", lead.Status().Members)
		}
	})
}

// A new disk takes over a member's ID and address, and the old machine boots elsewhere. The network
// then splits, so that each side has one other voter and one of the two machines.
func TestOldMachineMakesNoSecondMajority(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		c.converge()
		old, other := followers[0], followers[1]
		old.stop()
		next := c.add()
		next.id, next.conf.LocalID, next.addr = old.id, old.id, old.addr
		next.start()
		lead.apply("b")
		c.converge()
		old.addr += "-moved"
		c.net.Partition([]raft.ServerAddress{lead.addr, next.addr}, []raft.ServerAddress{other.addr, old.addr})
		old.start()
		lead.apply("c")
		if time.Sleep(time.Minute); other.State() == raft.Leader || old.State() == raft.Leader {
			t.Error("both sides have a leader")
		}
	})
}

// Without pre-votes the old machine raises its term, and asks for votes under the leader's ID.
func TestReplacedMachineDoesNotDeposeItsSuccessor(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		c.converge()
		old := followers[0]
		old.stop()
		next := lead.replace(old)
		c.must(lead.LeadershipTransferToServer(next.id, next.addr))
		term := c.leaderOf(next).CurrentTerm()
		old.conf.PreVoteDisabled = true
		old.start()
		c.wait("many campaigns", func() bool { return old.CurrentTerm() > term+10 })
		if next.State() != raft.Leader || next.CurrentTerm() != term {
			t.Errorf("the successor has led term %d, and is %v in term %d", term, next.State(), next.CurrentTerm())
		}
	})
}

// The old machine was only cut off, and still knows the leader. Its calls arrive under the member's
// ID, beside those of the member.
func TestCallsOfAReplacedMachineDoNoHarm(t *testing.T) {
	comparing(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster, digests map[*node]*digestSettings) {
		lead, followers := c.split()
		c.converge()
		old := followers[0]
		patient := old.ReloadableConfig()
		patient.HeartbeatTimeout, patient.ElectionTimeout = time.Minute, time.Minute
		if err := old.ReloadConfig(patient); err != nil {
			t.Fatal(err)
		}
		digests[old].isWrong.Store(true)
		c.net.Intercept(func(m rafttest.Message) error {
			if _, ok := m.Request.(*raft.AppendEntriesRequest); ok && m.To == old.addr {
				return errors.New("cut off")
			}
			return nil
		})
		next := lead.replace(old)
		for range 2 {
			if _, _, err := next.Propose(t.Context(), []byte("new")); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			if _, _, err := old.Propose(ctx, []byte("old")); err == nil || errors.Is(err, raft.ErrNoEffect) {
				t.Errorf("a write on the old machine ends with %v, want an unknown outcome", err)
			}
		}
		if got := c.converge(c.others(old)...); !slices.Equal(got, []string{"new", "old", "new", "old"}) {
			t.Errorf("the members have applied %q", got)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := old.ReadIndex(ctx); err == nil {
			t.Error("the old machine serves a read")
		}
		next.stop()
		lead.compare()
		if n := digests[old].captured.Load(); n > 0 || len(lead.Status().Comparison.Diverged) > 0 {
			t.Errorf("the old machine has taken part in the comparison: %+v", lead.Status().Comparison)
		}
	})
}

func TestReplacedMachineIsNotAdmitted(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		old := followers[0]
		old.stop()
		next := lead.replace(old)
		next.stop()
		old.wipe()
		old.joinCluster(lead, followers[1], old)
		if err := lead.AddServer(t.Context(), old.id, old.addr); !errors.Is(err, raft.ErrNoEffect) {
			t.Errorf("AddServer returns %v", err)
		}
		if time.Sleep(time.Minute); !lead.knows(next) || old.LastIndex() > 0 {
			t.Errorf("the old machine has %d entries, and the members are %v", old.LastIndex(), lead.Status().Members)
		}
	})
}

// visit moves a follower, and stops it once the leader n has recorded that. The follower stores
// nothing meanwhile.
func (n *node) visit(mover *node) {
	n.c.t.Helper()
	n.c.net.Intercept(func(m rafttest.Message) error {
		if r, ok := m.Request.(*raft.AppendEntriesRequest); ok && len(r.Entries) > 0 && strings.HasSuffix(string(m.To), "-moved") {
			return errors.New("not now")
		}
		return nil
	})
	move(mover)
	n.c.wait("the record of the move", func() bool { return n.knows(mover) })
	mover.stop()
	n.c.net.Intercept(nil)
}

func TestMoverThatIsBehindIsFound(t *testing.T) {
	for name, history := range map[string]func(c *cluster, lead, mover *node){
		"it has missed the records of two moves, and a snapshot": func(c *cluster, lead, mover *node) {
			lead.visit(mover)
			lead.visit(mover)
			c.compactAll()
		},
		"it has missed a new member, and a snapshot": func(c *cluster, lead, mover *node) {
			mover.stop()
			c.must(lead.AddNonvoter("x", "addr-x", 0, 0))
			c.compactAll()
		},
		"it has a new disk, and has not yet copied the record of an earlier move": func(c *cluster, lead, mover *node) {
			lead.fill(200)
			move(mover)
			c.wait("the record of the move", func() bool { return mover.knows(mover) })
			mover.stop()
			mover.wipe()
			address := mover.addr // the field changes at the next move
			c.net.Intercept(func(m rafttest.Message) error {
				if r, ok := m.Request.(*raft.AppendEntriesRequest); ok && m.To == address && r.PrevLogEntry > 0 && r.PrevLogEntry < 200 {
					return errors.New("not now")
				}
				return nil
			})
			mover.joinCluster(c.nodes...)
			c.wait("a part of the log", func() bool { return mover.LastIndex() > 1 && lead.suffrage(mover.id) == "Staging" })
			time.Sleep(time.Second) // the answer to the admission is stored
			if mover.stop(); mover.knows(mover) {
				c.t.Fatal("the server has copied too much")
			}
			c.net.Intercept(nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			opts := options{latency: time.Millisecond, config: func(conf *raft.Config) { conf.TrailingLogs = 1 }}
			bubble(t, opts, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				lead.apply("a")
				c.converge()
				history(c, lead, followers[0])
				move(followers[0])
				c.wait("a leader with the new address", func() bool { return c.leader().knows(followers[0]) })
			})
		})
	}
}

// A directory is copied to move a server. Once the copy has its vote, the original stays out.
func TestOriginalOfAMovedServerStaysOut(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		c.converge()
		original := followers[0]
		original.stop()
		copied := original.copy()
		copied.start()
		c.wait("the record of the move", func() bool { return copied.votesAt(copied) })
		lead.apply("b")
		c.converge()
		copied.stop()
		original.start()
		lead.awaitRefusal(original)
	})
}

// A refusal is logged once a minute, but the status must not name an address that the server has
// left.
func TestRefusalNamesTheLatestAddress(t *testing.T) {
	need.Slow(t)
	for _, didMemberAnswer := range []bool{false, true} {
		bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
			lead, followers := c.split()
			old := followers[0]
			lead.apply("a")
			c.converge()
			old.stop()
			member := lead.replace(old)
			if !didMemberAnswer {
				member.stop()
			}
			move(old)
			c.wait("a refusal", func() bool { return lead.refusal() != "" })
			member.stop()
			move(old)
			began := time.Now()
			lead.awaitRefusal(old)
			if took := time.Since(began); took > 20*time.Second {
				t.Errorf("the status has named the former address for %v", took)
			}
		})
	}
}

// These are the ways out that docs/guides/members.md gives for a move that is refused.
func TestRefusedMoveIsRepaired(t *testing.T) {
	for name, tt := range map[string]struct {
		hasLeader bool
		repair    func(c *cluster, judge, mover *node)
	}{
		"AddVoter": {true, func(c *cluster, _, mover *node) { c.must(c.leader().AddVoter(mover.id, mover.addr, 0, 0)) }},
		"a removal and AddServer": {true, func(c *cluster, judge, mover *node) {
			c.must(judge.RemoveServer(mover.id, 0, 0))
			if err := judge.AddServer(c.t.Context(), mover.id, mover.addr); err != nil {
				c.t.Fatal(err)
			}
		}},
		"a start at the configured address": {false, func(_ *cluster, _, mover *node) {
			mover.stop()
			mover.addr = mover.addr[:len(mover.addr)-len("-moved")]
			mover.start()
		}},
		"a recovery": {false, func(c *cluster, judge, mover *node) {
			judge.stop()
			mover.stop()
			_, trans := raft.NewInmemTransport(judge.addr) // a refused server never has the newest log
			alone := raft.Configuration{Servers: []raft.Server{{ID: judge.id, Address: judge.addr}}}
			if err := raft.RecoverCluster(judge.conf, nil, judge.logs, judge.disk, judge.snaps, trans, alone); err != nil {
				c.t.Fatal(err)
			}
			judge.start()
			mover.wipe()
			mover.joinCluster(judge, mover)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			var log warnings
			config := func(conf *raft.Config) { conf.Logger = hclog.New(&hclog.LoggerOptions{Output: &log}) }
			bubble(t, options{latency: time.Millisecond, config: config}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				mover, judge := followers[0], followers[1]
				lead.apply("a")
				c.converge()
				mover.stop()
				mover.addr += "-moved"
				c.must(lead.AddVoter(mover.id, mover.addr, 0, 0)) // the server starts at another address
				lead.apply("b")
				c.must(lead.LeadershipTransferToServer(judge.id, judge.addr))
				c.converge()
				configured := mover.addr
				mover.addr += "-moved"
				mover.start()
				if judge.awaitRefusal(mover); !tt.hasLeader {
					lead.stop()
				}
				advice := fmt.Sprintf("If %[1]s was replaced, stop the old machine at %[2]s. Only if %[1]s has moved from %[3]s to %[2]s, call AddVoter", mover.id, mover.addr, configured)
				if lines := strings.Join(log.take(), ""); !strings.Contains(lines, advice) {
					t.Errorf("the log lacks %q:\n%s", advice, lines)
				}
				tt.repair(c, judge, mover)
				c.leader().apply("c")
				c.expect("a", "b", "c")
				if time.Sleep(2 * time.Second); tt.hasLeader && judge.refusal() != "" {
					t.Errorf("the member is still reported: %s", judge.refusal())
				}
			})
		})
	}
}
