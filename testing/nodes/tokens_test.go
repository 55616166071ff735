package nodes

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// This file tests that indexes keep rising through restores and recoveries.

// recoverLaggard recovers a server that has the command "a" and has missed "lost". It returns that
// server, still stopped, and the highest index that the cluster has used.
func (c *cluster) recoverLaggard() (survivor *node, used uint64) {
	lead, followers := c.split()
	lead.apply("a")
	c.expect("a")
	survivor = followers[0]
	survivor.stop()
	lead.apply(slices.Repeat([]string{"lost"}, 20)...)
	used = lead.LastIndex()
	c.stopAll()
	c.history.forget()
	survivor.recoverWith(false, members(survivor))
	return survivor, used
}

func (n *node) restoreCommands(commands ...string) {
	n.c.t.Helper()
	state := encodeJournal(commands...)
	if err := n.Restore(&raft.SnapshotMeta{Version: 1, Size: int64(len(state))}, bytes.NewReader(state), 0); err != nil {
		n.c.t.Fatal(err)
	}
}

func (c *cluster) expectAbove(index, used uint64) {
	c.t.Helper()
	if index <= used {
		c.t.Fatalf("the index %d follows %d", index, used)
	}
}

func (n *node) reportsOldIndexes() bool {
	return slices.ContainsFunc(n.Status().Problems, func(p raft.Problem) bool {
		return p.Condition == "snapshots_fail" && strings.Contains(p.Error, "tokens")
	})
}

// addAgain adds the other servers to a recovered one. The first keeps its old data.
func (c *cluster) addAgain(survivor *node) {
	for i, n := range c.others(survivor) {
		if i > 0 {
			n.wipe()
		}
		n.start()
		c.must(survivor.AddNonvoter(n.id, n.addr, 0, 0))
		c.converge(survivor, n)
		c.must(survivor.AddVoter(n.id, n.addr, 0, 0))
	}
}

func TestRecoveryRaisesIndexesBeforeTheFirstCommandAndJob(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		n, used := c.recoverLaggard()
		n.start()
		n.fsm.persist.Hold()
		job := n.startJob(untilDone)
		defer job.cancel()
		c.wait("a leader", func() bool { return n.State() == raft.Leader })
		write := n.Apply([]byte("b"), 0)
		if time.Sleep(time.Minute); len(job.started()) > 0 || len(n.fsm.list()) > 1 {
			t.Fatal("a job or a command has overtaken the snapshot")
		}
		n.fsm.persist.Release()
		c.must(write)
		c.wait("the job", func() bool { return len(job.started()) > 0 })
		c.expectAbove(min(write.Index(), job.started()[0].token), used)
		if n.fsm.restored.Load() > 0 {
			t.Error("the FSM has restored its own snapshot")
		}

		last := n.LastIndex()
		n.restart()
		c.leader().apply("c")
		if n.LastIndex() != last+2 {
			t.Errorf("a restart has moved the log from %d to %d", last, n.LastIndex())
		}
		c.addAgain(n)
		c.expect("a", "b", "c")
	})
}

// The survivor stops at each stage: before it leads, during Persist, and when the store has the
// snapshot but the log has not followed.
func TestRaiseOutlastsRestarts(t *testing.T) {
	bubble(t, options{sync: time.Millisecond}, func(t *testing.T, c *cluster) {
		n, used := c.recoverLaggard()
		n.start()
		n.restart()
		n.fsm.persist.Hold()
		c.wait("a leader", func() bool { return n.State() == raft.Leader })
		time.Sleep(time.Second)
		stopped := n.Shutdown()
		n.fsm.persist.Release()
		c.must(stopped)
		n.start()
		job := n.startJob(untilDone)
		defer job.cancel()
		c.expectAbove(job.expect(1, "a").token, used)
	})
}

// failingSnapshots is a journal whose Persist closes its sink and fails, while fails is set.
type failingSnapshots struct {
	*journal
	fails *atomic.Bool
}

func (f failingSnapshots) Snapshot() (raft.FSMSnapshot, error) {
	if f.fails.Load() {
		return abortedSnapshot{}, nil
	}
	return f.journal.Snapshot()
}

type abortedSnapshot struct{}

func (abortedSnapshot) Release() {}

