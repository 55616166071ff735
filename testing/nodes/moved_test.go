package nodes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/stablekeys"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests servers that come back at another address (R33). The scripts in
// testdata/scripts test the messages that they exchange.

// move stops servers and starts them at new addresses, with their existing stores.
func move(nodes ...*node) {
	for _, n := range nodes {
		n.stop()
	}
	for _, n := range nodes {
		n.addr += "-moved"
		n.start()
	}
}

// setJoinList gives the server a join list for its next start. Its stores are left alone, so that an
// empty server waits for no admission.
func (n *node) setJoinList() {
	n.c.t.Helper()
	servers, list := n.c.nodes, []raft.ServerAddress{n.addr}
	if n.listed != nil {
		servers = n.listed()
	}
	for _, s := range servers {
		list = append(list, s.addr)
	}
	store := raft.NewInmemStore()
	_, trans := raft.NewInmemTransport(n.addr)
	if err := raft.JoinCluster(n.conf, store, store, raft.NewInmemSnapshotStore(), trans, list); err != nil {
		n.c.t.Fatal(err)
	}
}

func nobody() []*node { return nil }

// knows reports whether a node's configuration has the current addresses of the given servers.
func (n *node) knows(servers ...*node) bool {
	known := 0
	for _, s := range n.GetConfiguration().Configuration().Servers {
		for _, m := range servers {
			if s.ID == m.id && s.Address == m.addr {
				known++
			}
		}
	}
	return known == len(servers)
}

// votesAt reports whether a node's configuration has a server as a voter at its current address.
func (n *node) votesAt(server *node) bool { return n.knows(server) && n.suffrage(server.id) == "Voter" }

// Servers come back at new addresses, while the others are a majority. They have their votes there
// within a few seconds, without an operator.
func TestNodeMoves(t *testing.T) {
	for _, tt := range []struct {
		name string
		size int
		who  func(lead *node, followers []*node) []*node
	}{
		{"a follower", 3, func(_ *node, f []*node) []*node { return f[:1] }},
		{"a follower whose old address says nothing", 3, func(_ *node, f []*node) []*node {
			f[0].c.net.Isolate(f[0].addr)
			return f[:1]
		}},
		{"the leader", 3, func(lead *node, _ []*node) []*node { return []*node{lead} }},
		{"two of five", 5, func(_ *node, f []*node) []*node { return f[:2] }},
		{"two of five, the leader too", 5, func(lead *node, f []*node) []*node { return []*node{lead, f[0]} }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, options{size: tt.size, latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				lead.apply("a")
				c.converge()
				moved := tt.who(lead, followers)
				move(moved...)
				c.leader()
				start := time.Now()
				for _, n := range moved {
					c.wait("the vote at the new address", func() bool { return n.votesAt(n) })
				}
				if took := time.Since(start); took > 6*lead.conf.ElectionTimeout {
					t.Errorf("the leader took %v to record the moves", took)
				}
				c.leader().apply("b")
				c.converge()
			})
		})
	}
}

// A rollout moves the next server as soon as one has joined, so the vote must not wait for the log.
func TestMovedVoterGetsItsVoteBeforeItHasCaughtUp(t *testing.T) {
	for _, isSwap := range []bool{false, true} {
		bubble(t, options{size: 5, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
			lead, followers := c.split()
			c.converge()
			a, b := followers[0], followers[1]
			a.stop()
			b.stop()
			lead.apply("a")
			if a.addr, b.addr = b.addr, a.addr; !isSwap {
				a.addr, b.addr = "fresh", "fresher"
			}
			c.net.Intercept(func(m rafttest.Message) error {
				if r, ok := m.Request.(*raft.AppendEntriesRequest); ok && len(r.Entries) > 0 && (m.To == a.addr || m.To == b.addr) {
					return errors.New("not now")
				}
				return nil
			})
			a.start()
			b.start()
			c.wait("both votes", func() bool { return lead.votesAt(a) && lead.votesAt(b) })
		})
	}
}

// The server's request reaches only a follower, which passes it on.
func TestMoveIsRelayed(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		c.converge()
		c.net.Intercept(func(m rafttest.Message) error {
			if r, ok := m.Request.(*raft.ForwardRequest); ok && r.Kind == raft.ForwardMoved && m.From != followers[1].addr && m.To == lead.addr {
				return errors.New("dropped")
			}
			return nil
		})
		followers[0].listed = func() []*node { return followers[1:] }
		move(followers[0])
		c.wait("the record", func() bool { return lead.votesAt(followers[0]) })
	})
}

