package nodes

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests linearizable reads: VerifyLeader, ReadIndex, WaitApplied.

// A read on an idle leader costs one round trip, and no write.
func TestNodeReadIndex(t *testing.T) {
	const latency = 3 * time.Millisecond
	bubble(t, options{latency: latency, sync: 10 * time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		time.Sleep(time.Second)
		want, before, start := lead.CommitIndex(), lead.LastIndex(), time.Now()
		index, err := lead.ReadIndex(t.Context())
		if err != nil || index != want {
			t.Errorf("read index %d, error %v, want %d", index, err, want)
		}
		// The read first waits for a heartbeat round that is already under way. That round began
		// before the read, so it cannot confirm the read.
		if took := time.Since(start); took < 2*latency || took > 4*latency {
			t.Errorf("took %v, want one or two round trips of %v", took, 2*latency)
		}
		if lead.LastIndex() != before {
			t.Error("the read wrote an entry")
		}
		for _, n := range followers {
			if err := n.WaitApplied(t.Context(), index); err != nil {
				t.Error(err)
			}
			if got := n.fsm.list(); len(got) != 1 {
				t.Errorf("%s has %q at the read index", n.id, got)
			}
			if err := n.VerifyLeader().Error(); err != raft.ErrNotLeader {
				t.Errorf("VerifyLeader on a follower: %v", err)
			}
		}
	})
}

// A read waits until the FSM has applied all entries that were committed when the read
// arrived.
func TestNodeReadWaitsForFSM(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		before := lead.CommitIndex()
		lead.fsm.apply.Hold()
		f := lead.Apply([]byte("a"), 0)
		c.wait("a commit", func() bool { return lead.CommitIndex() > before })
		read := make(chan error, 1)
		go func() {
			_, err := lead.ReadIndex(context.Background())
			read <- err
		}()
		verify := lead.VerifyLeader()
		time.Sleep(10 * time.Second)
		select {
		case err := <-read:
			t.Fatalf("a read was confirmed before its index was applied: %v", err)
		default:
		}
		lead.fsm.apply.Release()
		if err := <-read; err != nil {
			t.Error(err)
		}
		c.must(verify)
		c.must(f)
	})
}

// A leader that is cut off from the other voters confirms no read, even if non-voters answer
// it.
func TestNodeNonvotersConfirmNothing(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, voters := c.split()
		for range 3 {
			n := c.add()
			n.start()
			c.must(lead.AddNonvoter(n.id, n.addr, 0, 0))
		}
		c.converge()
		c.cut(lead, voters[0])
		c.cut(lead, voters[1])
		c.want(lead.VerifyLeader(), raft.ErrLeadershipLost)
	})
}

// A read is not confirmed by the answer to a heartbeat that was sent before the read arrived,
// because the leader may have been deposed in between.
func TestNodeOldAnswersConfirmNothing(t *testing.T) {
	// Short enough that a heartbeat is answered before the next is sent.
	const latency = 30 * time.Millisecond
	bubble(t, options{latency: latency}, func(t *testing.T, c *cluster) {
		old, followers := c.split()
		beats := make(chan struct{})
		c.net.Intercept(func(m rafttest.Message) error {
			if r, ok := m.Request.(*raft.AppendEntriesRequest); ok && r.PrevLogEntry == 0 {
				select {
				case beats <- struct{}{}:
				default:
				}
			}
			return nil
		})
		time.Sleep(time.Second)
		<-beats
		time.Sleep(latency + latency/2)
		// A heartbeat has arrived, and its answers are in flight. All later messages of the
		// leader are lost.
		for _, f := range followers {
			c.net.Cut(old.addr, f.addr)
		}
		c.want(old.VerifyLeader(), raft.ErrLeadershipLost)
	})
}

