package nodes

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests that tokens keep rising through restores and recoveries.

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

// addAgain adds the other servers to a recovered one. The first keeps its old data.
func (c *cluster) addAgain(survivor *node) {
	for i, n := range slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n == survivor }) {
		if i > 0 {
			n.wipe()
		}
		n.start()
		c.must(survivor.AddNonvoter(n.id, n.addr, 0, 0))
		c.converge(survivor, n)
		c.must(survivor.AddVoter(n.id, n.addr, 0, 0))
	}
}

// token returns the token that a job gets on a leader.
func (n *node) token() uint64 {
	job := n.startJob(untilDone)
	defer job.cancel()
	n.c.wait("the job", func() bool { return len(job.started()) > 0 })
	return job.started()[0].token
}

// unimplemented is a journal whose Snapshot must not be called.
type unimplemented struct{ *journal }

func (unimplemented) Snapshot() (raft.FSMSnapshot, error) { panic("not implemented") }

func TestRecoveryKeepsTheLogAndRaisesTheTokens(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		n, used := c.recoverLaggard()
		n.user = func(j *journal) raft.FSM { return unimplemented{j} }
		n.start()
		c.addAgain(c.leader())
		for range 3 {
			lead := c.leader()
			token := lead.token()
			c.expectAbove(token, used)
			used = token
			lead.restart()
		}
		c.leader().apply("b")
		c.expect("a", "b")
		if first, _ := n.logs.FirstIndex(); first != 1 {
			t.Errorf("the log begins at %d", first)
		}
	})
}

// Each survivor has missed the step before its recovery.
func TestTokensRiseThroughRestoresAndRecoveries(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		var used uint64
		next := func() {
			t.Helper()
			token := c.leader().token()
			c.expectAbove(token, used)
			used = token
		}
		for range 3 {
			lead, followers := c.split()
			survivor := followers[0]
			c.converge()
			survivor.stop()
			lead.restoreCommands("restored")
			next()
			c.stopAll()
			c.history.forget()
			survivor.recoverWith(false, members(survivor))
			survivor.start()
			next()
			c.addAgain(survivor)
		}
	})
}

// A lone server leads itself, and must still accept a term of 16 digits.
func TestRecoveredClusterAddsALoneServer(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		n, _ := c.recoverLaggard()
		n.start()
		c.leader()
		lone := c.add()
		lone.bootstrap(members(lone))
		lone.start()
		c.wait("the lone server to lead", func() bool { return lone.State() == raft.Leader })
		c.must(n.AddNonvoter(lone.id, lone.addr, 0, 0))
		c.expect("a")
	})
}

// withoutClusterField makes the network drop the cluster ID from a leader's requests.
func withoutClusterField(c *cluster) {
	c.net.Intercept(func(m rafttest.Message) error {
		switch req := m.Request.(type) {
		case *raft.AppendEntriesRequest:
			req.Cluster = 0
		case *raft.InstallSnapshotRequest:
			req.Cluster = 0
		}
		return nil
	})
}

// Two survivors are recovered by mistake, and each takes a write. The second then adds the first.
func TestLaterRecoveryErasesNoOtherSurvivor(t *testing.T) {
	for name, prepare := range map[string]func(*cluster){
		"with cluster IDs":          func(*cluster) {},
		"with stores that lack one": func(c *cluster) { c.nodes[0].isOld, c.nodes[1].isOld = true, true },
		"with requests without one": withoutClusterField,
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{size: 2}, func(t *testing.T, c *cluster) {
				c.leader().apply("a")
				c.expect("a")
				c.stopAll()
				prepare(c)
				for _, n := range c.nodes {
					time.Sleep(10 * time.Minute)
					var stable raft.StableStore = n.disk
					if n.isOld {
						stable = withoutClusterKey{n.disk}
					}
					if err := raft.RecoverCluster(n.conf, nil, n.logs, stable, n.snaps, c.net.Join(n.addr), members(n)); err != nil {
						t.Fatal(err)
					}
					c.history.forget()
					n.start()
					c.leaderOf(n).apply(string(n.id))
				}
				first, second := c.nodes[0], c.nodes[1]
				_ = second.AddNonvoter(first.id, first.addr, 0, 0).Error() // it may be refused
				time.Sleep(5 * time.Minute)
				if got := first.fsm.list(); !slices.Equal(got, []string{"a", string(first.id)}) {
					t.Errorf("the first survivor has %q", got)
				}
			})
		})
	}
}

// indexUser is a journal that hands out its indexes, like the state machine of raftstate.
type indexUser struct {
	*journal
	persist func(raft.SnapshotSink) error // if not nil, it replaces the journal's Persist
}

func (u indexUser) NewEmpty() any {
	return indexUser{&journal{id: u.id, history: u.history}, u.persist}
}

