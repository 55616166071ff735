package nodes

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests servers whose logs conflict, for example after an uncommitted Restore (R39). The
// tests check which state a server shows to clients and which state it discards. The file also
// tests damaged storage on a single server.

// soon returns a context that ends after ten seconds, which is ample for a call that can succeed.
func soon(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	t.Cleanup(cancel)
	return ctx
}

// expectHidden fails the test if any call lets a client see a server's state.
func (n *node) expectHidden() {
	t := n.c.t
	t.Helper()
	if _, err := n.ReadIndex(soon(t)); err == nil {
		t.Errorf("ReadIndex succeeds on %s, which has %q", n.id, n.fsm.list())
	}
	if n.WaitApplied(soon(t), 1) == nil {
		t.Errorf("WaitApplied succeeds on %s, which has %q", n.id, n.fsm.list())
	}
	if n.Backup(soon(t), io.Discard) == nil {
		t.Errorf("Backup succeeds on %s, which has %q", n.id, n.fsm.list())
	}
}

func TestUnconfirmedStateIsHidden(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		bubble(t, options{config: rarely}, func(t *testing.T, c *cluster) {
			old := c.leader()
			old.apply("a")
			c.isolate(old)
			if old.restoreTo("x") == nil {
				t.Fatal("Restore succeeded without a majority")
			}
			if restarts {
				old.restart()
			}
			old.expectHidden()
			if outcome(old.Snapshot()) == nil {
				t.Error("Snapshot succeeds on an unconfirmed state")
			}
			c.leaderOf(c.others(old)...).apply("b")
			c.heal()
			c.expect("a", "b")
			if _, err := old.ReadIndex(soon(t)); err != nil {
				t.Errorf("ReadIndex after the repair: %v", err)
			}
		})
	}
}

// A leader's heartbeats reach the followers, but its entries do not. It therefore stays the leader
// but cannot commit a Restore. Clients must not see the restored state meanwhile.
func TestLeaderHidesItsUncommittedRestore(t *testing.T) {
	bubble(t, options{config: rarely}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.apply("a")
		c.heartbeatsOnly()
		restored := make(chan error, 1)
		go func() { restored <- lead.restoreTo("x") }()
		c.wait("the FSM to restore", func() bool { return slices.Contains(lead.fsm.list(), "x") })
		lead.expectHidden()
		if _, err := c.others(lead)[0].ReadIndex(soon(t)); err == nil {
			t.Error("a follower's ReadIndex succeeds")
		}
		c.net.Intercept(nil)
		var backup bytes.Buffer
		if err := errors.Join(<-restored, lead.Backup(soon(t), &backup)); err != nil {
			t.Error(err)
		}
	})
}

// loseMajority simulates data loss on a majority of the servers. Afterwards, only the server
// returned as keeper still has the acknowledged write "kept". The other servers have lost that
// write, and have committed the write "later".
func (c *cluster) loseMajority() (keeper, lead *node) {
	keeper, followers := c.split()
	keeper.apply("a")
	c.converge()
	c.isolate(followers[0])
	keeper.apply("kept")
	c.isolate(keeper)
	followers[1].stop()
	followers[1].wipe()
	followers[1].bootstrap(c.configuration())
	c.heal()
	c.isolate(keeper)
	followers[1].start()
	// This data loss is intended, so the check that all FSMs agree must not report it.
	c.history.forget()
	lead = c.leaderOf(followers...)
	lead.apply("later")
	return keeper, lead
}

func (n *node) expectDispute() {
	t := n.c.t
	t.Helper()
	n.c.wait("a dispute", func() bool { return n.Status().DisputedIndex > 0 })
	time.Sleep(time.Minute)
	n.expectHidden()
	if text := n.Status().StoreError; !strings.Contains(text, "last copy") || !slices.Equal(n.fsm.list(), []string{"a", "kept"}) {
		t.Errorf("%s says %q, and has %q", n.id, text, n.fsm.list())
	}
}

func TestLastCopyIsKept(t *testing.T) {
	bubble(t, options{config: trailing(0)}, func(t *testing.T, c *cluster) {
		keeper, lead := c.loseMajority()
		c.heal()
		keeper.expectDispute()

		lead.fill(10)
		c.must(lead.Snapshot()) // the leader now offers a snapshot in place of entries
		c.history.forget()
		keeper.restart()
		keeper.expectDispute()
	})
}

