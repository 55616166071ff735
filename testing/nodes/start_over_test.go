package nodes

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests which servers give up their cluster ID and their log because they have nothing to
// protect, and which do not.

// refound isolates one server, and gives the others empty stores and a new bootstrap. It returns
// the leader of their new cluster.
func (c *cluster) refound(kept *node) *node {
	c.isolate(kept)
	others := c.others(kept)
	for _, n := range others {
		n.stop()
		n.wipe()
		n.bootstrap(c.configuration())
	}
	for _, n := range others {
		n.start()
	}
	c.history.forget()
	return c.leaderOf(others...)
}

// awaitID waits until all running servers have one cluster ID, without writing a command.
func (c *cluster) awaitID() (id raft.ClusterID) {
	c.t.Helper()
	c.wait("one cluster ID", func() bool {
		id = c.running()[0].Status().Cluster
		for _, n := range c.running() {
			if n.Status().Cluster != id {
				return false
			}
		}
		return id != 0
	})
	c.converge()
	return id
}

func TestServerWithoutCommandsFollowsItsRefoundedCluster(t *testing.T) {
	for name, live := range map[string]func(*cluster){
		"same term":                                 func(*cluster) {},
		"later term, and a newer log":               (*cluster).age,
		"a barrier where the new log has a command": func(c *cluster) { c.must(c.leader().Barrier(0)) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
				live(c)
				c.awaitID()
				kept := c.nodes[2]
				lead := c.refound(kept)
				lead.apply("a", "b")
				id := lead.Status().Cluster
				c.heal()
				c.expect("a", "b")
				c.leaderOf(c.others(kept)...).stop()
				c.expectID(id)
				if kept.fsm.restored.Load() > 0 {
					t.Error("the server has needed a snapshot, which would keep it from starting over again")
				}
			})
		})
	}
}

func TestServersWithoutCommandsElectWithoutALeader(t *testing.T) {
	for _, noPreVote := range []bool{false, true} {
		bubble(t, options{config: func(c *raft.Config) { c.PreVoteDisabled = noPreVote }}, func(t *testing.T, c *cluster) {
			c.awaitID()
			lead := c.refound(c.nodes[2])
			time.Sleep(time.Second)
			lead.stop()
			c.heal()
			c.leader()
			lead.start()
			c.awaitID()
		})
	}
}

func TestServerWithSomethingToProtectKeepsItsID(t *testing.T) {
	for name, prepare := range map[string]func(c *cluster, kept *node){
		"a command":  func(c *cluster, _ *node) { c.leader().apply("old") },
		"a snapshot": func(c *cluster, kept *node) { c.must(kept.Snapshot()) },
		"a leader at another address": func(c *cluster, kept *node) {
			for _, n := range c.others(kept) {
				n.addr += "-other"
			}
		},
		"JoinCluster": func(c *cluster, _ *node) {
			c.stopAll()
			for _, n := range c.nodes {
				n.wipe()
				n.joinCluster(c.nodes...)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{}, func(t *testing.T, c *cluster) {
				kept := c.nodes[2]
				c.awaitID()
				prepare(c, kept)
				id, last := c.awaitID(), kept.LastIndex()
				c.refound(kept).apply("new")
				c.heal()
				time.Sleep(time.Minute)
				if s := kept.Status(); s.Cluster != id || s.LastIndex != last || s.Leader.ID != "" {
					t.Errorf("the server had the ID %v and %d entries, and now has the status %+v", id, last, s)
				}
			})
		})
	}
}