// Two servers swap addresses. The third has a longer log, so neither gets its vote, and it reaches neither.
func TestSwappedServersElectALeader(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, f := c.split()
		lead.apply("a")
		c.converge()
		f[0].stop()
		f[1].stop()
		lead.Apply([]byte("never committed"), 0)
		c.wait("the leader to step down", func() bool { return lead.State() != raft.Leader })
		f[0].addr, f[1].addr, f[0].listed, f[1].listed = f[1].addr, f[0].addr, nobody, nobody
		f[0].start()
		f[1].start()
		c.wait("the records", func() bool { return lead.votesAt(f[0]) && lead.votesAt(f[1]) })
		c.leader().apply("b")
		c.expect("a", "b")
	})
}

// The leader reaches nobody after the swap, so no follower confirms its move.
func TestSoleVoterSwapsWithItsReplica(t *testing.T) {
	bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, f := c.split()
		replica := f[0]
		c.must(lead.DemoteVoter(replica.id, 0, 0))
		lead.apply("a")
		c.converge()
		c.stopAll()
		lead.addr, replica.addr, lead.listed, replica.listed = replica.addr, lead.addr, nobody, nobody
		lead.start()
		replica.start()
		c.wait("the record", func() bool { return replica.votesAt(lead) && replica.knows(replica) })
		lead.apply("b")
		c.expect("a", "b")
	})
}

// A server that lacks a write starts at the address of a member that is down. A machine that has been
// replaced runs at the address that the server has left, and must not vote in that member's place.
func TestOldMachineAtTheAddressLeftElectsNobody(t *testing.T) {
	for _, whose := range []string{"the displaced member", "the mover", "the third member"} {
		t.Run(whose, func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				third, f := c.split()
				mover, displaced := f[0], f[1]
				third.apply("a")
				c.converge()
				old := map[string]*node{"the displaced member": displaced, "the mover": mover, "the third member": third}[whose].copy()
				move(displaced)
				c.wait("the record", func() bool { return mover.votesAt(displaced) })
				c.converge()
				mover.stop()
				third.apply("b")
				displaced.stop()
				old.addr, mover.addr = mover.addr, displaced.addr
				old.start()
				mover.start()
				for range 600 {
					if time.Sleep(100 * time.Millisecond); mover.State() == raft.Leader {
						t.Fatal("a server that lacks a write is elected")
					}
				}
			})
		})
	}
}

// byID is a transport that finds servers by their IDs, as one with a ServerAddressProvider does.
type byID struct {
	endpoint
	addresses *sync.Map
}

func (b byID) locate(id raft.ServerID, listed raft.ServerAddress) raft.ServerAddress {
	if address, ok := b.addresses.Load(id); ok {
		return address.(raft.ServerAddress)
	}
	return listed
}

func (byID) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (b byID) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	return b.endpoint.AppendEntries(id, b.locate(id, to), req, resp)
}

func (b byID) Forward(ctx context.Context, id raft.ServerID, to raft.ServerAddress, req *raft.ForwardRequest, resp *raft.ForwardResponse) error {
	return b.endpoint.Forward(ctx, id, b.locate(id, to), req, resp)
}

func TestSwappedServersThatAreReachedStopAsking(t *testing.T) {
	var addresses sync.Map
	prepare := func(n *node) {
		n.wire = func(trans raft.Transport) raft.Transport {
			addresses.Store(n.id, n.addr)
			return byID{trans.(endpoint), &addresses}
		}
	}
	bubble(t, options{latency: time.Millisecond, prepare: prepare}, func(t *testing.T, c *cluster) {
		_, f := c.split()
		c.converge()
		f[0].stop()
		f[1].stop()
		f[0].addr, f[1].addr = f[1].addr, f[0].addr
		f[0].start()
		f[1].start()
		time.Sleep(10 * time.Second)
		c.net.Intercept(func(m rafttest.Message) error {
			if r, ok := m.Request.(*raft.ForwardRequest); ok && r.Kind == raft.ForwardMoved {
				t.Errorf("%s still asks", m.From)
			}
			return nil
		})
		time.Sleep(5 * time.Second)
		c.leader().apply("a")
	})
}