// A clean shutdown stores the latest commit index. During normal operation, the node writes that
// index to the LogStore only together with the next entry.
func TestLastCopyIsKeptAfterAShutdown(t *testing.T) {
	bubble(t, options{config: func(c *raft.Config) { c.RestoreCommittedLogs = true }}, func(t *testing.T, c *cluster) {
		keeper, _ := c.loseMajority()
		keeper.restart()
		c.heal()
		c.history.forget()
		keeper.expectDispute()
	})
}

// When servers disagree about committed entries, there are two remedies: recover the cluster
// from the last server that has those entries, or discard that server's data.
func TestDisputeEnds(t *testing.T) {
	need.Slow(t)
	t.Run("the cluster is recovered from the last copy", func(t *testing.T) {
		for _, hasFSM := range []bool{false, true} {
			bubble(t, options{}, func(t *testing.T, c *cluster) {
				keeper, _ := c.loseMajority()
				c.heal()
				keeper.expectDispute()
				c.stopAll()
				c.history.forget()
				keeper.recoverWith(hasFSM, raft.Configuration{Servers: []raft.Server{{ID: keeper.id, Address: keeper.addr}}})
				keeper.start()
				c.leader().apply("z")
				if _, err := keeper.ReadIndex(soon(t)); err != nil || keeper.Status().DisputedIndex != 0 {
					t.Errorf("ReadIndex: %v; status %+v", err, keeper.Status())
				}
				c.expect("a", "kept", "z")
			})
		}
	})
	t.Run("the last copy is given up", func(t *testing.T) {
		bubble(t, options{}, func(t *testing.T, c *cluster) {
			keeper, lead := c.loseMajority()
			c.heal()
			keeper.expectDispute()
			c.must(lead.RemoveServer(keeper.id, 0, 0))
			keeper.stop()
			keeper.wipe()
			keeper.start()
			c.must(lead.AddVoter(keeper.id, keeper.addr, 0, 0))
			c.expect("a", "later")
		})
	})
}

// A server that an operator left out of RecoverCluster can simply be added again, even though that
// server must then discard committed entries.
func TestServerLeftOutOfARecoveryIsAddedAgain(t *testing.T) {
	for _, hasFSM := range []bool{false, true} {
		bubble(t, options{}, func(t *testing.T, c *cluster) {
			leftOut, followers := c.split()
			survivor := followers[0]
			leftOut.apply("a")
			c.converge()
			survivor.stop()
			leftOut.fill(10)
			followers[1].stop()
			c.history.forget()
			c.isolate(leftOut)
			survivor.recoverWith(hasFSM, raft.Configuration{Servers: []raft.Server{{ID: survivor.id, Address: survivor.addr}}})
			survivor.start()
			c.leaderOf(survivor).apply("b")
			c.heal()
			c.must(survivor.AddNonvoter(leftOut.id, leftOut.addr, 0, 0))
			c.expect("a", "b")
		})
	}
}

// A server's FSM has refused the first snapshot that the server received. The FSM is left without a
// state, although the server's log is complete. The leader must send another snapshot before it
// promotes the server to voter.
func TestStrandedFSMGetsASnapshotAndOnlyThenAVote(t *testing.T) {
	bubble(t, options{config: trailing(100)}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		next := c.others(lead)[0]
		config := next.ReloadableConfig()
		// Keep all entries, so that this server never has to send a snapshot just because an entry
		// is missing.
		config.TrailingLogs = 1000
		if err := next.ReloadConfig(config); err != nil {
			t.Fatal(err)
		}
		lead.fill(200)
		c.must(lead.Snapshot())
		late := c.add()
		late.start()
		late.fsm.failing.Store(true)
		if lead.AddServer(soon(t), late.id, late.addr) == nil {
			t.Fatal("a server without a state has got its vote")
		}
		c.must(lead.LeadershipTransferToServer(next.id, next.addr))
		c.wait("the entries", func() bool { return late.LastIndex() == next.LastIndex() })
		time.Sleep(time.Minute)
		if got := next.suffrage(late.id); got != "Staging" {
			t.Errorf("a server without a state is %s", got)
		}
		late.fsm.failing.Store(false)
		c.wait("the vote", func() bool { return next.suffrage(late.id) == "Voter" })
		c.converge()
	})
}