// The servers advertise other addresses than the listed ones, so the new leader is a stranger to
// the voter that is left behind.
func TestVoterInMemoryStartsOverWhenItIsLeftBehind(t *testing.T) {
	for name, tt := range map[string]struct {
		isWrapped, hasCommand, hasNewMember, reachesOne bool
		startsOver                                      bool
	}{
		"a majority refuses it":       {startsOver: true},
		"its stable store is wrapped": {isWrapped: true},
		"it has a command":            {hasCommand: true},
		"the members have changed":    {hasNewMember: true},
		"only a minority refuses it":  {reachesOne: true},
	} {
		prepare := func(n *node) {
			n.wire = func(trans raft.Transport) raft.Transport { return named{trans.(endpoint), "ip-of-" + n.addr} }
			if !tt.isWrapped {
				n.stable = func(raft.StableStore) raft.StableStore { return &n.disk.InmemStore }
			}
		}
		for _, noPreVote := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, PreVoteDisabled=%t", name, noPreVote), func(t *testing.T) {
				config := func(c *raft.Config) { c.PreVoteDisabled = noPreVote }
				bubble(t, options{prepare: prepare, config: config}, func(t *testing.T, c *cluster) {
					if tt.hasCommand {
						c.leader().apply("old")
					}
					if tt.hasNewMember {
						c.must(c.leader().AddNonvoter("absent", "addr-absent", 0, 0))
					}
					kept := c.nodes[2]
					id, last := c.awaitID(), kept.LastIndex()
					lead := c.refound(kept)
					lead.apply("new")
					if c.heal(); tt.reachesOne {
						c.cut(kept, c.others(kept, lead)[0])
					}
					if tt.startsOver {
						c.expect("new")
						c.expectID(lead.Status().Cluster)
						lead.stop()
						c.leader().apply("with its vote")
						return
					}
					time.Sleep(patience)
					if s := kept.Status(); s.Cluster != id || s.LastIndex != last || s.Leader.ID != "" {
						t.Errorf("the server had the ID %v and %d entries, and now has the status %+v", id, last, s)
					}
				})
			})
		}
	}
}

// A new cluster has no commands yet, and one of its machines boots on another cluster's disk.
func TestForeignDiskDoesNotTakeOverAClusterWithoutCommands(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		c.age()
		c.settle()
		foreign := c.nodes[2]
		lead := c.refound(foreign)
		time.Sleep(time.Second)
		id, left := lead.Status().Cluster, c.others(lead, foreign)[0]
		lead.stop()
		c.heal()
		time.Sleep(time.Minute)
		if s := left.Status(); s.Cluster != id || s.Leader.ID != "" {
			t.Errorf("the member had the ID %v, and now has the status %+v", id, s)
		}
	})
}

// beginAlone starts a server as a cluster of one, and raises its term by restarts.
func (c *cluster) beginAlone(restarts int) *node {
	n := c.add()
	n.bootstrap(members(n))
	n.start()
	for range restarts {
		c.leaderOf(n).restart()
	}
	c.must(c.leaderOf(n).Barrier(0))
	return n
}

// The first server needs the vote of the second if the second's term deposes it.
func TestLoneServerWithoutCommandsJoinsInAnyTerm(t *testing.T) {
	for _, restarts := range [][2]int{{0, 0}, {0, 1}, {0, 5}, {1, 1}, {3, 1}} {
		for _, addEachOther := range []bool{false, true} {
			t.Run(fmt.Sprint(restarts, addEachOther), func(t *testing.T) {
				bubble(t, options{size: 1, latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
					c.stopAll()
					second := c.beginAlone(restarts[1])
					first := c.beginAlone(restarts[0])
					first.apply("a")
					id := first.Status().Cluster
					if addEachOther {
						if restarts == [2]int{0, 0} {
							// In the first term the lower ID stays the leader.
							first, second = second, first
							first.apply("a")
							id = first.Status().Cluster
						}
						second.AddVoter(first.id, first.addr, 0, 0)
					}
					// The second server's term may depose the first.
					_ = outcome(first.AddVoter(second.id, second.addr, 0, 0))
					c.expect("a")
					c.expectID(id)
				})
			})
		}
	}
}

// Both servers have led the same term. The second gets entries of that term in one request, and the
// configuration that adds it only in a later one.
func TestLoneServerJoinsALongLogOfItsOwnTerm(t *testing.T) {
	bubble(t, options{size: 1, latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
		c.stopAll()
		second, first := c.beginAlone(1), c.beginAlone(1)
		commands := slices.Repeat([]string{"a"}, 200)
		for _, command := range commands {
			first.apply(command)
		}
		c.must(first.AddVoter(second.id, second.addr, 0, 0))
		c.expect(commands...)
	})
}

func TestLoneServersWithoutCommandsAddEachOther(t *testing.T) {
	for _, restarts := range [][2]int{{0, 0}, {1, 1}, {0, 2}, {2, 0}} {
		bubble(t, options{size: 1, latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
			c.stopAll()
			a, b := c.beginAlone(restarts[0]), c.beginAlone(restarts[1])
			a.AddVoter(b.id, b.addr, 0, 0)
			b.AddVoter(a.id, a.addr, 0, 0)
			c.awaitID()
			c.settle()
		})
	}
}