func (u indexUser) Snapshot() (raft.FSMSnapshot, error) {
	if u.persist != nil {
		return u, nil
	}
	return u.journal.Snapshot()
}

func (u indexUser) Persist(sink raft.SnapshotSink) error { return u.persist(sink) }
func (indexUser) Release()                               {}

func (n *node) handOutIndexes(persist func(raft.SnapshotSink) error) {
	n.user = func(j *journal) raft.FSM { return indexUser{j, persist} }
}

// opaqueSnapshots hides which store it wraps, and that its sinks can take a snapshot back.
type opaqueSnapshots struct{ raft.SnapshotStore }

func (s opaqueSnapshots) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(v, index, term, c, at, t)
	return struct{ raft.SnapshotSink }{sink}, err
}

func (n *node) keepSnapshotsInFiles() {
	files, err := raft.NewFileSnapshotStore(n.c.t.TempDir(), 2, io.Discard)
	if err != nil {
		n.c.t.Fatal(err)
	}
	n.snaps = files
}

// undeletableLog fails like a crash between the snapshot and the deletion of the log.
type undeletableLog struct{ raft.LogStore }

func (undeletableLog) DeleteRange(uint64, uint64) error { return errors.New("the disk has failed") }

func TestIndexUserStartsAboveTheLostIndexes(t *testing.T) {
	mustFail := func(n *node) {
		if err := n.tryStart(); err == nil {
			n.c.t.Fatal("the start has succeeded")
		}
	}
	for name, before := range map[string]func(*node){
		"at once": func(*node) {},
		"after a start without the raise": func(n *node) {
			n.user = nil
			n.start()
			n.c.must(n.c.leader().Barrier(0))
			n.stop()
		},
		"after a second recovery": func(n *node) { n.recoverWith(false, members(n)) },
		"after a recovery with an FSM": func(n *node) {
			n.recoverWith(true, members(n))
			n.recoverWith(false, members(n))
		},
		"after half a snapshot that the store has kept": func(n *node) {
			n.snaps = opaqueSnapshots{n.snaps}
			n.handOutIndexes(func(sink raft.SnapshotSink) error {
				_, err := io.WriteString(sink, "[]")
				return errors.Join(err, sink.Close(), errors.New("the state is locked"))
			})
			mustFail(n)
		},
		"after the log has outlasted the snapshot": func(n *node) {
			logs := n.logs
			n.logs = undeletableLog{logs}
			mustFail(n)
			n.logs = logs
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{prepare: (*node).keepSnapshotsInFiles}, func(t *testing.T, c *cluster) {
				n, used := c.recoverLaggard()
				n.handOutIndexes(nil)
				before(n)
				n.handOutIndexes(nil)
				n.start()
				c.leader().apply("b")
				last := n.LastIndex()
				c.expectAbove(last, used+1000)

				n.restart()
				if c.leader().apply("c"); n.LastIndex() != last+2 {
					t.Errorf("a restart has moved the log from %d to %d", last, n.LastIndex())
				}
				c.addAgain(n)
				c.expect("a", "b", "c")
			})
		})
	}
}

// An upgrade or a restart raises nothing once the recovered cluster has been used.
func TestIndexUserKeepsTheLogOfAnOldRecovery(t *testing.T) {
	for name, use := range map[string]func(*cluster, *node){
		"a command": func(_ *cluster, n *node) { n.apply("b") },
		"a member that has come and gone": func(c *cluster, n *node) {
			c.must(n.AddNonvoter("other", "elsewhere", 0, 0))
			c.must(n.RemoveServer("other", 0, 0))
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{prepare: (*node).keepSnapshotsInFiles}, func(t *testing.T, c *cluster) {
				n, _ := c.recoverLaggard()
				n.start()
				use(c, c.leader())
				n.handOutIndexes(nil)
				n.restart()
				if first, _ := n.logs.FirstIndex(); first != 1 {
					t.Errorf("the log begins at %d", first)
				}
			})
		})
	}
}

func TestIndexUserKeepsALogThatOutlastsTheSnapshots(t *testing.T) {
	for name, newStore := range map[string]func() raft.SnapshotStore{
		"discarded":         func() raft.SnapshotStore { return raft.NewDiscardSnapshotStore() },
		"discarded, opaque": func() raft.SnapshotStore { return opaqueSnapshots{raft.NewDiscardSnapshotStore()} },
		"in memory":         func() raft.SnapshotStore { return raft.NewInmemSnapshotStore() },
		"wrapped":           func() raft.SnapshotStore { return struct{ raft.SnapshotStore }{raft.NewInmemSnapshotStore()} },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{}, func(t *testing.T, c *cluster) {
				n, _ := c.recoverLaggard()
				n.handOutIndexes(nil)
				for _, command := range []string{"b", "c"} {
					n.snaps = newStore()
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
