package nodes

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file tests an FSM with NoSnapshotRestoreOnStart on a server that has missed a recovery (R39,
// rule 8).

// keptJournal is a journal that outlasts a restart, and skips the entries that it has.
type keptJournal struct{ *journal }

func (j keptJournal) Apply(e *raft.Log) any {
	if e.Index <= j.last {
		return nil
	}
	return j.journal.Apply(e)
}

// keepState lets a stopped server's FSM keep its state from now on.
func (n *node) keepState() {
	kept := n.fsm
	n.conf.NoSnapshotRestoreOnStart = true
	n.user = func(j *journal) raft.FSM {
		j.commands, j.last, kept = kept.list(), kept.last, j
		return keptJournal{j}
	}
}

func TestKeptStateLosesTheCommandsThatARecoveryHasGivenUp(t *testing.T) {
	for name, tt := range map[string]struct{ hasFSM, failsAtFirst, isNeeded, leads bool }{
		"a recovery in the log":              {},
		"a recovery with an FSM":             {hasFSM: true},
		"a leader that has yet to commit":    {isNeeded: true},
		"the server leads before the commit": {isNeeded: true, leads: true},
		"a failed restore and a restart":     {hasFSM: true, failsAtFirst: true},
		"such a leader, and a restart":       {isNeeded: true, failsAtFirst: true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				former, followers := c.split()
				survivor := followers[0]
				former.apply("common")
				c.converge()
				survivor.stop()
				former.fill(10)
				c.stopAll()
				c.history.forget()
				survivor.recoverWith(tt.hasFSM, members(survivor))
				survivor.start()
				c.leader().apply("new")

				former.keepState()
				former.fsm.failing.Store(tt.failsAtFirst)
				c.must(survivor.AddVoter(former.id, former.addr, 0, 0))
				if tt.isNeeded {
					survivor.restart()
				}
				former.start()
				if tt.leads {
					for former.LastIndex() > survivor.LastIndex() {
						time.Sleep(100 * time.Microsecond) // less than a message takes
					}
					survivor.stop()
					survivor.conf.HeartbeatTimeout *= 10
					survivor.conf.ElectionTimeout *= 10
					survivor.start()
				}
				if tt.failsAtFirst {
					time.Sleep(time.Minute)
					former.stop()
					former.fsm.failing.Store(false)
					former.start()
				}
				c.wait("the survivor's state", func() bool { return slices.Equal(former.fsm.list(), []string{"common", "new"}) })
			})
		})
	}
}

// A mistaken recovery of another server makes the term leap too, and the leader may need this
// server's log before it can take a snapshot.
func TestKeptStateNeedsNoSnapshotForEntriesThatWereNeverCommitted(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		deposed := c.leader()
		deposed.apply("common")
		c.isolate(deposed)
		_ = deposed.Apply([]byte("uncommitted"), 0).Error()
		deposed.stop()
		c.heal()
		c.leader().apply("new")
		c.converge()
		recovered := c.others(deposed)[0]
		recovered.stop()
		recovered.recoverWith(true, members(c.nodes...))
		recovered.start()
		lead := c.others(deposed)[1]
		c.wait("the leap", func() bool { return lead.CurrentTerm() >= recovered.CurrentTerm() })
		recovered.stop()

		deposed.keepState()
		deposed.start()
		c.wait("the leader's state", func() bool { return slices.Equal(deposed.fsm.list(), []string{"common", "new"}) })
		if n := deposed.fsm.restored.Load(); n > 0 {
			t.Errorf("the FSM has restored %d snapshots", n)
		}
	})
}

// The survivor is a deposed leader, so the first replacing entry has the term of the other's snapshot.
func TestKeptStateIsReplacedAfterARestartWithAnOldSnapshot(t *testing.T) {
	need.Slow(t)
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
				c.heal()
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
		c.want(survivor.RemoveServer(survivor.id, 0, 0), raft.ErrNoEffect)
		survivor.fsm.persist.Release()
		c.expect("common", "new")
		time.Sleep(time.Second) // for a heartbeat
		c.must(survivor.RemoveServer(survivor.id, 0, 0))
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
		const remedy = "start once without NoSnapshotRestoreOnStart"
		err := raft.RecoverCluster(former.conf, keptJournal{former.fsm}, former.logs, former.disk, former.snaps, nil, members(former))
		if err == nil || !strings.Contains(err.Error(), remedy) {
			t.Fatalf("a recovery with the FSM returns %v", err)
		}
		former.recoverWith(false, members(former))
		former.start()
		c.wait("the advice", func() bool {
			return slices.ContainsFunc(former.Status().Problems, func(p raft.Problem) bool { return strings.Contains(p.Error, remedy) })
		})
		former.stop()
		former.user, former.conf.NoSnapshotRestoreOnStart = nil, false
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

// The start takes the failed snapshot as the log's base, and compacts past the whole one. The
// leader then has nothing to lose by another attempt.
func TestNewServerCatchesUpAfterAFailedSnapshotAndARestart(t *testing.T) {
	withHalving(t, snapshotStores["custom"], func(c *cluster, n *node, h *halving) {
		h.endWith(failPersist)
		if outcome(n.Snapshot()) == nil {
			t.Fatal("the snapshot has not failed")
		}
		n.stop()
		n.keepState()
		n.start()
		added := c.add()
		added.start()
		c.must(c.leader().AddNonvoter(added.id, added.addr, 0, 0))
		if got := c.converge(); len(got) != 20 {
			t.Errorf("the servers have %d commands, want 20", len(got))
		}
	})
}
