package nodes

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func (n *node) cannotForward() bool {
	return slices.ContainsFunc(n.Status().Problems, func(p raft.Problem) bool { return p.Condition == "cannot_forward" })
}

// Followers reach a leader at its configured address if the advertised one leads nowhere.
func TestLeaderIsReachedAtItsConfiguredAddress(t *testing.T) {
	for _, host := range []string{"[::]", "0.0.0.0", "", "inside"} {
		t.Run(host, func(t *testing.T) {
			prepare := func(n *node) {
				advertised := raft.ServerAddress(host + ":700" + string(n.id[1:]))
				n.wire = func(trans raft.Transport) raft.Transport { return named{trans.(endpoint), advertised} }
			}
			bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
				_, followers := c.split()
				n, began := followers[0], time.Now()
				ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
				defer cancel()
				limit := 200 * time.Millisecond
				if host == "inside" { // only an attempt shows that this address is useless
					limit = 3 * time.Second
				}
				if _, _, err := n.Propose(ctx, []byte("a")); err != nil || time.Since(began) > limit {
					t.Fatalf("Propose returns %v after %v", err, time.Since(began))
				}
				if _, err := n.ReadIndex(ctx); err != nil {
					t.Error(err)
				}
				added := c.add()
				added.start()
				if err := raft.AskToBeAdded(ctx, c.net.Join("asker"), n.addr, added.id, added.addr); err != nil {
					t.Error(err)
				}
				if err := n.HaveServerRemoved(ctx, added.id); err != nil {
					t.Error(err)
				}
				if time.Sleep(20 * time.Second); n.cannotForward() {
					t.Error(n.Status().Problems)
				}
			})
		})
	}
}

// mirroring is a transport whose forwarded requests are answered with the sender's own header. If
// loops is set, the sender has really answered.
type mirroring struct {
	endpoint
	loops *atomic.Bool
}

func (m mirroring) Forward(ctx context.Context, id raft.ServerID, to raft.ServerAddress, req *raft.ForwardRequest, resp *raft.ForwardResponse) error {
	if m.loops.Load() {
		to = m.LocalAddr()
	}
	err := m.endpoint.Forward(ctx, id, to, req, resp)
	resp.RPCHeader = req.RPCHeader
	return err
}

// A server's answer to itself proves no link to the leader, but an answer with an echoed header
// does.
func TestOwnAnswerProvesNoLink(t *testing.T) {
	var loops atomic.Bool
	prepare := func(n *node) {
		n.wire = func(trans raft.Transport) raft.Transport { return mirroring{trans.(endpoint), &loops} }
	}
	bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
		_, followers := c.split()
		if time.Sleep(25 * time.Second); followers[0].cannotForward() {
			t.Error(followers[0].Status().Problems)
		}
		loops.Store(true)
		c.wait("the broken link to show", followers[0].cannotForward)
	})
}

// A founder that starts late, or on a new disk, knows the leader only by its configured address.
func TestNewServerFollowsALeaderThatAdvertisesItsBindAddress(t *testing.T) {
	prepare := func(n *node) {
		n.wire = func(trans raft.Transport) raft.Transport {
			return named{trans.(endpoint), raft.ServerAddress("[::]:700" + n.id[1:])}
		}
	}
	bubble(t, options{size: 2, prepare: prepare}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		followers[0].renew(c.nodes...)
		lead.apply("b")
	})
}
