package nodes

import (
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// This file tests that a read which has failed for a while leaves no condition behind.

// has reports whether a server's status lists a condition for itself.
func (n *node) has(condition string) bool {
	return slices.ContainsFunc(n.Status().Problems, func(p raft.Problem) bool { return p.Server == n.id && p.Condition == condition })
}

// The leader can't read the entries that a returning follower lacks, and loses its leadership
// before it can. Nobody asks it for those entries again.
func TestFormerLeaderForgetsFailedReads(t *testing.T) {
	for _, tt := range []struct {
		err      error
		isDamage bool
	}{{syscall.EMFILE, false}, {errors.New("the database is busy"), true}} {
		t.Run(tt.err.Error(), func(t *testing.T) {
			bubble(t, options{}, func(t *testing.T, c *cluster) {
				_, followers := c.split()
				behind := followers[0]
				behind.stop()
				c.leader().fill(20)
				for _, n := range c.running() {
					n.restart() // the entries are now only in the stores
				}
				lead := c.leader()
				c.converge()
				other := c.others(lead)[0]
				lead.fsm.persist.Hold() // a snapshot would end the condition by a compaction
				lead.disk.failReads(tt.err)
				behind.start()
				time.Sleep(5 * time.Second)
				c.must(lead.LeadershipTransferToServer(other.id, other.addr))
				if time.Sleep(time.Minute); lead.has("log_unreadable") != tt.isDamage {
					t.Errorf("while the reads fail, the problems are %v", lead.Status().Problems)
				}
				lead.disk.failReads(nil)
				time.Sleep(10 * time.Second)
				if s := lead.Status(); len(s.Problems) > 0 || s.StoreError != "" {
					t.Errorf("afterwards the problems are %v, and the store's error is %q", s.Problems, s.StoreError)
				}
			})
		})
	}
}

// refusedJournal is a DurableFSM whose LastDurable the system can refuse.
type refusedJournal struct {
	*journal
	isRefused *atomic.Bool
}

func (j refusedJournal) LastDurable() (index, term uint64, err error) {
	if j.isRefused.Load() {
		err = syscall.EMFILE
	}
	return 0, 0, err
}

func (j refusedJournal) RestoreAt(snapshot io.ReadCloser, _, _ uint64) error {
	return j.Restore(snapshot)
}

// The server is idle, so its log calls for no snapshot, which would call LastDurable again.
func TestFailureOfLastDurableIsReportedWhileItLasts(t *testing.T) {
	var isRefused atomic.Bool
	bubble(t, options{size: 1, prepare: func(n *node) {
		n.user = func(j *journal) raft.FSM { return refusedJournal{j, &isRefused} }
	}}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.apply("a")
		isRefused.Store(true)
		c.must(lead.Snapshot())
		if time.Sleep(15 * time.Minute); !lead.has("snapshots_fail") {
			t.Error("the failure is not reported")
		}
		isRefused.Store(false)
		if time.Sleep(20 * time.Second); lead.has("snapshots_fail") {
			t.Errorf("afterwards the problems are %v", lead.Status().Problems)
		}
	})
}

// stalledJournal is a refusedJournal whose next call of LastDurable can be delayed.
type stalledJournal struct {
	refusedJournal
	delay *atomic.Int64
}

func (j stalledJournal) LastDurable() (index, term uint64, err error) {
	time.Sleep(time.Duration(j.delay.Swap(0)))
	return j.refusedJournal.LastDurable()
}

// A slow call of LastDurable puts off the next one, but only while the calls fail.
func TestSlowLastDurableDoesNotProlongALaterFailure(t *testing.T) {
	for name, slowCallFails := range map[string]bool{"the slow call succeeds": false, "a snapshot's call succeeds": true} {
		t.Run(name, func(t *testing.T) {
			var isRefused atomic.Bool
			var delay atomic.Int64
			bubble(t, options{size: 1, prepare: func(n *node) {
				n.user = func(j *journal) raft.FSM { return stalledJournal{refusedJournal{j, &isRefused}, &delay} }
			}}, func(t *testing.T, c *cluster) {
				lead := c.leader()
				snapshot := func(refused bool) {
					isRefused.Store(refused)
					lead.apply("a")
					c.must(lead.Snapshot())
				}
				snapshot(true)
				delay.Store(int64(time.Minute))
				isRefused.Store(slowCallFails)
				if time.Sleep(2 * time.Minute); slowCallFails {
					snapshot(false)
				}
				if time.Sleep(time.Second); lead.has("snapshots_fail") {
					t.Fatal("the first failure is still reported")
				}
				snapshot(true)
				isRefused.Store(false)
				if time.Sleep(20 * time.Second); lead.has("snapshots_fail") {
					t.Error("the second failure is still reported")
				}
			})
		})
	}
}
