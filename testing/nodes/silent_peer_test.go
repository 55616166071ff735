package nodes

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file tests how a leader treats a server that does not answer.

// Heartbeats to a dead server back off, even while reads are served, because each heartbeat may
// cost a connection handshake and a FailedHeartbeatObservation.
func TestNodeSilentPeerIsRarelyAsked(t *testing.T) {
	need.Slow(t)
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		failures := observe[raft.FailedHeartbeatObservation](lead)
		followers[0].stop()
		time.Sleep(10 * time.Second)
		before := len(failures())
		for start := time.Now(); time.Since(start) < time.Minute; {
			c.must(lead.VerifyLeader())
		}
		// The limit is twice the expected number of heartbeats, because two may be in flight at
		// once.
		rare := 2 * int(time.Minute/(lead.conf.LeaderLeaseTimeout/2))
		if n := len(failures()) - before; n == 0 || n > rare {
			t.Errorf("%d heartbeats to a dead server in a minute, want up to %d", n, rare)
		}
	})
}

// The leader sends heartbeats to a silent server less and less often. Even so, a server that comes
// back gets a heartbeat before its election timeout expires. If the leader needs that server for a
// majority, the answer also arrives before the leader's lease expires.
func TestNodeSilentPeerIsBackInTime(t *testing.T) {
	need.Slow(t)
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		term := lead.CurrentTerm()
		followers[0].stop()
		for i := range 40 {
			time.Sleep(time.Minute + time.Duration(i)*17*time.Millisecond)
			back, gone := followers[i%2], followers[1-i%2]
			back.start()
			gone.stop()
			time.Sleep(5 * time.Second)
			if lead.State() != raft.Leader || lead.CurrentTerm() != term {
				t.Fatalf("change %d: %v in term %d, want the leader of term %d", i, lead, lead.CurrentTerm(), term)
			}
		}
	})
}

// A heartbeat may fail after the peer has already answered a later one. Such a failure does not
// mark the peer as silent again.
func TestNodeResumedOnce(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		resumed := observe[raft.ResumedHeartbeatObservation](lead)
		c.cut(lead, followers[1])
		time.Sleep(2 * time.Second)
		c.heal()
		time.Sleep(2 * time.Second)
		if got := resumed(); len(got) != 1 {
			t.Errorf("resumed %d times, want once: %v", len(got), got)
		}
	})
}

// serialTransport carries one call at a time to the distant n4, and counts those under way.
type serialTransport struct {
	raft.Transport
	turn  chan struct{}
	calls *atomic.Int64
}

func (s serialTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if id == "n4" {
		s.calls.Add(1)
		defer s.calls.Add(-1)
		s.turn <- struct{}{}
		time.Sleep(150 * time.Millisecond)
		<-s.turn
	}
	return s.Transport.AppendEntries(id, to, req, resp)
}

func TestHeartbeatsDoNotPileUpBehindEachOther(t *testing.T) {
	var calls atomic.Int64
	prepare := func(n *node) {
		n.wire = func(trans raft.Transport) raft.Transport {
			return serialTransport{trans, make(chan struct{}, 1), &calls}
		}
	}
	bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
		lead, far := c.leader(), c.add()
		far.start()
		c.must(lead.AddNonvoter(far.id, far.addr, 0, 0))
		if time.Sleep(30 * time.Second); calls.Load() > 15 {
			t.Errorf("%d calls are under way", calls.Load())
		}
		c.must(lead.RemoveServer(far.id, 0, 0))
		c.wait("the calls to end", func() bool { return calls.Load() == 0 })
	})
}
