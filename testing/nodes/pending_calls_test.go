package nodes

import (
	"context"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/distant"
)

// This file tests that a call does not wait for an answer that can't come.

func TestReadsEndAtRemoval(t *testing.T) { distant.CheckReadsAtRemoval(t, plainTCP.Start) }

func TestComparisonLeavesASilentLeader(t *testing.T) { distant.CheckSilentLeader(t, plainTCP.Start) }

func (n *node) startRead() runningCall {
	return startCall(func() error {
		_, err := n.ReadIndex(n.c.t.Context())
		return err
	})
}

// A removal ends a read that has its index, but not WaitApplied. Reads wait again once the server
// is back.
func TestRemovalEndsOnlyReads(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		removed := followers[0]
		removed.fsm.apply.Hold()
		lead.apply("a")
		read := removed.startRead()
		wait := startCall(func() error { return removed.WaitApplied(t.Context(), lead.LastIndex()) })
		c.must(lead.RemoveServer(removed.id, 0, 0))
		c.want(read, raft.ErrRemoved)

		c.must(lead.AddVoter(removed.id, removed.addr, 0, 0))
		c.wait("the server's return", func() bool { return removed.suffrage(removed.id) != "" })
		read = removed.startRead()
		removed.fsm.apply.Release()
		c.must(read)
		c.must(wait)
	})
}

func TestReadsEndOnALeaderThatRemovesItself(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, _ := c.split()
		c.converge()
		removal := lead.RemoveServer(lead.id, 0, 0)
		time.Sleep(time.Millisecond)
		var reads []raft.Future
		for range 500 { // so many that some lose the race with the shutdown
			reads = append(reads, lead.startRead())
		}
		c.must(removal)
		for _, read := range reads {
			c.want(read, raft.ErrRemoved)
		}
	})
}

// losesVersionRequest is a transport whose first request for a version gets no answer.
type losesVersionRequest struct {
	raft.Transport
	raft.WithForwarding
	hasLost bool
}

func (l *losesVersionRequest) Forward(ctx context.Context, id raft.ServerID, to raft.ServerAddress, req *raft.ForwardRequest, resp *raft.ForwardResponse) error {
	if req.Kind == raft.ForwardVersion && !l.hasLost {
		l.hasLost = true
		<-ctx.Done()
		return ctx.Err()
	}
	return l.WithForwarding.Forward(ctx, id, to, req, resp)
}

func TestRequireVersionLeavesASilentLeader(t *testing.T) {
	prepare := func(n *node) {
		n.wire = func(trans raft.Transport) raft.Transport {
			return &losesVersionRequest{Transport: trans, WithForwarding: trans.(raft.WithForwarding)}
		}
	}
	bubble(t, options{config: version(1), prepare: prepare}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		c.converge()
		call := startCall(func() error { return followers[0].RequireVersion(t.Context(), 1) })
		c.must(lead.LeadershipTransferToServer(followers[1].id, followers[1].addr))
		c.must(call)
	})
}
