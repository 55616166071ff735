package nodes

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests Propose and ReadIndex, which work on every server and not only on the
// leader.

// A command or a read on a follower takes one round trip more than on the leader. The response
// comes from the FSM of the server that was called.
func TestNodeProposeAnywhere(t *testing.T) {
	const latency, sync = 3 * time.Millisecond, 10 * time.Millisecond
	bubble(t, options{latency: latency, sync: sync}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		for _, n := range append(followers, lead) {
			time.Sleep(time.Second)
			start := time.Now()
			response, index, err := n.Propose(t.Context(), []byte("from "+n.id))
			took, want := time.Since(start), 4*latency+sync
			if n == lead {
				want = 2*latency + sync
			}
			if err != nil || index != lead.LastIndex() || took != want {
				t.Errorf("%s: index %d, error %v in %v, want %d in %v", n.id, index, err, took, lead.LastIndex(), want)
			}
			if got := n.fsm.list(); got[len(got)-1] != "from "+string(n.id) || response != len(got) {
				t.Errorf("%s has %q and answered %v", n.id, got, response)
			}
			lead.apply("x") // the followers do not know yet that this entry is committed
			start = time.Now()
			index, err = n.ReadIndex(t.Context())
			if took := time.Since(start); err != nil || index != lead.LastIndex() || took > 6*latency {
				t.Errorf("%s: read at %d, error %v in %v", n.id, index, err, took)
			}
			if got := n.fsm.list(); got[len(got)-1] != "x" {
				t.Errorf("%s has read %q", n.id, got)
			}
		}
	})
}

// forwarding is a transport that can forward calls to the leader.
type forwarding interface {
	raft.Transport
	raft.WithForwarding
}

// slowForwarding is a transport that takes a second for each MiB that it forwards.
type slowForwarding struct{ forwarding }

func (s slowForwarding) Forward(ctx context.Context, id raft.ServerID, target raft.ServerAddress, req *raft.ForwardRequest, resp *raft.ForwardResponse) error {
	size := 0
	for _, command := range req.Commands {
		size += len(command)
	}
	select {
	case <-time.After(time.Duration(size) * time.Second >> 20):
		return s.forwarding.Forward(ctx, id, target, req, resp)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// A forwarded command succeeds even if sending it takes longer than the election timeout.
func TestNodeProposeLarge(t *testing.T) {
	prepare := func(n *node) {
		n.wire = func(t raft.Transport) raft.Transport { return slowForwarding{t.(forwarding)} }
	}
	bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
		_, followers := c.split()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, _, err := followers[0].Propose(ctx, make([]byte, 8<<20)); err != nil {
			t.Error(err)
		}
	})
}

// Without a leader, Propose and ReadIndex wait for one. If their context ends first, they fail
// without effect.
func TestNodeProposeWaitsForALeader(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		c.net.Partition([]raft.ServerAddress{lead.addr}, []raft.ServerAddress{followers[0].addr}, []raft.ServerAddress{followers[1].addr})
		time.Sleep(10 * time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for _, n := range c.nodes {
			if _, _, err := n.Propose(ctx, []byte("never")); !errors.Is(err, raft.ErrNoEffect) || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("%s: Propose: %v", n.id, err)
			}
			if _, err := n.ReadIndex(ctx); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("%s: ReadIndex: %v", n.id, err)
			}
		}
		done := make(chan error)
		for _, n := range c.nodes {
			go func() {
				_, _, err := n.Propose(t.Context(), []byte("later"))
				done <- err
			}()
			go func() {
				_, err := n.ReadIndex(t.Context())
				done <- err
			}()
		}
		time.Sleep(10 * time.Second)
		c.heal()
		for range 2 * len(c.nodes) {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
	})
}

// Forwarding is unavailable if the transport cannot forward, or if the leader does not announce
// support for it, as with hashicorp/raft. Propose and ReadIndex then work only on the leader. On a
// follower they fail with ErrNotLeader and have no effect.
func TestNodeProposeWithoutForwarding(t *testing.T) {
	type plain struct{ raft.Transport }
	for name, without := range map[string]func(*node) bool{
		"nobody has it":         func(*node) bool { return true },
		"the leader has it not": func(n *node) bool { return n.id == "n1" },
	} {
		t.Run(name, func(t *testing.T) {
			prepare := func(n *node) {
				if without(n) {
					n.wire = func(t raft.Transport) raft.Transport { return plain{t} }
				}
			}
			bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
				lead := c.leader()
				if first := c.nodes[0]; lead != first {
					c.must(lead.LeadershipTransferToServer(first.id, first.addr))
				}
				lead, followers := c.split()
				for _, n := range followers {
					_, _, err := n.Propose(t.Context(), []byte("never"))
					if !errors.Is(err, raft.ErrNoEffect) || !errors.Is(err, raft.ErrNotLeader) {
						t.Errorf("Propose on %s: %v", n.id, err)
					}
					if _, err := n.ReadIndex(t.Context()); !errors.Is(err, raft.ErrNotLeader) {
						t.Errorf("ReadIndex on %s: %v", n.id, err)
					}
				}
				if _, _, err := lead.Propose(t.Context(), []byte("a")); err != nil {
					t.Error(err)
				}
				if _, err := lead.ReadIndex(t.Context()); err != nil {
					t.Error(err)
				}
				c.expect("a")
			})
		})
	}
}