// A member restarts with a new name for an address that still works.
func TestAddServerRecordsTheAddressThatAVoterAdvertises(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		_, f := c.split()
		c.converge()
		resolve := func(n *node) {
			n.wire = func(trans raft.Transport) raft.Transport { return aliased{named{trans.(endpoint), n.addr + "-alias"}} }
			n.restart()
		}
		copied := f[1].copy()
		for _, n := range c.nodes[:3] {
			resolve(n)
		}
		lead := c.leader()
		copied.start()
		if err := lead.AddServer(t.Context(), copied.id, copied.addr); !errors.Is(err, raft.ErrNoEffect) {
			t.Errorf("AddServer of a copy returns %v", err)
		}
		for _, n := range c.nodes[:3] {
			err := lead.AddServer(t.Context(), n.id, n.addr+"-alias")
			if members := lead.GetConfiguration().Configuration(); err != nil || !slices.Contains(members.Servers, raft.Server{ID: n.id, Address: n.addr + "-alias"}) {
				t.Fatalf("AddServer returns %v, and the members are %v", err, members)
			}
		}
		lead.apply("a")
	})
}

// aliased is a transport in which each address has a second name, with the suffix "-alias".
type aliased struct{ named }

func unalias(a raft.ServerAddress) raft.ServerAddress {
	return raft.ServerAddress(strings.TrimSuffix(string(a), "-alias"))
}

func (a aliased) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (a aliased) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	return a.named.AppendEntries(id, unalias(to), req, resp)
}

func (a aliased) Forward(ctx context.Context, id raft.ServerID, to raft.ServerAddress, req *raft.ForwardRequest, resp *raft.ForwardResponse) error {
	return a.named.Forward(ctx, id, unalias(to), req, resp)
}

// A leader that advertises another address, but is reached at the listed one, is no copy.
func TestLeaderBehindNATMovesOthers(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, prepare: hideBehindNAT}, func(t *testing.T, c *cluster) {
		lead, f := c.split()
		c.converge()
		f[0].wire = nil
		move(f[0])
		c.wait("the record", func() bool { return lead.votesAt(f[0]) })
	})
}

// The list names only a follower that does not say who has asked, as one of release 20.
func TestMoverAsksAllMembersOnceOneHasAnswered(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, f := c.split()
		c.converge()
		c.net.Intercept(func(m rafttest.Message) error {
			if r, ok := m.Request.(*raft.ForwardRequest); ok && r.Kind == raft.ForwardMoved && m.From == f[1].addr {
				return errors.New("dropped")
			}
			return nil
		})
		f[0].listed = func() []*node { return f[1:] }
		move(f[0])
		c.wait("the record", func() bool { return lead.votesAt(f[0]) })
	})
}

func TestMovedNonvoterStaysOne(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		c.must(lead.DemoteVoter(followers[0].id, 0, 0))
		c.converge()
		move(followers[0])
		lead.apply("a")
		c.expect("a")
		if time.Sleep(time.Minute); !lead.knows(followers[0]) || lead.suffrage(followers[0].id) != "Nonvoter" {
			t.Errorf("the members are %v", lead.Status().Members)
		}
	})
}

// The server moves again before it has stored the record of its first move.
func TestNodeMovesTwice(t *testing.T) {
	bubble(t, options{latency: 10 * time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		mover := followers[0]
		c.converge()
		move(mover)
		for !lead.knows(mover) {
			time.Sleep(time.Millisecond)
		}
		if mover.knows(mover) {
			t.Fatal("the server has the record already")
		}
		move(mover)
		c.awaitSuffrage(mover, "Voter")
		c.converge()
		if !lead.votesAt(mover) {
			t.Errorf("the members are %v", lead.GetConfiguration().Configuration())
		}
	})
}

// Containers that restart together can get each other's addresses.
func TestNodeMovesToAListedAddress(t *testing.T) {
	for _, how := range []string{"swap", "chain", "of a dead non-voter", "of a dead voter"} {
		t.Run(how, func(t *testing.T) {
			bubble(t, options{size: 5, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				a, b, back := followers[0], followers[1], followers[:2]
				if how == "of a dead non-voter" {
					c.must(lead.DemoteVoter(b.id, 0, 0))
				}
				if strings.Contains(how, "dead") {
					back = back[:1]
				}
				c.converge()
				a.stop()
				b.stop()
				if a.addr, b.addr = b.addr, a.addr; how == "chain" {
					b.addr = "fresh"
				}
				for _, n := range back {
					if n.addr != "fresh" {
						n.listed = nobody
					}
					n.start()
				}
				time.Sleep(10 * time.Second)
				if slices.ContainsFunc(back, func(n *node) bool { return !lead.votesAt(n) }) {
					t.Errorf("the members are %v", lead.GetConfiguration().Configuration())
				}
				if how == "of a dead voter" { // It returns under another leader.
					c.must(lead.LeadershipTransferToServer(a.id, a.addr))
					b.addr, b.listed = "fresh", nil
					b.start()
					c.awaitSuffrage(b, "Voter")
				}
			})
		})
	}
}

