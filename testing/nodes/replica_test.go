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

// This file tests read replicas, which are servers with JoinAsNonvoter.

// addReplica creates a read replica, without starting it.
func (c *cluster) addReplica() *node {
	n := c.add()
	n.conf.JoinAsNonvoter = true
	return n
}

// awaitSuffrage waits until all running servers list x with the given suffrage.
func (c *cluster) awaitSuffrage(x *node, want string) {
	c.t.Helper()
	c.wait(string(x.id)+" to be a "+want, func() bool {
		return !slices.ContainsFunc(c.running(), func(n *node) bool { return n.suffrage(x.id) != want })
	})
}

// expectNoVote checks that x ends as a non-voter, and that no configuration in the leader's log
// gives it a vote.
func (c *cluster) expectNoVote(x *node) {
	c.t.Helper()
	c.awaitSuffrage(x, "Nonvoter")
	time.Sleep(patience)
	lead := c.leader()
	for i := range lead.LastIndex() {
		var e raft.Log
		if lead.logs.GetLog(i+1, &e) == nil && e.Type == raft.LogConfiguration &&
			slices.Contains(raft.DecodeConfiguration(e.Data).Servers, members(x).Servers[0]) {
			c.t.Errorf("entry %d gives %s a vote", e.Index, x.id)
		}
	}
}

// A replica joins by itself and gets no vote, not after a lost disk or a recovery either.
func TestReplicaJoinsWithoutAVote(t *testing.T) {
	for name, list := range map[string]func(voters []*node, x *node) []*node{
		"listed first": func(voters []*node, x *node) []*node { return append([]*node{x}, voters...) },
		"listed last":  func(voters []*node, x *node) []*node { return append(voters, x) },
		"not listed":   func(voters []*node, _ *node) []*node { return voters },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{isEmpty: true, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				voters, x := []*node{c.add(), c.add(), c.add()}, c.addReplica()
				startAll := func() {
					for _, n := range c.nodes {
						if !n.up {
							n.joinCluster(list(voters, x)...)
						}
					}
					for _, n := range voters {
						c.awaitSuffrage(n, "Voter")
					}
					c.expectNoVote(x)
				}
				startAll()
				c.leader().apply("a")
				c.expect("a")

				x.stop()
				x.wipe()
				startAll()
				c.expect("a")

				c.stopAll()
				voters[0].recoverWith(true, members(voters[0]))
				for _, n := range c.nodes[1:] {
					n.wipe()
				}
				startAll()
				c.expect("a")
			})
		})
	}
}

// A server with a log keeps its suffrage, and reports a setting that disagrees with it.
func TestReplicaSettingAndSuffrage(t *testing.T) {
	restartWith := func(x *node, setting bool) {
		x.stop()
		x.conf.JoinAsNonvoter = setting
		x.joinCluster(x.c.nodes...)
	}
	for _, tt := range []struct {
		name          string
		joinsWith     bool // the setting at the first start
		then          func(c *cluster, x *node)
		suffrage      string
		misconfigured bool
	}{
		{"a replica", true, func(_ *cluster, x *node) { restartWith(x, true) }, "Nonvoter", false},
		{"a replica that loses the setting", true, func(_ *cluster, x *node) { restartWith(x, false) }, "Nonvoter", true},
		{"a replica after AddVoter", true, func(c *cluster, x *node) { c.must(c.leader().AddVoter(x.id, x.addr, 0, 0)) }, "Voter", true},
		{"a former replica after AddServer", true, func(c *cluster, x *node) {
			restartWith(x, false)
			if err := c.leader().join(x, patience); err != nil {
				c.t.Error(err)
			}
		}, "Voter", false},
		{"a voter that gets the setting", false, func(_ *cluster, x *node) { restartWith(x, true) }, "Voter", true},
		{"a voter with the setting after AddServer", false, func(c *cluster, x *node) {
			restartWith(x, true)
			if err := c.leader().join(x, patience); err != nil {
				c.t.Error(err)
			}
		}, "Voter", true},
		{"a voter with the setting after DemoteVoter", false, func(c *cluster, x *node) {
			restartWith(x, true)
			c.must(c.leader().DemoteVoter(x.id, 0, 0))
		}, "Nonvoter", false},
		{"a voter with the setting that loses its disk", false, func(_ *cluster, x *node) {
			x.stop()
			x.wipe()
			x.conf.JoinAsNonvoter = true
			x.joinCluster(x.c.nodes...)
		}, "Nonvoter", false},
		{"a non-voter from AddNonvoter", false, func(c *cluster, x *node) {
			x.stop()
			x.wipe()
			c.must(c.leader().RemoveServer(x.id, 0, 0))
			c.must(c.leader().AddNonvoter(x.id, x.addr, 0, 0))
			x.joinCluster(c.nodes...)
		}, "Nonvoter", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				c.leader().apply("a")
				x := c.add()
				x.conf.JoinAsNonvoter = tt.joinsWith
				x.joinCluster(c.nodes...)
				c.awaitSuffrage(x, map[bool]string{true: "Nonvoter", false: "Voter"}[tt.joinsWith])
				c.expect("a")
				tt.then(c, x)
				time.Sleep(patience)
				c.expect("a")
				if got := x.suffrage(x.id); got != tt.suffrage || x.has("misconfigured") != tt.misconfigured {
					t.Errorf("it is a %s with the problems %v, want a %s, and misconfigured: %t", got, x.Status().Problems, tt.suffrage, tt.misconfigured)
				}
			})
		})
	}
}