// A non-member can ask any server for that server's identity. A non-member can also ask a follower
// to add it to the cluster, and the follower forwards the request to the leader.
func TestNodeAsksToBeAdded(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		n := c.add()
		n.start()
		trans := c.net.Join("addr-asker")
		got, err := raft.AskIdentity(t.Context(), trans, "asker", n.addr)
		if want := (raft.ServerIdentity{ID: n.id, Address: n.addr, Empty: true}); err != nil || got != want {
			t.Errorf("an empty server is %+v, %v", got, err)
		}
		got, err = raft.AskIdentity(t.Context(), trans, "asker", followers[0].addr)
		want := raft.ServerIdentity{ID: followers[0].id, Address: followers[0].addr, Term: lead.CurrentTerm(), LeaderID: lead.id, LeaderAddress: lead.addr}
		if err != nil || got != want {
			t.Errorf("a follower is %+v, %v", got, err)
		}
		if err := raft.AskToBeAdded(t.Context(), trans, followers[0].addr, n.id, n.addr); err != nil {
			t.Fatal(err)
		}
		if got := lead.suffrage(n.id); got != "Voter" {
			t.Errorf("the new server's suffrage is %q, want Voter", got)
		}
		if _, _, err := n.Propose(t.Context(), []byte("b")); err != nil {
			t.Error(err)
		}
		c.expect("a", "b")
	})
}

// Two commands share a batch that does not reach the leader, and the caller of one gives up. The
// other caller outlasts a short outage, but must not carry the abandoned command through a long one.
func TestAbandonedCommandIsNotResentForEver(t *testing.T) {
	for outage, isApplied := range map[time.Duration]bool{3 * time.Minute: true, 5 * time.Minute: false} {
		bubble(t, options{}, func(t *testing.T, c *cluster) {
			lead, followers := c.split()
			c.settle()
			c.net.Intercept(func(m rafttest.Message) error {
				if r, ok := m.Request.(*raft.ForwardRequest); ok && r.Kind == raft.ForwardCommands {
					return errors.New("lost")
				}
				return nil
			})
			propose := func(command string, patience time.Duration) error {
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				_, _, err := followers[0].Propose(ctx, []byte(command))
				return err
			}
			go propose("holds up the others", time.Second)
			synctest.Wait()
			go propose("abandoned", time.Minute)
			synctest.Wait()
			defer time.AfterFunc(outage, func() { c.net.Intercept(nil) }).Stop()
			err := propose("patient", time.Hour)
			if (err == nil) != isApplied || errors.Is(err, raft.ErrNoEffect) {
				t.Errorf("after an outage of %v, Propose returns %v", outage, err)
			}
			time.Sleep(outage)
			if got := lead.fsm.list(); slices.Contains(got, "abandoned") != isApplied {
				t.Errorf("after an outage of %v, the leader has applied %v", outage, got)
			}
		})
	}
}

// The callers of a follower share each fsync, as those of the leader do.
func TestFollowerGathersItsCallers(t *testing.T) {
	bubble(t, options{latency: 50 * time.Microsecond, sync: 4 * time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		timeOn := func(n *node) time.Duration {
			began := time.Now()
			var callers sync.WaitGroup
			for i := range 16 {
				callers.Go(func() {
					for range 50 {
						time.Sleep(time.Duration(i) * 20 * time.Microsecond)
						if _, _, err := n.Propose(t.Context(), []byte("a")); err != nil {
							t.Error(err)
						}
					}
				})
			}
			callers.Wait()
			return time.Since(began)
		}
		if onLeader, onFollower := timeOn(lead), timeOn(followers[0]); onFollower > onLeader*5/4 {
			t.Errorf("the writes take %v on a follower, and %v on the leader", onFollower, onLeader)
		}
	})
}
