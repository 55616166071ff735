package nodes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests installing snapshots on followers.

// lag stops a follower, and compacts the leader's log so that the follower will need a
// snapshot.
func (c *cluster) lag(lead, away *node) {
	c.t.Helper()
	away.stop()
	lead.fill(20)
	c.must(lead.Snapshot())
	c.wait("the log to be compacted", func() bool { return lead.lacks(away.LastIndex() + 1) })
}

// lacks reports whether an entry is no longer in a node's store.
func (n *node) lacks(index uint64) bool {
	var e raft.Log
	return n.disk.GetLog(index, &e) == raft.ErrLogNotFound
}

func TestNodeInstall(t *testing.T) {
	for _, keep := range []uint64{0, 3} {
		bubble(t, options{config: trailing(keep), latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
			lead, followers := c.split()
			lead.apply("a")
			c.converge()
			away := followers[0]
			c.lag(lead, away)
			lead.apply("after")
			away.start()
			c.converge()
			if away.fsm.restored.Load() != 1 {
				t.Errorf("%d restores", away.fsm.restored.Load())
			}
			if away.snapshotIndex() != lead.snapshotIndex() || away.firstIndex() <= lead.snapshotIndex() {
				t.Errorf("the follower has snapshot %d and a log from %d, want %d", away.snapshotIndex(), away.firstIndex(), lead.snapshotIndex())
			}
			away.restart() // starts from the snapshot and the entries after it
			lead.apply("z")
			c.converge()
		})
	}
}

// While its FSM restores a snapshot, a follower still votes, answers heartbeats, and stores
// the entries that follow the snapshot.
func TestNodeInstallWhileBusy(t *testing.T) {
	bubble(t, options{config: trailing(2)}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		away := followers[0]
		c.lag(lead, away)
		away.start()
		away.fsm.restore.Hold()
		time.Sleep(time.Second)
		term := lead.CurrentTerm()
		lead.fill(10)
		time.Sleep(30 * time.Second)
		if away.CurrentTerm() != term || away.State() != raft.Follower || time.Since(away.LastContact()) > time.Second {
			t.Errorf("%v in term %d lost contact to its leader %v ago", away, away.CurrentTerm(), time.Since(away.LastContact()))
		}
		if got := away.fsm.list(); len(got) != 0 {
			t.Errorf("%q was applied during a restore", got)
		}
		// The next election needs the vote of the restoring follower.
		followers[1].stop()
		lead.stop()
		followers[1].start()
		next := c.claimant(away, followers[1])
		away.fsm.restore.Release()
		next.apply("z")
		c.converge()
	})
}

// A snapshot that arrives while the FSM is applying entries is restored afterwards.
func TestNodeInstallWhileApplying(t *testing.T) {
	bubble(t, options{config: trailing(2)}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		away := followers[0]
		away.fsm.apply.Hold()
		lead.fill(10)
		c.isolate(away)
		lead.fill(20)
		c.must(lead.Snapshot())
		c.heal()
		time.Sleep(20 * time.Second)
		away.fsm.apply.Release()
		lead.apply("z")
		c.converge()
	})
}

// snapshotStall ends before the sender gives up, whose wait for the reader would stop virtual time.
const snapshotStall = wireTimeout - 100*time.Millisecond

// stallSnapshot sends a server a snapshot in another's name. Its stream brings no data, and breaks
// after snapshotStall.
func (c *cluster) stallSnapshot(from, to *node, term uint64) {
	req := &raft.InstallSnapshotRequest{
		ProtocolVersion: 3, ID: []byte(from.id), Addr: []byte(from.addr), SnapshotVersion: 1,
		Term: term, Leader: []byte(from.addr), LastLogIndex: 99, LastLogTerm: term,
		Configuration: raft.EncodeConfiguration(c.configuration()), ConfigurationIndex: 1, Size: 1000,
	}
	data, source := io.Pipe()
	go c.net.Join("a stranger").InstallSnapshot(to.id, to.addr, req, new(raft.InstallSnapshotResponse), data)
	time.AfterFunc(snapshotStall, func() { source.CloseWithError(errors.New("broken")) })
	c.t.Cleanup(func() { time.Sleep(snapshotStall) })
	synctest.Wait()
}

func TestNodeVotesWhileASnapshotStalls(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		c.stallSnapshot(lead, followers[0], lead.CurrentTerm())
		req := &raft.RequestVoteRequest{
			ProtocolVersion: 3, ID: []byte(followers[1].id), Addr: []byte(followers[1].addr),
			Term: lead.CurrentTerm() + 1, LastLogIndex: 99, LastLogTerm: lead.CurrentTerm(), LeadershipTransfer: true,
		}
		start, resp := time.Now(), new(raft.RequestVoteResponse)
		err := c.net.Join("a candidate").RequestVote(followers[0].id, followers[0].addr, req, resp)
		if took := time.Since(start); err != nil || !resp.Granted || took >= snapshotStall {
			t.Errorf("after %v the answer is %+v, %v; want a vote at once", took, resp, err)
		}
	})
}