// AddServer gives a replica no vote. It says so only when the replica has caught up.
func TestAddServerOfAReplica(t *testing.T) {
	join := func(c *cluster, x *node) {
		x.joinCluster(c.nodes...)
		c.awaitSuffrage(x, "Nonvoter")
		c.converge()
	}
	for name, prepare := range map[string]func(c *cluster, x *node){
		"empty":             func(_ *cluster, x *node) { x.start() },
		"empty and joining": func(c *cluster, x *node) { x.joinCluster(c.nodes...) },
		"a non-voter":       join,
		"a non-voter that is down": func(c *cluster, x *node) {
			join(c, x)
			x.stop()
		},
		"removed, with a log": func(c *cluster, x *node) {
			join(c, x)
			x.stop()
			c.must(c.leader().RemoveServer(x.id, 0, 0))
			x.joinCluster(c.nodes...)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, x := c.leader(), c.addReplica()
				prepare(c, x)
				c.net.Intercept(func(m rafttest.Message) error {
					if r, ok := m.Request.(*raft.AppendEntriesRequest); ok && m.To == x.addr && len(r.Entries) > 0 {
						return errors.New("not now")
					}
					return nil
				})
				lead.apply("a")
				missed, added := lead.LastIndex(), make(chan error, 1)
				go func() { added <- lead.join(x, 2*patience) }()
				time.Sleep(10 * time.Second)
				if !x.up {
					x.joinCluster(c.nodes...)
				}
				time.Sleep(10 * time.Second)
				c.net.Intercept(nil)
				if slices.ContainsFunc(lead.Status().Members, func(m raft.Member) bool { return m.Staging }) {
					t.Error("the leader's status promises the replica a vote")
				}
				if len(added) > 0 {
					t.Fatalf("AddServer has returned before the catch-up: %v", <-added)
				}
				if err := <-added; !errors.Is(err, raft.ErrStaysNonvoter) {
					t.Fatalf("AddServer: %v, want ErrStaysNonvoter", err)
				}
				if got := x.LastIndex(); got < missed {
					t.Errorf("the replica's log ends at %d, want at least %d", got, missed)
				}
				c.expectNoVote(x)
				c.expect("a")
			})
		})
	}
}

// The addition of a replica can be repeated through any server, and the replica goes on serving.
func TestRepeatedAdditionOfAReplica(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		follower, x := c.others(c.leader())[0], c.addReplica()
		x.joinCluster(c.nodes...)
		c.awaitSuffrage(x, "Nonvoter")
		added := make(chan error, 1)
		go func() { added <- follower.HaveServerAdded(t.Context(), x.id, x.addr) }()
		c.awaitSuffrage(x, "Staging")
		if x.has("staging") {
			t.Error("the replica reports that it waits for a vote")
		}
		if err := <-added; !errors.Is(err, raft.ErrStaysNonvoter) {
			t.Errorf("HaveServerAdded: %v, want ErrStaysNonvoter", err)
		}
	})
}

func TestCoordinatorRefusesAReplica(t *testing.T) {
	bubble(t, options{isEmpty: true}, func(t *testing.T, c *cluster) {
		x := c.addReplica()
		coordinator, err := raft.NewCoordinator(x.id, c.net.Join("host").(raft.WithForwarding), x.conf.LeaderLeaseTimeout)
		if err != nil {
			t.Fatal(err)
		}
		defer coordinator.Close()
		x.conf.Coordinator, x.conf.Group = coordinator, "g"
		if err := x.tryStart(); err == nil || !strings.Contains(err.Error(), "JoinAsNonvoter") {
			t.Errorf("NewRaft: %v, want an error that names the setting", err)
		}
	})
}