// A voter is down while another takes its address, and leaves that again.
func TestVoterReturnsToAnAddressThatWasTaken(t *testing.T) {
	bubble(t, options{size: 5, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		holder, taker := followers[0], followers[1]
		c.converge()
		holder.stop()
		for _, addr := range []raft.ServerAddress{holder.addr, "fresh"} {
			taker.stop()
			taker.addr = addr
			taker.start()
			time.Sleep(10 * time.Second)
		}
		c.must(lead.LeadershipTransfer())
		holder.listed = c.running
		holder.start()
		if time.Sleep(time.Minute); !lead.votesAt(holder) || !lead.votesAt(taker) {
			t.Errorf("the members are %v", lead.GetConfiguration().Configuration())
		}
	})
}

// The old addresses are silent, so each check takes its whole timeout.
func TestManyNonvotersMoveAtOnce(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		for range 20 {
			n := c.add()
			n.start()
			c.must(lead.AddNonvoter(n.id, n.addr, 0, 0))
		}
		c.converge()
		for _, n := range c.nodes[3:] {
			c.net.Isolate(n.addr)
		}
		move(c.nodes[3:]...)
		if time.Sleep(5 * time.Second); !lead.knows(c.nodes...) {
			t.Errorf("the members are %v", lead.GetConfiguration().Configuration())
		}
	})
}

func TestPromotedReplicaKeepsItsVoteThroughAMove(t *testing.T) {
	bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, n := c.leader(), c.add()
		n.conf.JoinAsNonvoter = true
		n.start()
		c.must(lead.AddVoter(n.id, n.addr, 0, 0))
		c.converge()
		move(n)
		if time.Sleep(10 * time.Second); !lead.votesAt(n) {
			t.Errorf("the members are %v", lead.GetConfiguration().Configuration())
		}
	})
}

func TestRemovedVoterReturnsAsAReplica(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		n := followers[0]
		c.converge()
		n.stop()
		c.must(lead.RemoveServer(n.id, 0, 0))
		n.conf.JoinAsNonvoter = true
		n.start()
		if err := lead.AddServer(t.Context(), n.id, n.addr); !errors.Is(err, raft.ErrStaysNonvoter) {
			t.Errorf("AddServer returns %v, and the server is a %s", err, lead.suffrage(n.id))
		}
	})
}

// withoutHairpin advertises an inside address, and can't reach its own outside address.
type withoutHairpin struct {
	endpoint
	outside raft.ServerAddress
}

func (n withoutHairpin) LocalAddr() raft.ServerAddress { return "inside-" + n.outside }

func (n withoutHairpin) Forward(ctx context.Context, id raft.ServerID, to raft.ServerAddress, req *raft.ForwardRequest, resp *raft.ForwardResponse) error {
	if to == n.outside {
		return errors.New("no route")
	}
	return n.endpoint.Forward(ctx, id, to, req, resp)
}

func hideBehindNAT(n *node) {
	n.wire = func(trans raft.Transport) raft.Transport { return withoutHairpin{trans.(endpoint), n.addr} }
}

// A follower's check of the leader's listed address fails, and so does the leader's own.
func TestLeaderBehindNATKeepsItsAddress(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, prepare: hideBehindNAT}, func(t *testing.T, c *cluster) {
		c.net.Intercept(func(m rafttest.Message) error {
			if req, ok := m.Request.(*raft.ForwardRequest); ok && req.Kind == raft.ForwardIdentity {
				return errors.New("connection reset")
			}
			return nil
		})
		lead := c.leader()
		if time.Sleep(time.Minute); !lead.knows(c.nodes...) {
			t.Errorf("nobody has moved, but the members are %v", lead.GetConfiguration().Configuration())
		}
	})
}

// The other voter has missed its promotion, so it never campaigns, and only asks whether it was removed.
func TestServerBehindNATIsElectedWithoutAClusterID(t *testing.T) {
	bubble(t, options{size: 1, prepare: hideBehindNAT, config: func(c *raft.Config) { c.ClusterIDDisabled = true }}, func(t *testing.T, c *cluster) {
		lead, n := c.leader(), c.add()
		n.wire = nil
		n.start()
		c.must(lead.AddNonvoter(n.id, n.addr, 0, 0))
		lead.apply("a")
		c.converge()
		n.stop()
		lead.AddVoter(n.id, n.addr, 0, 0)
		time.Sleep(300 * time.Millisecond)
		lead.restart()
		n.start()
		c.leader().apply("b")
	})
}