// failRestore makes the leader restore a snapshot that is never committed, and then disconnects
// that leader. It returns:
//   - unconfirmed: the disconnected leader;
//   - stranded: a follower whose FSM has refused the snapshot, and that has no earlier snapshot to
//     fall back on;
//   - intact: the other followers, which see nothing of the restore and commit "b".
func (c *cluster) failRestore() (unconfirmed, stranded *node, intact []*node) {
	unconfirmed, followers := c.split()
	stranded, intact = followers[0], followers[1:]
	unconfirmed.apply("a")
	c.converge()
	stranded.fsm.failing.Store(true)
	c.net.Intercept(func(m rafttest.Message) error {
		if _, isSnapshot := m.Request.(*raft.InstallSnapshotRequest); isSnapshot == (m.To == stranded.addr) {
			if r, ok := m.Request.(*raft.AppendEntriesRequest); !ok || r.PrevLogEntry == 0 {
				return nil
			}
		}
		return errors.New("not now")
	})
	go unconfirmed.restoreTo("x")
	c.wait("the refusal", func() bool { return strings.Contains(stranded.Status().StoreError, "no snapshot to go back to") })
	c.isolate(unconfirmed)
	c.net.Intercept(nil)
	lead := c.leaderOf(intact...)
	lead.apply("b")
	c.wait("the entries", func() bool { return stranded.LastIndex() == lead.LastIndex() })
	return unconfirmed, stranded, intact
}

// A server's FSM has refused a snapshot and is left without a usable state. That server is the only
// one that can win an election. Once it leads, its only follower needs a snapshot, which the FSM
// cannot provide. The server therefore stops, because only a restart can rebuild its FSM.
func TestStrandedLeaderWithoutASuccessorStops(t *testing.T) {
	bubble(t, options{config: rarely}, func(t *testing.T, c *cluster) {
		_, stranded, intact := c.failRestore()
		intact[0].stop()
		c.heal()
		c.wait("the stop", func() bool { return stranded.State() == raft.Shutdown })
		if text := stranded.Status().StoreError; !strings.Contains(text, "start this server again") {
			t.Errorf("the stopped server says %q", text)
		}
		stranded.restart()
		c.leader().apply("c")
		c.expect("a", "b", "c")
	})
}

// A leader whose FSM has no usable state cannot send a snapshot. Here the leader's majority depends
// on a follower that needs a snapshot, so the leader can never commit the first entry of its term.
// The leader must therefore transfer its leadership without waiting for that commit.
func TestStrandedLeaderHandsOverBeforeItCommits(t *testing.T) {
	bubble(t, options{size: 5, config: rarely}, func(t *testing.T, c *cluster) {
		unconfirmed, stranded, intact := c.failRestore()
		for _, n := range intact {
			n.stop()
		}
		c.net.Intercept(func(m rafttest.Message) error {
			if _, ok := m.Request.(*raft.RequestPreVoteRequest); ok && m.From != stranded.addr {
				return errors.New("only the stranded server may begin an election")
			}
			return nil
		})
		c.heal()
		intact[0].start()
		c.wait("the successor", func() bool { return intact[0].State() == raft.Leader })
		intact[0].apply("c")
		if got := c.converge(unconfirmed, intact[0]); !slices.Equal(got, []string{"a", "b", "c"}) {
			t.Errorf("the state is %q", got)
		}
	})
}

// badSector is a LogStore that cannot read one entry.
type badSector struct {
	raft.LogStore
	index *atomic.Uint64
}

func (s badSector) GetLog(index uint64, e *raft.Log) error {
	if index == s.index.Load() {
		return errors.New("bad sector")
	}
	return s.LogStore.GetLog(index, e)
}

func TestLeaderSendsASnapshotForAnUnreadableEntry(t *testing.T) {
	var bad atomic.Uint64
	bubble(t, options{prepare: func(n *node) { n.logs = badSector{n.disk, &bad} }}, func(t *testing.T, c *cluster) {
		_, followers := c.split()
		behind := followers[0]
		behind.stop()
		c.leader().fill(20)
		for _, n := range c.running() {
			n.restart() // the entries are now only in the stores
		}
		lead := c.leader()
		lead.apply("z")
		c.converge()
		bad.Store(10)
		behind.start()
		c.converge()
		if first, _ := lead.disk.FirstIndex(); first <= 10 || lead.Status().StoreError != "" {
			t.Errorf("the leader's log begins at %d, and it says %q", first, lead.Status().StoreError)
		}
	})
}