func (abortedSnapshot) Persist(sink raft.SnapshotSink) error {
	_, err := io.WriteString(sink, "[]")
	return errors.Join(err, sink.Close(), errors.New("the state is locked"))
}

func (n *node) failSnapshots() *atomic.Bool {
	fails := new(atomic.Bool)
	fails.Store(true)
	n.user = func(j *journal) raft.FSM { return failingSnapshots{j, fails} }
	return fails
}

func TestSurvivorServesUntilItsSnapshotSucceeds(t *testing.T) {
	for name, isJoined := range map[string]bool{"alone": false, "with members": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{}, func(t *testing.T, c *cluster) {
				n, used := c.recoverLaggard()
				fails := n.failSnapshots()
				n.start()
				job := n.startJob(untilDone)
				defer job.cancel()
				first := job.expect(1, "a")
				n.apply("b")
				if isJoined {
					for _, other := range c.others(n) {
						other.wipe()
					}
					c.addAgain(n)
				}
				if time.Sleep(10 * time.Minute); first.ctx.Err() != nil || !n.reportsOldIndexes() {
					t.Fatalf("the job has ended with %v, and the problems are %v", first.ctx.Err(), n.Status().Problems)
				}

				fails.Store(false)
				time.Sleep(3 * time.Minute)
				c.expectAbove(job.expect(2, "a", "b").token, used)
				n.apply("c")
				c.expect("a", "b", "c")
				if n.reportsOldIndexes() {
					t.Error("the problem is still reported")
				}
			})
		})
	}
}

// opaqueSnapshots hides which store it wraps, and that its sinks can take a snapshot back.
type opaqueSnapshots struct{ raft.SnapshotStore }

func (s opaqueSnapshots) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(v, index, term, c, at, t)
	return struct{ raft.SnapshotSink }{sink}, err
}

// A raised snapshot that has failed, or has come too late, must not replace later writes.
func TestStartPassesOverARaiseThatWasGivenUp(t *testing.T) {
	for name, hangs := range map[string]bool{"Persist fails": false, "Persist hangs": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{}, func(t *testing.T, c *cluster) {
				n, used := c.recoverLaggard()
				n.snaps = opaqueSnapshots{n.snaps}
				fails := n.failSnapshots()
				fails.Store(!hangs)
				n.start()
				n.fsm.persist.Hold()
				time.Sleep(11 * time.Minute)
				n.apply("b")
				stopped := n.Shutdown()
				n.fsm.persist.Release()
				c.must(stopped)

				fails.Store(false)
				n.start()
				c.leader().apply("c")
				c.expect("a", "b", "c")
				c.expectAbove(n.LastIndex(), used+1000)
			})
		})
	}
}

// lastingSnapshots hides that the snapshots are in memory, so that a recovery raises the indexes.
type lastingSnapshots struct{ *raft.InmemSnapshotStore }

func (s lastingSnapshots) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, trans raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.InmemSnapshotStore.Create(v, index, term, c, at, trans)
	if err != nil {
		return nil, err
	}
	return struct{ *raft.InmemSnapshotSink }{sink.(*raft.InmemSnapshotSink)}, nil
}

// keepIndexes shows a recovered server that its snapshots are in memory, so that it keeps its log.
func (n *node) keepIndexes() { n.snaps = n.snaps.(lastingSnapshots).InmemSnapshotStore }

func TestRaiseKeepsALogThatOutlastsTheSnapshots(t *testing.T) {
	for name, prepare := range map[string]func(*node){
		"discarded": func(n *node) { n.snaps = raft.NewDiscardSnapshotStore() },
		"in memory": func(n *node) { n.snaps = raft.NewInmemSnapshotStore() },
		"wrapped":   func(n *node) { n.snaps = struct{ raft.SnapshotStore }{raft.NewInmemSnapshotStore()} },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{}, func(t *testing.T, c *cluster) {
				n, _ := c.recoverLaggard()
				for _, command := range []string{"b", "c"} {
					prepare(n)
					n.start()
					c.leader().apply(command)
					n.stop()
				}
				if got := n.fsm.list(); !slices.Equal(got, []string{"a", "b", "c"}) {
					t.Errorf("the state is %q", got)
				}
			})
		})
	}
}

// stubSnapshots is a journal whose snapshots are empty.
type stubSnapshots struct{ *journal }

