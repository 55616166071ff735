package nodes

import (
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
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
		c.net.Heal()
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