// The only voter is elected at its new address, and records that once a member has looked for it.
func TestMovedSoleVoterRecordsItself(t *testing.T) {
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		lead, replica := c.leader(), c.add()
		replica.start()
		c.must(lead.AddNonvoter(replica.id, replica.addr, 0, 0))
		c.converge()
		move(lead)
		c.wait("the record", func() bool { return replica.votesAt(lead) })
	})
}

// Nobody reaches the only server with a configuration, which has no cluster ID yet either.
func TestServerBehindNATIsElectedByEmptyServers(t *testing.T) {
	for _, hasData := range []bool{false, true} {
		bubble(t, options{isEmpty: true}, func(t *testing.T, c *cluster) {
			first, second, third := c.add(), c.add(), c.add()
			first.conf.ClusterIDDisabled = true
			first.wire = func(trans raft.Transport) raft.Transport { return named{trans.(endpoint), "inside"} }
			if hasData {
				first.bootstrap(members(first))
				first.start()
				c.leader().apply("a")
				first.stop()
				first.force(first, second, third)
			} else {
				first.bootstrap(members(first, second, third))
			}
			first.start()
			second.start()
			third.start()
			c.leaderOf(first).apply("b")
		})
	}
}

// All servers move at once, so none reaches another. Each says why it waits. A recovery of the one
// with the newest log keeps every write, and so does a return to the listed addresses.
func TestWholeClusterMoves(t *testing.T) {
	for name, wayOut := range map[string]func(*cluster, *node){
		"the listed addresses": func(c *cluster, _ *node) {
			for _, n := range c.nodes[:2] {
				n.stop()
				n.addr = n.addr[:len(n.addr)-len("-moved")]
				n.start()
			}
			c.nodes[2].restart() // with a new join list
		},
		"a recovery": func(c *cluster, newest *node) {
			c.stopAll()
			newest.recoverWith(false, members(newest))
			newest.start()
			for _, n := range c.nodes {
				if n != newest {
					n.wipe()
					n.joinCluster(c.nodes...)
				}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			var log warnings
			config := func(conf *raft.Config) { conf.Logger = hclog.New(&hclog.LoggerOptions{Output: &log}) }
			bubble(t, options{config: config}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				c.converge()
				followers[0].stop()
				lead.apply("a", "b")
				followers[0].start()
				move(c.nodes...)
				time.Sleep(10 * time.Second)
				lines := strings.Join(log.take(), "")
				for _, n := range c.nodes {
					why := fmt.Sprintf("%s runs at %s, but is listed at %s", n.id, n.addr, strings.TrimSuffix(string(n.addr), "-moved"))
					if problems := fmt.Sprint(n.Status().Problems); !strings.Contains(problems, why) || !strings.Contains(lines, why) {
						t.Errorf("%q is not in both the problems %s and the log:\n%s", why, problems, lines)
					}
				}
				wayOut(c, lead)
				c.leader().apply("c")
				c.expect("a", "b", "c")
			})
		})
	}
}

// named is a transport whose LocalAddr differs from the address at which it is reached, as
// behind NAT.
type named struct {
	endpoint
	addr raft.ServerAddress
}

type endpoint interface {
	raft.Transport
	raft.WithPreVote
	raft.WithForwarding
	raft.WithConnectionLoss
	raft.WithClose
}

func (n named) LocalAddr() raft.ServerAddress { return n.addr }

// A server that is reachable at its configured address keeps that address, even if it reports
// a different one as its own.
func TestNodeBehindNAT(t *testing.T) {
	prepare := func(n *node) {
		n.wire = func(trans raft.Transport) raft.Transport { return named{trans.(endpoint), "inside-" + n.addr} }
	}
	bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
		lead, _ := c.split()
		before := lead.GetConfiguration()
		for _, n := range c.nodes {
			n.stop()
			time.Sleep(10 * n.conf.ElectionTimeout)
			n.start()
			time.Sleep(10 * n.conf.ElectionTimeout)
		}
		c.leader().apply("a")
		c.converge()
		if after := c.leader().GetConfiguration(); after.Index() != before.Index() {
			t.Errorf("the configuration was changed: %v", after.Configuration())
		}
	})
}