func TestServerWithoutCommandsDropsItsRequiredVersion(t *testing.T) {
	for _, noIDs := range []bool{false, true} {
		bubble(t, options{config: func(c *raft.Config) { c.Version, c.ClusterIDDisabled = 1, noIDs }}, func(t *testing.T, c *cluster) {
			lead := c.leader()
			lead.apply("a")
			n := c.add()
			n.conf.Version = 2
			n.bootstrap(members(n))
			n.start()
			if err := n.require(2); err != nil {
				t.Fatal(err)
			}
			c.must(lead.AddVoter(n.id, n.addr, 0, 0))
			c.expect("a")
			if err := n.require(2); !errors.Is(err, raft.ErrOldVersion) {
				t.Errorf("RequireVersion returns %v among older members", err)
			}
			c.must(lead.LeadershipTransferToServer(n.id, n.addr))
			n.apply("b")
			n.restartAs(1)
			c.expect("a", "b")
		})
	}
}

func TestServerWithoutCommandsFollowsALeaderThatAdvertisesNoHost(t *testing.T) {
	prepare := func(n *node) {
		advertised := raft.ServerAddress("[::]:700" + string(n.id[1:]))
		n.wire = func(trans raft.Transport) raft.Transport { return named{trans.(endpoint), advertised} }
	}
	bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
		c.awaitID()
		c.refound(c.nodes[2]).apply("a")
		c.heal()
		c.expect("a")
	})
}

// Services watch vote requests to find out that their cluster has split.
func TestObserverSeesTheCandidateOfAnotherCluster(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		c.leader().apply("old")
		c.awaitID()
		lead := c.refound(c.nodes[2])
		lead.apply("new")
		seen := observe[raft.RequestPreVoteRequest](lead)
		c.heal()
		c.wait("an observation", func() bool { return len(seen()) > 0 })
	})
}

// A lone server that follows a leader must not lead again, even before it has got any entry.
func TestLoneServerThatHasBegunToFollowDoesNotCampaign(t *testing.T) {
	for name, tt := range map[string]struct{ hasLed, restartsBefore, restartsAfter, noIDs bool }{
		"it leads":                             {hasLed: true},
		"it leads, and restarts later":         {hasLed: true, restartsAfter: true},
		"it has led, without cluster IDs":      {hasLed: true, restartsBefore: true, noIDs: true},
		"it has never led":                     {},
		"it has never led, and restarts later": {restartsAfter: true},
	} {
		t.Run(name, func(t *testing.T) {
			config := func(c *raft.Config) { c.ClusterIDDisabled = tt.noIDs }
			bubble(t, options{latency: time.Millisecond, sync: time.Millisecond, config: config}, func(t *testing.T, c *cluster) {
				c.age()
				lead := c.leader()
				lead.apply("a")
				lone := c.add()
				lone.bootstrap(members(lone))
				c.net.Intercept(func(m rafttest.Message) error {
					if r, ok := m.Request.(*raft.AppendEntriesRequest); ok && m.To == lone.addr && (r.PrevLogEntry > 0 || len(r.Entries) > 0) {
						return os.ErrDeadlineExceeded
					}
					return nil
				})
				if lone.start(); tt.hasLed {
					c.must(c.leaderOf(lone).Barrier(0))
				}
				if tt.restartsBefore {
					lone.restart()
				}
				c.must(lead.AddVoter(lone.id, lone.addr, 0, 0))
				c.wait("the new server to follow", func() bool { return lone.Status().Leader.ID == lead.id })
				time.Sleep(100 * time.Millisecond)
				if c.isolate(lone); tt.restartsAfter {
					lone.restart()
				}
				time.Sleep(time.Minute)
				if err := lone.Apply([]byte("lost"), 0).Error(); !errors.Is(err, raft.ErrNotLeader) {
					t.Fatalf("Apply on the server that has joined returns %v", err)
				}
				c.net.Intercept(nil)
				c.heal()
				c.expect("a")
			})
		})
	}
}

func TestRecoveryOutranksATermThatALoneServerHasRefused(t *testing.T) {
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		lone := c.leader()
		c.must(lone.Barrier(0))
		header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("x"), Addr: []byte("addr-x")}
		req := &raft.AppendEntriesRequest{RPCHeader: header, Term: 1 << 63}
		if err := c.net.Join("addr-x").AppendEntries(lone.id, lone.addr, req, new(raft.AppendEntriesResponse)); err == nil {
			t.Fatal("the server has accepted the term")
		}
		lone.stop()
		c.history.forget()
		lone.recoverWith(false, members(lone))
		lone.start()
		c.leader().apply("a")
	})
}