func TestLeaderDoesNotWaitForASnapshotOfAnOldTerm(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		c.stallSnapshot(followers[0], lead, lead.CurrentTerm()-1)
		start := time.Now()
		if lead.apply("a"); time.Since(start) >= snapshotStall {
			t.Errorf("the write took %v", time.Since(start))
		}
	})
}

// The store of a server that has installed a snapshot holds no entry. That must not look like a
// long log, or the server would take one snapshot after the other.
func TestInstalledSnapshotCallsForNoOther(t *testing.T) {
	config := func(conf *raft.Config) { conf.TrailingLogs, conf.SnapshotInterval = 0, time.Second }
	bubble(t, options{config: config}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		away := followers[0]
		c.lag(lead, away)
		away.start()
		c.converge()
		time.Sleep(time.Minute)
		if restored, taken := away.fsm.restored.Load(), away.fsm.released.Load(); restored != 1 || taken != 0 {
			t.Errorf("the server has restored %d snapshots and taken %d, want 1 and 0", restored, taken)
		}
	})
}

// An FSM that fails to restore a snapshot gets no more entries. Its node stays in the cluster,
// and recovers with the next snapshot.
func TestNodeInstallRestoreFails(t *testing.T) {
	bubble(t, options{config: trailing(2)}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		away := followers[0]
		c.lag(lead, away)
		time.Sleep(2 * wireTimeout) // lets all requests that were sent earlier time out
		away.fsm.failing.Store(true)
		away.start()
		time.Sleep(10 * time.Second)
		if got := away.fsm.list(); len(got) != 0 {
			t.Errorf("%q was applied after a failed restore", got)
		}
		if away.State() != raft.Follower {
			t.Errorf("%v", away)
		}
		away.fsm.failing.Store(false)
		lead.apply("z")
		c.converge()
	})
}

// The error with which an FSM refused a snapshot appears in the server's status, in the
// leader's status, and in the errors of Snapshot and AddServer. This also holds if the
// connection breaks while the leader waits for the answer.
func TestNodeInstallRefusalIsKnown(t *testing.T) {
	need.Slow(t)
	for _, cuts := range []bool{false, true} {
		bubble(t, options{config: trailing(2), prepare: files(func(*node, *crashtest.Disk, string) {})}, func(t *testing.T, c *cluster) {
			lead, _ := c.split()
			lead.fill(20)
			c.must(lead.Snapshot())
			late := c.add()
			late.start()
			late.fsm.failing.Store(true)
			late.fsm.restore.Hold()
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			defer cancel()
			added := make(chan error, 1)
			go func() { added <- lead.AddServer(ctx, late.id, late.addr) }()
			time.Sleep(time.Second)
			if cuts {
				c.isolate(late)
				time.Sleep(2 * wireTimeout)
				c.heal()
			}
			late.fsm.restore.Release()
			time.Sleep(10 * time.Second)
			for what, text := range map[string]string{
				"the leader":       lead.Status().Members[3].Replication.LastError,
				"the server":       late.Status().StoreError,
				"Snapshot there":   fmt.Sprint(late.Snapshot().Error()),
				"AddServer's call": (<-added).Error(),
			} {
				// Only a local caller gets the FSM's words, which may quote data.
				if !strings.Contains(text, "failed to restore snapshot") || strings.Contains(text, errRestore.Error()) != (what == "Snapshot there") {
					t.Errorf("cut off %t: %s says %q", cuts, what, text)
				}
			}
			late.fsm.failing.Store(false)
			lead.apply("z")
			c.converge()
			if text := late.Status().StoreError; text != "" {
				t.Errorf("the server has recovered, but still reports %q", text)
			}
		})
	}
}

// A node does not start if its FSM fails to restore the stored snapshot.
func TestNodeStartRestoreFails(t *testing.T) {
	bubble(t, options{size: 1, config: rarely}, func(t *testing.T, c *cluster) {
		n := c.leader()
		n.apply("a")
		c.must(n.Snapshot())
		n.stop()
		n.fsm.failing.Store(true)
		if err := n.tryStart(); !errors.Is(err, errRestore) {
			t.Errorf("NewRaft: %v, want the FSM's error", err)
		}
		n.fsm.failing.Store(false)
		n.start()
		c.leader().apply("b")
		c.expect("a", "b")
	})
}