// copy returns a stopped server at a new address, with n's ID and a copy of its log and cluster ID.
func (n *node) copy() *node {
	n.c.t.Helper()
	second := n.c.add()
	second.id, second.conf.LocalID = n.id, n.id
	err := second.disk.SetUint64([]byte("CurrentTerm"), n.CurrentTerm())
	cluster, _ := n.disk.Get(stablekeys.Cluster)
	err = errors.Join(err, second.disk.Set(stablekeys.Cluster, cluster))
	for i := uint64(1); i <= n.LastIndex(); i++ {
		var e raft.Log
		err = errors.Join(err, n.disk.GetLog(i, &e), second.disk.StoreLog(&e))
	}
	if err != nil {
		n.c.t.Fatal(err)
	}
	return second
}

// If two servers have the same ID, the one at the configured address stays the member, and the
// leader logs a warning about the other.
func TestNodeDuplicateServerID(t *testing.T) {
	var log warnings
	config := func(conf *raft.Config) {
		conf.Logger = hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Info})
	}
	bubble(t, options{config: config}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		c.converge()
		before := lead.GetConfiguration()
		second := followers[0].copy()
		second.start()
		c.wait("the leader to complain", func() bool {
			return slices.ContainsFunc(log.take(), func(line string) bool { return strings.Contains(line, "the member still answers there") })
		})
		if after := lead.GetConfiguration(); after.Index() != before.Index() {
			t.Errorf("the configuration was changed: %v", after.Configuration())
		}
		lead.apply("b")
		c.converge(c.nodes[:3]...)
		if got := second.fsm.list(); len(got) > 0 {
			t.Errorf("the second server with the same ID has applied %q", got)
		}
	})
}

// startCopies starts a copy of each server. Their join lists name only each other.
func (c *cluster) startCopies() (copies []*node) {
	for _, n := range slices.Clone(c.nodes) {
		copies = append(copies, n.copy())
	}
	for _, n := range copies {
		n.listed = func() []*node { return copies }
		n.start()
	}
	return copies
}

func TestCopiesDeposeNoLeader(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.apply("a")
		c.converge()
		term, followers := lead.CurrentTerm(), c.others(lead)
		c.startCopies()
		for i := range 20 { // a follower that has just started has heard no leader yet
			followers[i%2].stop()
			time.Sleep(3 * time.Second)
			followers[i%2].start()
			time.Sleep(3 * time.Second)
		}
		if time.Sleep(time.Minute); lead.State() != raft.Leader || lead.CurrentTerm() != term {
			t.Errorf("the leader of term %d is a %v in term %d", term, lead.State(), lead.CurrentTerm())
		}
	})
}

func TestCopiesReplaceNoMemberThatRestarts(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		c.converge()
		members := append(followers, lead)
		copies := c.startCopies()
		lead.apply("b")
		for _, n := range members {
			n.stop()
			time.Sleep(time.Minute)
			n.start()
			c.leaderOf(members...).apply("c")
		}
		if !c.leaderOf(members...).knows(members...) {
			t.Errorf("the members are %v", lead.Status().Members)
		}
		if problems := fmt.Sprint(copies[0].Status().Problems); !strings.Contains(problems, "join list") {
			t.Errorf("a copy has the problems %s", problems)
		}
	})
}

// Each follower could vote beside its copy, so that two copies would lead one term.
func TestCopyBesideItsOriginalNeverLeads(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		c.converge()
		copies := []*node{followers[0].copy(), followers[1].copy()}
		for _, n := range copies {
			n.listed = func() []*node { return copies }
			n.start()
		}
		time.Sleep(time.Minute)
		c.net.Intercept(func(m rafttest.Message) error { // only a copy could win
			if _, ok := m.Request.(*raft.RequestPreVoteRequest); ok && (m.From == followers[0].addr || m.From == followers[1].addr) {
				return errors.New("dropped")
			}
			return nil
		})
		lead.stop()
		time.Sleep(time.Minute)
		for _, n := range copies {
			if problems := fmt.Sprint(n.Status().Problems); n.State() == raft.Leader || !strings.Contains(problems, "this one is a copy") {
				t.Errorf("a copy is a %v, with the problems %s", n.State(), problems)
			}
		}
	})
}

// The copy has got the address of a replica that is down, so it hears the leader. Later a voter and
// the copy lose the leader, which still has a majority.
func TestCopyAtAnotherMembersAddressNeverLeads(t *testing.T) {
	for _, hearsAtOnce := range []bool{true, false} {
		bubble(t, options{size: 4, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
			lead, followers := c.split()
			voter, original, replica := followers[0], followers[1], followers[2]
			c.must(lead.DemoteVoter(replica.id, 0, 0))
			lead.apply("a")
			c.converge()
			replica.stop()
			copied := original.copy()
			copied.addr, copied.listed = replica.addr, nobody
			if !hearsAtOnce {
				c.cut(lead, copied)
			}
			copied.start()
			time.Sleep(time.Minute)
			c.heal()
			time.Sleep(time.Minute)
			c.cut(voter, lead)
			c.cut(voter, original)
			c.cut(copied, lead)
			if time.Sleep(time.Minute); copied.State() == raft.Leader {
				t.Error("the copy leads beside the leader")
			}
		})
	}
}