func (s stubSnapshots) Snapshot() (raft.FSMSnapshot, error) { return s, nil }
func (stubSnapshots) Persist(sink raft.SnapshotSink) error  { return sink.Close() }
func (stubSnapshots) Release()                              {}

func TestRaiseKeepsTheLogIfTheSnapshotIsEmpty(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		n, _ := c.recoverLaggard()
		n.user = func(j *journal) raft.FSM { return stubSnapshots{j} }
		for _, command := range []string{"b", "c"} {
			n.start()
			c.leader().apply(command)
			n.stop()
		}
		if got := n.fsm.list(); !slices.Equal(got, []string{"a", "b", "c"}) {
			t.Errorf("the state is %q", got)
		}
	})
}

// With snapshots turned off, only an earlier one shows that the FSM's Snapshot is no stub.
func TestRaiseKeepsTheLogOfAServiceWithoutSnapshots(t *testing.T) {
	byThreshold := func(c *raft.Config) { c.SnapshotThreshold = 1e6 }
	for name, tt := range map[string]struct {
		turnOff                           func(*raft.Config)
		hasCommand, hasSnapshot, isRaised bool
	}{
		"by threshold":    {turnOff: byThreshold, hasCommand: true},
		"by interval":     {turnOff: func(c *raft.Config) { c.SnapshotInterval = 30 * 24 * time.Hour }, hasCommand: true},
		"with a snapshot": {turnOff: byThreshold, hasCommand: true, hasSnapshot: true, isRaised: true},
		"without data":    {turnOff: byThreshold},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{size: 1, config: tt.turnOff}, func(t *testing.T, c *cluster) {
				n := c.leader()
				isRaisedByRecovery := func() bool {
					last := n.LastIndex()
					n.stop()
					n.recoverWith(false, members(n))
					n.start()
					c.leader().apply("new")
					return n.LastIndex() > last+1000
				}
				if tt.hasSnapshot {
					n.apply("first")
					c.must(n.Snapshot())
				}
				if tt.hasCommand {
					n.apply("a")
				}
				if got := isRaisedByRecovery(); got != tt.isRaised {
					t.Errorf("raised: %v, want %v", got, tt.isRaised)
				}
			})
		})
	}
}

// An FSM that keeps its state needs no restore for the raise, nor at the next start.
func TestRaiseLeavesAKeptStateAlone(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		n, used := c.recoverLaggard()
		n.start()
		c.must(c.leader().Barrier(0))
		n.stop()
		kept := n.fsm
		n.keepState()
		n.start()
		c.leader().apply("b")
		c.expectAbove(n.LastIndex(), used+1000)
		if got := n.fsm.list(); !slices.Equal(got, []string{"a", "b"}) || kept.restored.Load()+n.fsm.restored.Load() > 0 {
			t.Errorf("the state is %q, or was restored", got)
		}
	})
}

func TestRestoreWaitsForTheRaise(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		n, _ := c.recoverLaggard()
		n.start()
		n.fsm.persist.Hold()
		c.wait("a leader", func() bool { return n.State() == raft.Leader })
		time.AfterFunc(time.Minute, n.fsm.persist.Release)
		n.restoreCommands("restored")
		c.expect("restored")
	})
}

func TestRecoveryWithAnFSMKeepsItsIndexes(t *testing.T) {
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		n := c.leader()
		n.apply("a")
		last := n.LastIndex()
		n.stop()
		n.recoverWith(true, members(n))
		n.start()
		if c.leader().apply("b"); n.LastIndex() != last+2 {
			t.Errorf("the log has moved from %d to %d", last, n.LastIndex())
		}
	})
}

// A follower that has missed a repeated restore lacks one snapshot, and its recovery overtakes
// that.
func TestRestoresWithoutAPauseStayBehindTheClock(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.restoreCommands("first")
		c.expect("first")
		laggard := followers[0]
		laggard.stop()
		for range 5 {
			lead.restoreCommands("again")
		}
		for _, m := range lead.Status().Members {
			if m.ID == laggard.id && m.Replication.Behind > 2 {
				t.Errorf("the follower is %d entries behind", m.Replication.Behind)
			}
		}
		used := lead.LastIndex()
		c.stopAll()
		laggard.recoverWith(false, members(laggard))
		laggard.start()
		job := laggard.startJob(untilDone)
		defer job.cancel()
		c.expectAbove(job.expect(1, "first").token, used)
	})
}