// A snapshot is sent only once, even if the leader compacts its log several times during the
// transfer. This works because the leader keeps the entries that follow the snapshot.
func TestNodeInstallSlowerThanTheLog(t *testing.T) {
	config := func(conf *raft.Config) {
		conf.SnapshotThreshold, conf.SnapshotInterval, conf.TrailingLogs = 10, 100*time.Millisecond, 10
	}
	bubble(t, options{config: config}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		away := followers[0]
		c.lag(lead, away)
		var sent atomic.Int64
		c.net.Intercept(func(m rafttest.Message) error {
			if _, ok := m.Request.(*raft.InstallSnapshotRequest); ok {
				sent.Add(1)
				time.Sleep(3 * time.Second)
			}
			return nil
		})
		away.start()
		done := make(chan struct{})
		go func() {
			defer close(done)
			for range 1000 {
				lead.Apply([]byte("x"), 0)
				time.Sleep(10 * time.Millisecond)
			}
		}()
		<-done
		if away.LastIndex() < lead.LastIndex()-20 || sent.Load() > 2 {
			t.Errorf("the follower has %d of %d after %d snapshots", away.LastIndex(), lead.LastIndex(), sent.Load())
		}
		c.converge()
	})
}

// A snapshot whose transfer fails is sent again, soon.
func TestNodeInstallInterrupted(t *testing.T) {
	bubble(t, options{config: trailing(2)}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		away := followers[0]
		c.lag(lead, away)
		var tries atomic.Int64
		c.net.Intercept(func(m rafttest.Message) error {
			if _, ok := m.Request.(*raft.InstallSnapshotRequest); ok && tries.Add(1) < 5 {
				return errors.New("broken")
			}
			return nil
		})
		away.start()
		start := time.Now()
		c.converge()
		if took := time.Since(start); took > 2*time.Second {
			t.Errorf("took %v", took)
		}
	})
}

// A follower has uncommitted entries from a deposed leader. When it installs a snapshot, it
// discards all of those entries, whether they lie before or after the snapshot's index. The
// follower can become the leader afterwards.
func TestNodeInstallOnDivergentLog(t *testing.T) {
	bubble(t, options{config: trailing(0)}, func(t *testing.T, c *cluster) {
		old := c.leader()
		c.isolate(old)
		for range 100 {
			old.Apply([]byte("lost"), 0)
		}
		others := c.others(old)
		lead := c.leaderOf(others...)
		lead.fill(50)
		c.must(lead.Snapshot())
		c.wait("the log to be compacted", func() bool { return lead.lacks(10) })
		c.heal()
		want := c.converge()
		c.must(lead.LeadershipTransferToServer(old.id, old.addr))
		c.leaderOf(old).apply("z")
		x := c.add()
		x.start()
		c.must(old.AddNonvoter(x.id, x.addr, 0, 0))
		c.expect(append(want, "z")...)
	})
}

// A follower that was wiped and comes back in the same term is repaired.
func TestNodeWipedFollower(t *testing.T) {
	for _, snapshot := range []bool{false, true} {
		bubble(t, options{latency: time.Millisecond, config: trailing(5)}, func(t *testing.T, c *cluster) {
			lead, followers := c.split()
			lead.fill(20)
			if snapshot {
				c.must(lead.Snapshot())
			}
			lead.fill(3)
			c.converge()
			var sent atomic.Int64
			c.net.Intercept(func(m rafttest.Message) error {
				if _, ok := m.Request.(*raft.InstallSnapshotRequest); ok {
					sent.Add(1)
				}
				return nil
			})
			away := followers[0]
			away.stop()
			away.wipe()
			away.start()
			time.Sleep(10 * time.Second)
			if away.LastIndex() != lead.LastIndex() || sent.Load() > 2 {
				t.Errorf("snapshot=%v: the wiped follower has %d of %d after %d snapshots", snapshot, away.LastIndex(), lead.LastIndex(), sent.Load())
			}
		})
	}
}

// A server is shut down while its durable FSM restores a snapshot, and the restore finishes a
// moment later. The next start continues from the restored state.
func TestNodeShutdownWhileRestoring(t *testing.T) {
	bubble(t, options{config: trailing(0)}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.fill(20)
		c.must(lead.Snapshot())
		x, state := c.add(), &diskJournal{}
		x.user = func(j *journal) raft.FSM { return state.reopen(j) }
		x.start()
		x.fsm.restore.Hold()
		c.must(lead.AddNonvoter(x.id, x.addr, 0, 0))
		time.Sleep(time.Second)
		time.AfterFunc(time.Second, x.fsm.restore.Release)
		x.stop()
		x.start()
		c.converge()
	})
}

func TestSnapshotDuringARestoreOutlastsAChangeOfLeader(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, config: func(c *raft.Config) { c.TrailingLogs = 1 }}, func(_ *testing.T, c *cluster) {
		lead, followers := c.split()
		next, late := followers[0], followers[1]
		c.isolate(late)
		lead.fill(20)
		c.converge(lead, next)
		c.must(lead.Snapshot())
		c.must(next.Snapshot())
		late.fsm.restore.Hold()
		time.Sleep(10 * time.Second)
		c.heal()
		time.Sleep(20 * time.Second)
		f := late.Snapshot()
		c.must(lead.LeadershipTransferToServer(next.id, next.addr))
		c.leaderOf(next).apply("a")
		time.Sleep(20 * time.Second)
		late.fsm.restore.Release()
		c.must(f)
	})
}