// A new machine starts before the old one is stopped. One of two voters must be elected before it can
// be moved, and as with hashicorp/raft, that needs no join list.
func TestCopyThatReplacesItsOriginalLeads(t *testing.T) {
	for _, tt := range []struct {
		size int
		list string
	}{{2, "members"}, {3, "members"}, {2, "nobody"}, {2, "a stale address"}} {
		bubble(t, options{size: tt.size, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
			lead, followers := c.split()
			lead.apply("a")
			c.converge()
			successor := followers[0].copy()
			list := map[string][]*node{"members": c.nodes, "a stale address": {{addr: "stale"}}}[tt.list]
			successor.listed = func() []*node { return list }
			successor.start()
			c.wait("it to meet its original", func() bool { return strings.Contains(fmt.Sprint(successor.Status().Problems), "this one is a copy") })
			followers[0].stop()
			if tt.list == "members" {
				c.wait("its move", func() bool { return successor.votesAt(successor) })
			}
			if tt.size == 3 && successor.State() != raft.Leader {
				c.must(lead.LeadershipTransferToServer(successor.id, successor.addr))
			}
			c.leaderOf(successor).apply("b")
		})
	}
}

// The new machines look like copies for staging, but the cluster needs one of them as its leader.
func TestSuccessorsThatListEachOtherLead(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		c.converge()
		successors := []*node{followers[0].copy(), followers[1].copy()}
		for _, n := range successors {
			n.listed = func() []*node { return successors }
			n.start()
		}
		time.Sleep(time.Minute)
		followers[0].stop()
		followers[1].stop()
		c.leaderOf(successors...).apply("b")
	})
}

// The old machine might have voters on its side of the partition, so its successor waits until it is stopped.
func TestCopyWaitsForAnOriginalThatIsCutOff(t *testing.T) {
	bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		c.converge()
		successor := followers[0].copy()
		c.cut(lead, followers[0])
		time.Sleep(time.Minute)
		successor.start()
		time.Sleep(time.Minute)
		if problems := fmt.Sprint(successor.Status().Problems); successor.State() == raft.Leader || !strings.Contains(problems, "stop the other") {
			t.Errorf("the successor is a %v, with the problems %s", successor.State(), problems)
		}
		followers[0].stop()
		c.leaderOf(successor).apply("b")
	})
}

// The old machine comes back empty, so that only its successor has the last write.
func TestCopyLeadsOnceItsOriginalHasLostItsDisk(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		behind, old := followers[0], followers[1]
		lead.apply("a")
		c.converge()
		behind.stop()
		lead.apply("b")
		c.converge()
		successor := old.copy()
		successor.start()
		c.wait("it to meet its original", func() bool { return strings.Contains(fmt.Sprint(successor.Status().Problems), "this one is a copy") })
		lead.stop()
		old.stop()
		old.wipe()
		if err := raft.JoinCluster(old.conf, old.logs, old.disk, old.snaps, c.net.Join(old.addr), []raft.ServerAddress{lead.addr, behind.addr, old.addr}); err != nil {
			t.Fatal(err)
		}
		old.start()
		behind.start()
		c.leaderOf(successor).apply("c")
	})
}

// The machine at the listed address is the outdated one, although its log is longer. Only its
// successor has the last write.
func TestMovedServerLeadsBesideItsOutdatedMachine(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		old, followers := c.split()
		old.apply("a")
		c.converge()
		successor := old.copy()
		successor.listed = nobody
		c.isolate(old)
		end := old.LastIndex() + 5
		for range 5 {
			old.Apply([]byte("never committed"), 0)
		}
		c.wait("its log to grow", func() bool { return old.Status().DurableIndex == end })
		old.stop()
		followers[0].stop()
		c.heal()
		successor.start()
		c.leaderOf(successor).apply("b")
		successor.stop()
		followers[1].stop()
		old.start()
		successor.start()
		time.Sleep(time.Minute)
		old.stop()
		followers[0].start()
		c.leaderOf(successor).apply("c")
	})
}

