package nodes

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// This file tests servers that return after a recovery, or are recovered with a state on disk.

// The survivor is a deposed leader, so the first replacing entry has the term of the other's snapshot.
func TestKeptStateIsReplacedAfterARestartWithAnOldSnapshot(t *testing.T) {
	for name, tt := range map[string]struct{ hasSnapshot, restarts bool }{
		"both": {true, true}, "no snapshot": {false, true}, "no restart": {true, false},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				survivor, followers := c.split()
				former := followers[0]
				survivor.apply("common")
				if c.converge(); tt.hasSnapshot {
					c.must(former.Snapshot())
				}
				c.isolate(survivor)
				_ = survivor.Apply([]byte("tail"), 0).Error()
				survivor.stop()
				c.net.Heal()
				c.leader().fill(10)
				c.converge()
				c.stopAll()
				c.history.forget()
				survivor.recoverWith(false, members(survivor))
				survivor.start()
				c.leader().apply("new")
				former.keepState()
				c.must(survivor.AddVoter(former.id, former.addr, 0, 0))
				survivor.restart()
				former.start()
				c.wait("the truncation", func() bool { return former.LastIndex() <= survivor.LastIndex() })
				if tt.restarts {
					former.restart()
				}
				time.Sleep(5 * time.Minute)
				if got, want := former.fsm.list(), survivor.fsm.list(); !slices.Equal(got, want) {
					t.Errorf("the state is %q, want %q; problems: %v", got, want, former.Status().Problems)
				}
			})
		})
	}
}

// recoverWithoutTail recovers a follower, and adds the stopped leader, whose last ten commands it lacks.
func (c *cluster) recoverWithoutTail(isCommitted bool, prepare func(survivor *node)) (survivor, former *node) {
	former, followers := c.split()
	survivor = followers[0]
	former.apply("common")
	c.converge()
	if survivor.stop(); !isCommitted {
		followers[1].stop()
	}
	for range 10 {
		former.Apply([]byte("tail"), 0)
	}
	time.Sleep(5 * time.Second)
	c.stopAll()
	c.history.forget()
	survivor.recoverWith(false, members(survivor))
	prepare(survivor)
	survivor.start()
	c.leader().apply("new")
	former.keepState()
	c.must(survivor.AddVoter(former.id, former.addr, 0, 0))
	return survivor, former
}

func TestLastServerWithAStateIsNotRemoved(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		survivor, former := c.recoverWithoutTail(false, func(*node) {})
		survivor.restart()
		survivor.fsm.persist.Hold() // the snapshot takes half a minute
		former.start()
		c.leader()
		time.Sleep(15 * time.Second)
		t.Log("RemoveServer:", outcome(c.leader().RemoveServer(survivor.id, 0, 0)))
		time.Sleep(15 * time.Second)
		survivor.fsm.persist.Release()
		for range 2 {
			time.Sleep(time.Minute)
			c.want(c.leader().Apply([]byte("later"), time.Second), nil)
			former.restart()
		}
		c.leader().Barrier(0)
		time.Sleep(time.Second)
		t.Log("state:", former.fsm.list())
	})
}

type withoutSnapshots struct{ *journal }

func (withoutSnapshots) Snapshot() (raft.FSMSnapshot, error) { return nil, errors.New("no space") }

func TestReturningVoterHelpsALeaderWhoseSnapshotsFail(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		_, former := c.recoverWithoutTail(false, func(n *node) {
			n.user = func(j *journal) raft.FSM { return withoutSnapshots{j} }
		})
		former.start()
		time.Sleep(5 * time.Minute)
		c.leader().apply("later")
		t.Log("state:", former.fsm.list())
	})
}

func TestRecoveryDoesNotAcceptAnAbandonedStateSilently(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		survivor, former := c.recoverWithoutTail(true, func(*node) {})
		survivor.restart()
		former.fsm.failing.Store(true)
		former.start()
		c.leader().apply("acknowledged")
		c.stopAll()
		if raft.RecoverCluster(former.conf, nil, former.logs, former.disk, former.snaps, c.net.Join(former.addr), members(former)) != nil {
			return
		}
		former.start()
		if c.must(c.leader().Barrier(0)); !slices.Contains(former.fsm.list(), "acknowledged") {
			t.Errorf("the state is %q", former.fsm.list())
		}
	})
}

func TestKeptStateIsReplacedWithRestoreCommittedLogs(t *testing.T) {
	for _, isCommitted := range []bool{false, true} {
		bubble(t, options{latency: time.Millisecond, config: restoring}, func(t *testing.T, c *cluster) {
			survivor, former := c.recoverWithoutTail(isCommitted, func(*node) {})
			survivor.restart()
			former.start()
			c.expect("common", "new")
		})
	}
}

func TestRecoveryWithAnEmptyFSMKeepsTheDataOfAFailedSnapshot(t *testing.T) {
	store := func(t *testing.T) raft.SnapshotStore {
		return &customStore{SnapshotStore: fileSnapshots(t, t.TempDir(), 1)}
	}
	withHalving(t, store, func(c *cluster, n *node, h *halving) {
		h.endWith(failPersist)
		_ = outcome(n.Snapshot())
		n.stop()
		n.conf.NoSnapshotRestoreOnStart = true
		n.recoverWith(true, members(n))
		n.conf.NoSnapshotRestoreOnStart = false // to see what the snapshot has
		n.start()
		c.expectCount(n, 10)
	})
}

func TestOldServersShareNoTermWithARecoveredOne(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		alone, other := followers[0], followers[1]
		lead.apply("common")
		c.converge()
		c.stopAll()
		alone.recoverWith(true, members(alone))
		alone.start()
		c.leader().apply("new")
		lead.start()
		other.start()
		c.wait("the leap", func() bool { return max(lead.CurrentTerm(), other.CurrentTerm()) >= alone.CurrentTerm() })
		c.isolate(alone)
		time.Sleep(10 * time.Second)
		c.history.forget()
		old := c.leaderOf(lead, other)
		old.fill(10)
		c.converge(lead, other)
		restarts := 0
		for ; restarts < 5 && alone.CurrentTerm() < old.CurrentTerm(); restarts++ {
			c.history.forget()
			alone.restart()
			c.isolate(alone)
			c.must(c.leaderOf(alone).Barrier(0))
		}
		if alone.CurrentTerm() == old.CurrentTerm() {
			t.Errorf("two leaders in term %d after %d restarts", old.CurrentTerm(), restarts)
		}
		alone.stop()
		c.net.Heal()
		c.history.forget()
		alone.start()
		time.Sleep(time.Minute)
		t.Log("states:", alone.State(), alone.fsm.list(), old.State(), old.fsm.list())
	})
}
