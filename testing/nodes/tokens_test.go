package nodes

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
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
			lead.apply("a")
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
			time.Sleep(time.Minute) // Each recovery adds millions, which the clock must make up for.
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

// A former member still has a leader when the operator adds it to the recovered cluster.
func TestRecoveredClusterAddsARunningFormerMember(t *testing.T) {
	for _, size := range []int{1, 3} {
		bubble(t, options{size: size, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
			lead, former, survivor := c.leader(), c.nodes[:size], c.add()
			survivor.start()
			c.must(lead.AddNonvoter(survivor.id, survivor.addr, 0, 0))
			lead.apply("a")
			c.expect("a")
			c.stopAll()
			survivor.recoverWith(false, members(survivor))
			survivor.start()
			c.leaderOf(survivor).apply("b")
			for _, n := range former {
				n.start()
			}
			c.leaderOf(former...)
			for _, n := range former {
				c.must(survivor.AddNonvoter(n.id, n.addr, 0, 0))
				c.wait("the new term", func() bool { return n.CurrentTerm() == survivor.CurrentTerm() })
				n.restart()
				time.Sleep(time.Minute) // The rest of the former cluster goes on.
			}
			c.expect("a", "b")
		})
	}
}

// The leader needs the former member for its majority, and so probes it, without a cluster ID.
func TestClusterThatWasRecoveredTwiceAddsAFormerMember(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		c.leader().apply("a")
		c.expect("a")
		survivor, second, last := c.nodes[0], c.nodes[1], c.nodes[2]
		for _, added := range [][]*node{{second, last}, {second}} {
			c.stopAll()
			c.history.forget()
			time.Sleep(time.Hour)
			survivor.recoverWith(false, members(survivor))
			survivor.start()
			c.leaderOf(survivor).apply("b")
			for _, n := range added {
				n.start()
				c.must(survivor.AddNonvoter(n.id, n.addr, 0, 0))
				c.converge(survivor, n)
				c.must(survivor.AddVoter(n.id, n.addr, 0, 0))
			}
		}
		last.start()
		second.stop()
		time.Sleep(200 * time.Millisecond)
		c.must(survivor.AddVoter(last.id, last.addr, 0, 0))
		c.converge(survivor, last)
	})
}

// A script recovers one host after the other, and no cluster ID is on the wire.
func TestSurvivorsOfRecoveriesSecondsApartKeepTheirWrites(t *testing.T) {
	for _, gap := range []time.Duration{time.Second, 5 * time.Second} {
		for adder := range 2 {
			bubble(t, options{size: 2, config: func(c *raft.Config) { c.ClusterIDDisabled, c.TrailingLogs = true, 0 }}, func(t *testing.T, c *cluster) {
				c.leader().apply("a")
				c.expect("a")
				c.stopAll()
				for _, n := range c.nodes {
					time.Sleep(gap)
					n.recoverWith(false, members(n))
				}
				for _, n := range c.nodes {
					c.history.forget()
					n.start()
					c.leaderOf(n).apply(string(n.id))
				}
				c.history.forget()
				lead, added := c.nodes[adder], c.nodes[1-adder]
				lead.apply("x", "y", "z")
				c.must(lead.Snapshot())
				lead.AddNonvoter(added.id, added.addr, 0, 0)
				time.Sleep(time.Minute)
				for _, n := range c.nodes {
					if got := n.fsm.list(); !slices.Contains(got, string(n.id)) || n.State() != raft.Leader {
						t.Errorf("%s has %q, and is a %v", n.id, got, n.State())
					}
				}
			})
		}
	}
}

// A repeated recovery takes the term ahead of the clock, and the backup goes into a new cluster.
func TestRestoreExceedsTheTermOfItsBackup(t *testing.T) {
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		n := c.leader()
		n.apply("a")
		n.stop()
		n.recoverWith(false, members(n))
		n.recoverWith(false, members(n))
		n.start()
		c.leader().apply("b")
		used := n.token()
		var backup bytes.Buffer
		if err := n.Backup(t.Context(), &backup); err != nil {
			t.Fatal(err)
		}
		n.stop()
		fresh := c.add()
		fresh.bootstrap(members(fresh))
		fresh.start()
		if err := c.leader().RestoreBackup(t.Context(), &backup); err != nil {
			t.Fatal(err)
		}
		c.expectAbove(fresh.token(), used)
	})
}

// dropsClusterIDs is a transport with an encoding of its own, which lacks the field Cluster.
type dropsClusterIDs struct{ raft.Transport }

func (dropsClusterIDs) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (d dropsClusterIDs) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	sent := *req
	sent.Cluster = 0
	defer func() { resp.Cluster = 0 }()
	return d.Transport.AppendEntries(id, to, &sent, resp)
}

func (d dropsClusterIDs) RequestVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	sent := *req
	sent.Cluster = 0
	defer func() { resp.Cluster = 0 }()
	return d.Transport.RequestVote(id, to, &sent, resp)
}

func (d dropsClusterIDs) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	sent := *req
	sent.Cluster = 0
	defer func() { resp.Cluster = 0 }()
	return d.Transport.InstallSnapshot(id, to, &sent, resp, data)
}

// Two survivors are recovered by mistake, and each takes a write and a new member. The second then
// adds the first and its member, or the two add each other.
func TestLaterRecoveryErasesNoOtherSurvivor(t *testing.T) {
	for name, prepare := range map[string]func(*node){
		"with cluster IDs":          func(*node) {},
		"with stores that lack one": func(n *node) { n.isOld = true },
		"with IDs turned off":       func(n *node) { n.conf.ClusterIDDisabled = true },
		"with IDs dropped":          func(n *node) { n.wire = func(t raft.Transport) raft.Transport { return dropsClusterIDs{t} } },
	} {
		for _, isMutual := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", mutual=", isMutual), func(t *testing.T) {
				bubble(t, options{size: 2, prepare: prepare}, func(t *testing.T, c *cluster) {
					c.leader().apply("a")
					c.expect("a")
					c.stopAll()
					first, second, member := c.nodes[0], c.nodes[1], c.add()
					for _, n := range []*node{first, second} {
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
					c.history.forget()
					member.start()
					c.must(first.AddNonvoter(member.id, member.addr, 0, 0))
					c.converge(first, member)
					if isMutual {
						first.AddVoter(second.id, second.addr, 0, 0)
						time.Sleep(time.Minute)
					}
					second.AddNonvoter(first.id, first.addr, 0, 0)
					second.AddNonvoter(member.id, member.addr, 0, 0)
					time.Sleep(5 * time.Minute)
					for _, n := range []*node{first, member} {
						if got := n.fsm.list(); !slices.Equal(got, []string{"a", string(first.id)}) {
							t.Errorf("%s has %q", n.id, got)
						}
					}
				})
			})
		}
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

func TestIndexUserMakesRoomForItsSnapshot(t *testing.T) {
	disk := crashtest.NewDisk()
	open := func(n *node) {
		snapshots, err := private.OpenSnapshots(disk, "/data", 2)
		if err != nil {
			t.Fatal(err)
		}
		n.snaps = snapshots.(raft.SnapshotStore)
	}
	bubble(t, options{size: 1, prepare: open}, func(t *testing.T, c *cluster) {
		n := c.leader()
		for _, command := range []string{strings.Repeat("a", 1<<20), "b"} {
			n.apply(command)
			c.must(n.Snapshot())
		}
		n.stop()
		open(n)
		n.recoverWith(false, members(n))
		n.handOutIndexes(nil)
		disk.Room = 1 << 19
		n.start()
		c.leader().apply("c")
		c.expectAbove(n.LastIndex(), 1000)
	})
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