// A leader is cut off, and another server is elected. The old leader must not confirm a read that
// began after the cut, even though its own clock showed that its lease was still valid when the
// read began.
func TestNodePausedLeader(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		old, followers := c.split()
		// The leader is cut off in both directions, and the reads begin before its lease expires.
		synctest.Wait()
		c.isolate(old)
		verify := old.VerifyLeader()
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if _, err := old.ReadIndex(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("ReadIndex: %v, want the context's error", err)
		}
		lead := c.leaderOf(followers...)
		lead.apply("a")
		c.heal()
		c.want(verify, raft.ErrLeadershipLost)
		if _, err := lead.ReadIndex(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// A new leader serves no read before an entry of its own term is committed and applied,
// because until then it does not know the commit index.
func TestNodeNewLeaderReads(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		old, followers := c.split()
		old.apply("a")
		c.heartbeatsOnly()
		old.stop()
		lead := c.claimant(followers...)
		commit := lead.CommitIndex()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if _, err := lead.ReadIndex(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("read before the term's first entry: %v", err)
		}
		if lead.State() != raft.Leader || lead.CommitIndex() != commit {
			t.Fatalf("%v, commit %d, want a leader with commit %d", lead, lead.CommitIndex(), commit)
		}
		c.net.Intercept(nil)
		index, err := lead.ReadIndex(t.Context())
		if err != nil || index <= commit {
			t.Errorf("read index %d, error %v, want one of the new term, above %d", index, err, commit)
		}
	})
}

// Reads that are waiting at the same time are confirmed by a single round of heartbeats.
func TestNodeReadsShareRounds(t *testing.T) {
	const latency = 3 * time.Millisecond
	bubble(t, options{latency: latency}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		time.Sleep(time.Second)
		start := time.Now()
		var futures []raft.Future
		for range 1000 {
			futures = append(futures, lead.VerifyLeader())
		}
		for _, f := range futures {
			c.must(f)
		}
		if took := time.Since(start); took > 4*latency {
			t.Errorf("1000 reads took %v, want two rounds at most", took)
		}
	})
}

// A single voter confirms reads by itself.
func TestNodeSingleRead(t *testing.T) {
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.apply("a")
		if index, err := lead.ReadIndex(t.Context()); err != nil || index != lead.CommitIndex() {
			t.Errorf("read index %d, error %v, want %d", index, err, lead.CommitIndex())
		}
	})
}

func TestNodeWaitApplied(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		n := followers[0]
		if err := n.WaitApplied(t.Context(), 1); err != nil {
			t.Errorf("waiting for an entry that is already applied: %v", err)
		}
		next := lead.LastIndex() + 1
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := n.WaitApplied(ctx, next); err != context.DeadlineExceeded {
			t.Errorf("outcome %v, want the context's error", err)
		}
		time.AfterFunc(time.Second, func() { lead.Apply([]byte("a"), 0) })
		if err := n.WaitApplied(t.Context(), next); err != nil || len(n.fsm.list()) != 1 {
			t.Errorf("outcome %v with %q", err, n.fsm.list())
		}
		time.AfterFunc(time.Second, func() { n.Shutdown() })
		if err := n.WaitApplied(t.Context(), next+1); err != raft.ErrRaftShutdown {
			t.Errorf("outcome %v, want %v", err, raft.ErrRaftShutdown)
		}
	})
}

func TestReadsSendANonvoterOnlyItsRegularHeartbeats(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, replica := c.leader(), c.add()
		replica.start()
		c.must(lead.AddNonvoter(replica.id, replica.addr, 0, 0))
		c.converge()
		var heartbeats atomic.Int64
		c.net.Intercept(func(m rafttest.Message) error {
			if r, ok := m.Request.(*raft.AppendEntriesRequest); ok && m.To == replica.addr && r.PrevLogEntry == 0 {
				heartbeats.Add(1)
			}
			return nil
		})
		for end := time.Now().Add(lead.conf.HeartbeatTimeout); time.Now().Before(end); {
			c.must(lead.VerifyLeader())
		}
		if n := heartbeats.Load(); n < 10 || n > 11 {
			t.Errorf("the non-voter has got %d heartbeats in ten intervals", n)
		}
	})
}