// A copy that has missed nothing is elected while the leader is gone. It must record no address.
func TestElectedCopyMovesNobody(t *testing.T) {
	bubble(t, options{size: 5, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		c.converge()
		copied := lead.copy()
		copied.listed = nobody
		lead.stop()
		c.net.Intercept(func(m rafttest.Message) error { // only the copy can win
			if _, ok := m.Request.(*raft.RequestVoteRequest); ok && m.From != copied.addr {
				return errors.New("dropped")
			}
			return nil
		})
		copied.start()
		c.leaderOf(append(followers, copied)...).apply("b")
		move(followers[0])
		if time.Sleep(time.Minute); copied.State() != raft.Leader || copied.knows(copied) || copied.knows(followers[0]) {
			t.Errorf("the copy is a %v, and the members are %v", copied.State(), copied.Status().Members)
		}
	})
}

// tcpServer is a server that uses TCP and runs in real time, not in virtual time.
type tcpServer struct {
	*raft.Raft
	conf  *raft.Config
	store *raft.InmemStore
	snaps raft.SnapshotStore
	trans *raft.NetworkTransport
}

// Moved servers are also found over TCP, in real time. Each restarted server listens on a new
// port.
func TestMovesOverTCP(t *testing.T) {
	need.Slow(t)
	var servers []*tcpServer
	listen := func(s *tcpServer) {
		config := &raft.NetworkTransportConfig{MaxPool: 3, Timeout: time.Second, Logger: hclog.NewNullLogger()}
		trans, err := raft.NewTCPTransportWithConfig("127.0.0.1:0", nil, config)
		if err != nil {
			t.Fatal(err)
		}
		s.trans = trans
	}
	start := func(s *tcpServer) {
		var list []raft.ServerAddress
		for _, o := range servers {
			list = append(list, o.trans.LocalAddr())
		}
		err := raft.JoinCluster(s.conf, s.store, s.store, s.snaps, s.trans, list)
		if err != nil {
			t.Fatal(err)
		}
		if s.Raft, err = raft.NewRaft(s.conf, &rafttest.MockFSM{}, s.store, s.store, s.snaps, s.trans); err != nil {
			t.Fatal(err)
		}
	}
	stop := func(s *tcpServer) {
		if err := s.Shutdown().Error(); err != nil {
			t.Error(err)
		}
	}
	var members raft.Configuration
	for _, id := range []raft.ServerID{"n1", "n2", "n3"} {
		s := &tcpServer{conf: raft.DefaultConfig(), store: raft.NewInmemStore(), snaps: raft.NewInmemSnapshotStore()}
		s.conf.LocalID, s.conf.Logger = id, hclog.NewNullLogger()
		s.conf.HeartbeatTimeout, s.conf.ElectionTimeout, s.conf.LeaderLeaseTimeout = 300*time.Millisecond, 300*time.Millisecond, 200*time.Millisecond
		listen(s)
		servers = append(servers, s)
		members.Servers = append(members.Servers, raft.Server{ID: id, Address: s.trans.LocalAddr()})
	}
	for _, s := range servers {
		if err := raft.BootstrapCluster(s.conf, s.store, s.store, s.snaps, s.trans, members); err != nil {
			t.Fatal(err)
		}
		start(s)
		defer func() { stop(s) }()
	}
	write := func() {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, _, err := servers[0].Propose(ctx, []byte("x"))
		// Retries, because the outcome is unknown if the leader was stopped.
		for err != nil && ctx.Err() == nil {
			_, _, err = servers[0].Propose(ctx, []byte("x"))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	write()
	// Wait until every server has an entry after the bootstrap entry. A server with only the
	// bootstrap entry would not be recognized at a new address (R33).
	for _, s := range servers {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := s.WaitApplied(ctx, 2); err != nil {
			t.Fatal(err)
		}
	}
	// Each server moves in turn, so the leader does too.
	for _, s := range servers {
		stop(s)
		listen(s)
		start(s)
		write()
		for deadline := time.Now().Add(time.Minute); !areKnown(servers); time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("the new addresses were not found within a minute: %v", servers[0].GetConfiguration().Configuration())
			}
		}
	}
}

// areKnown reports whether each server has stored a configuration with the current addresses of all
// servers.
func areKnown(servers []*tcpServer) bool {
	for _, s := range servers {
		known := s.GetConfiguration().Configuration().Servers
		if status := s.Status(); status.DurableIndex < status.LastIndex {
			// The configuration may not be on disk yet, and a restart could make s forget the only
			// peer address that still works.
			return false
		}
		for _, o := range servers {
			if !slices.Contains(known, raft.Server{ID: o.conf.LocalID, Address: o.trans.LocalAddr()}) {
				return false
			}
		}
	}
	return true
}
