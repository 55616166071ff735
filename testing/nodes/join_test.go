package nodes

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests AddServer, and voters that lose their disk (R30). The scripts in
// testdata/scripts test the individual steps of a join.

// join calls AddServer for x with the given timeout.
func (n *node) join(x *node, within time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	return n.AddServer(ctx, x.id, x.addr)
}

// A server joins a cluster of any size, and is a voter when AddServer returns. The cluster can
// then survive the loss of another server.
func TestNodeAddServer(t *testing.T) {
	for _, size := range []int{1, 2, 3} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			bubble(t, options{size: size, latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead := c.leader()
				lead.apply("a")
				x := c.add()
				x.start()
				if err := lead.join(x, time.Minute); err != nil {
					t.Fatal(err)
				}
				if got := lead.suffrage(x.id); got != "Voter" {
					t.Errorf("the server is a %s", got)
				}
				if err := lead.join(x, time.Minute); err != nil {
					t.Errorf("again: %v", err)
				}
				lead.apply("b")
				c.converge()
				if size > 1 {
					lead.stop()
					c.leader().apply("c")
				}
			})
		})
	}
}

// AddServer changes nothing for a server that cannot join, and its error says what to do.
func TestNodeAddServerRefused(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		x, alone := c.add(), c.add()
		alone.bootstrap(raft.Configuration{Servers: []raft.Server{{ID: alone.id, Address: alone.addr}}})
		alone.start()
		c.wait("another cluster", func() bool { return alone.State() == raft.Leader })
		before := lead.GetConfiguration().Configuration()
		for _, tt := range []struct {
			what string
			on   *node
			id   raft.ServerID
			addr raft.ServerAddress
			want string
		}{
			{"nobody answers", lead, x.id, x.addr, "was not added: the server has not answered"},
			{"another server answers", lead, x.id, alone.addr, "the address leads to another server"},
			{"it leads another cluster", lead, alone.id, alone.addr, "empty its directory first"},
			{"an address that is taken", lead, x.id, followers[0].addr, "has to be removed first"},
			{"a voter elsewhere", lead, followers[0].id, x.addr, "belongs to a voter at " + string(followers[0].addr)},
			{"no ID", lead, "", x.addr, "empty ID"},
			{"not on the leader", followers[0], x.id, x.addr, raft.ErrNotLeader.Error()},
		} {
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			if err := tt.on.AddServer(ctx, tt.id, tt.addr); err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("%s: %v, want %q", tt.what, err, tt.want)
			}
			cancel()
		}
		if after := lead.GetConfiguration().Configuration(); fmt.Sprint(after) != fmt.Sprint(before) {
			t.Errorf("the configuration was %v, and is %v", before, after)
		}
		lead.apply("a")
	})
}

// A server that dies while it joins does not block writes, even in a cluster of one. When it
// returns it becomes a voter, although the AddServer call has timed out.
func TestNodeAddServerHalfWay(t *testing.T) {
	bubble(t, options{size: 1, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, x := c.leader(), c.add()
		x.start()
		joined := make(chan error)
		go func() { joined <- lead.join(x, 10*time.Second) }()
		c.wait("the server to be a member", func() bool { return lead.suffrage(x.id) == "Staging" })
		x.stop()
		for range 20 {
			time.Sleep(time.Second)
			lead.apply("alone")
		}
		if err := <-joined; !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "the server does not answer") {
			t.Errorf("AddServer: %v", err)
		}
		x.start()
		c.wait("the server to have its vote", func() bool { return x.suffrage(x.id) == "Voter" })
		lead.apply("with the other")
	})
}

// A server that receives entries but cannot reach the leader is not promoted to voter, because
// it would be useless in an election.
func TestNodeAddServerWithoutWayBack(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, x := c.leader(), c.add()
		x.start()
		c.net.Intercept(func(m rafttest.Message) error {
			if m.From == x.addr {
				return errors.New("no route")
			}
			return nil
		})
		err := lead.join(x, 10*time.Second)
		if err == nil || !strings.Contains(err.Error(), "can't reach this leader, whose address is "+string(lead.addr)) {
			t.Errorf("AddServer: %v", err)
		}
		c.net.Intercept(nil)
		if err := lead.join(x, time.Minute); err != nil {
			t.Error(err)
		}
	})
}

// slowPipelines takes a minute to open a pipeline.
type slowPipelines struct {
	raft.Transport
	raft.WithPreVote
}

func (s slowPipelines) AppendEntriesPipeline(id raft.ServerID, target raft.ServerAddress) (raft.AppendPipeline, error) {
	time.Sleep(time.Minute)
	return s.Transport.AppendEntriesPipeline(id, target)
}

// The new server catches up before a pipeline is open, and still gets no vote without a way back.
func TestNodeAddServerWithoutWayBackOrPipeline(t *testing.T) {
	wire := func(trans raft.Transport) raft.Transport { return slowPipelines{trans, trans.(raft.WithPreVote)} }
	bubble(t, options{latency: time.Millisecond, prepare: func(n *node) { n.wire = wire }}, func(t *testing.T, c *cluster) {
		lead, x := c.leader(), c.add()
		x.start()
		c.net.Intercept(func(m rafttest.Message) error {
			if m.From == x.addr {
				return errors.New("no route")
			}
			return nil
		})
		if err := lead.join(x, 10*time.Second); err == nil || !strings.Contains(err.Error(), "can't reach this leader") {
			t.Errorf("AddServer: %v", err)
		}
		time.Sleep(time.Minute) // the pipelines open
	})
}

// A voter that returns with an empty disk catches up, and the log gets no entry for that.
func TestNodeVoterComesBackEmpty(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		c.converge()
		x := followers[0]
		x.stop()
		x.wipe()
		x.start()
		last := lead.LastIndex()
		c.converge()
		time.Sleep(time.Minute)
		if got := lead.LastIndex(); got != last || x.suffrage(x.id) != "Voter" {
			t.Errorf("the log has grown from %d to %d, and %s is a %s", last, got, x.id, x.suffrage(x.id))
		}
		followers[1].stop()
		lead.apply("b")
		c.converge()
	})
}

// This test replaces a dead voter by the procedure in docs/guides/members.md, and restarts the
// leader after each step. At no step does the quorum require all live servers, including the new
// one, to be up.
func TestNodeReplacement(t *testing.T) {
	for _, sameAddress := range []bool{false, true} {
		t.Run(fmt.Sprintf("same address %t", sameAddress), func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
				_, followers := c.split()
				dead, x := followers[0], c.add()
				dead.stop()
				steps := []func(lead *node) error{
					func(lead *node) error { return lead.DemoteVoter(dead.id, 0, 0).Error() },
					func(lead *node) error { return lead.join(x, time.Minute) },
					func(lead *node) error { return lead.RemoveServer(dead.id, 0, 0).Error() },
				}
				if sameAddress {
					x.addr = dead.addr
					steps = []func(lead *node) error{steps[2], steps[1]}
				}
				x.start()
				for i, step := range steps {
					lead := c.leader()
					if err := step(lead); err != nil {
						t.Fatalf("step %d: %v", i+1, err)
					}
					lead.apply(fmt.Sprintf("after step %d", i+1))
					lead.stop()
					lead.start()
				}
				lead := c.leader()
				c.wait("the end", func() bool { return lead.suffrage(x.id) == "Voter" && lead.suffrage(dead.id) == "" })
				c.others(lead, x)[0].stop() // the cluster tolerates one failure again
				lead.apply("b")
			})
		})
	}
}
