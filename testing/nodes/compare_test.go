package nodes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// digestSettings change how a server's journal computes digests. They outlive a restart.
type digestSettings struct {
	isWrong atomic.Bool // the digest is computed as if the state had one more command

	// isOther is true if the digest is reported under another scheme name, so it cannot be
	// compared.
	isOther atomic.Bool

	hangs    atomic.Bool // computing the digest blocks until its context ends
	captured atomic.Int32
	running  atomic.Int32
}

type comparableJournal struct {
	*journal
	*digestSettings
}

func (j comparableJournal) Digest() (string, func(context.Context) ([]byte, error)) {
	defer j.enter()()
	j.captured.Add(1)
	state, hangs := fmt.Sprint(j.list(), j.isWrong.Load()), j.hangs.Load()
	return fmt.Sprint("journal/", j.isOther.Load()), func(ctx context.Context) ([]byte, error) {
		j.running.Add(1)
		defer j.running.Add(-1)
		if hangs {
			<-ctx.Done()
			time.Sleep(time.Second)
		}
		return []byte(state), nil
	}
}

func (j comparableJournal) Restore(rc io.ReadCloser) error {
	if j.running.Load() > 0 {
		j.history.violation("%s restores while a digest is computed", j.id)
	}
	return j.journal.Restore(rc)
}

// comparing runs a test on a cluster whose FSMs implement raft.ComparableFSM.
func comparing(t *testing.T, opts options, test func(*testing.T, *cluster, map[*node]*digestSettings)) {
	t.Helper()
	settings := map[*node]*digestSettings{}
	opts.prepare = func(n *node) {
		settings[n] = new(digestSettings)
		n.conf.TrailingLogs = 0
		n.user = func(j *journal) raft.FSM { return comparableJournal{j, settings[n]} }
	}
	bubble(t, opts, func(t *testing.T, c *cluster) { test(t, c, settings) })
}

func (n *node) compare() raft.Comparison {
	n.c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	result, err := n.CompareStates(ctx)
	if err != nil {
		n.c.t.Fatalf("comparing on %s: %v", n.id, err)
	}
	return result
}

// wantMarked checks that exactly the given servers report that they have diverged.
func (c *cluster) wantMarked(marked ...*node) {
	c.t.Helper()
	for _, n := range c.running() {
		if got := n.Status().Diverged; got != slices.Contains(marked, n) {
			c.t.Fatalf("%s has Diverged %v after %+v", n.id, got, n.Status().Comparison)
		}
	}
}

func TestEqualStatesUnderLoad(t *testing.T) {
	comparing(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster, _ map[*node]*digestSettings) {
		lead, followers := c.split()
		// This FSM lags, so it handles the request for a digest in the middle of a backlog of
		// entries.
		followers[0].fsm.applyTime = 10 * time.Millisecond
		for _, n := range c.nodes {
			for range 10 {
				lead.apply("x")
			}
			done := make(chan struct{})
			go func() { defer close(done); lead.fill(100) }()
			if got := n.compare(); len(got.Equal) != 1 || len(got.Equal[0]) != 3 || n.Status().Comparison.Index != got.Index {
				t.Errorf("on %s: %+v", n.id, got)
			}
			<-done
		}
	})
}

func TestDivergedFollowerIsMarkedUntilItAgrees(t *testing.T) {
	comparing(t, options{}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
		lead, followers := c.split()
		wrong := followers[0]
		lead.apply("a")
		settings[wrong].isWrong.Store(true)
		if got := lead.compare(); len(got.Equal) != 2 || !slices.Equal(got.Diverged, []raft.ServerID{wrong.id}) {
			t.Fatalf("got %+v", got)
		}
		c.wantMarked(wrong)
		if err := wrong.Backup(t.Context(), io.Discard); err == nil {
			t.Error("the diverged server has made a backup")
		}
		followers[1].stop()
		settings[wrong].isOther.Store(true)
		wrong.restart()
		c.wantMarked(wrong)
		if got := wrong.compare(); len(got.Missing) != 2 {
			t.Errorf("with one server down and one of another scheme: %+v", got)
		}
		c.wantMarked(wrong)
		settings[wrong].isOther.Store(false)
		settings[wrong].isWrong.Store(false)
		wrong.compare()
		c.wantMarked()
		wrong.restart()
		c.wantMarked()
	})
}

// A server that a comparison has left out says so, until a later comparison uses its digest.
func TestServerAwaitsAComparisonOfItsState(t *testing.T) {
	comparing(t, options{}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
		lead, followers := c.split()
		x := followers[0]
		isUncompared := func() bool {
			return slices.ContainsFunc(x.Status().Problems, func(p raft.Problem) bool { return p.Condition == "not_compared" })
		}
		settings[x].hangs.Store(true)
		lead.compare()
		c.wait("the condition to begin", isUncompared)
		settings[x].hangs.Store(false)
		lead.compare()
		c.wait("the condition to end", func() bool { return !isUncompared() })
	})
}

func TestNobodyIsMarkedWithoutAMajorityOfAllVoters(t *testing.T) {
	comparing(t, options{size: 5}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
		lead, followers := c.split()
		followers[0].stop()
		followers[1].stop()
		settings[followers[2]].isWrong.Store(true)
		if got := lead.compare(); len(got.Equal) != 2 || len(got.Missing) != 2 || len(got.Diverged) > 0 {
			t.Errorf("got %+v", got)
		}
		c.wantMarked()
	})
}

func TestDivergedLeaderHandsOver(t *testing.T) {
	need.Slow(t)
	comparing(t, options{}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
		lead, followers := c.split()
		lead.conf.LeaderPriority = 1
		lead.restart()
		c.leaderOf(lead)
		settings[lead].isWrong.Store(true)
		term := lead.CurrentTerm()
		followers[0].compare()
		c.wantMarked(lead)
		next := c.leaderOf(followers...)
		time.Sleep(10 * time.Minute)
		if next.State() != raft.Leader || next.CurrentTerm() != term+1 {
			t.Errorf("%v is in term %d, want one transfer after term %d", next, next.CurrentTerm(), term)
		}
		// Even if an operator makes the diverged server the leader, it gives the leadership up.
		for range 3 {
			c.must(c.leader().LeadershipTransferToServer(lead.id, lead.addr))
			if time.Sleep(15 * time.Second); lead.State() == raft.Leader {
				t.Fatal("the diverged server goes on leading")
			}
		}
	})
}

// A diverged leader must not send its state to a follower that needs a snapshot, even if that
// follower is the only other running voter.
func TestDivergedLeaderSendsNoSnapshot(t *testing.T) {
	comparing(t, options{}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
		lead, followers := c.split()
		wrong, behind := followers[0], followers[1]
		settings[wrong].isWrong.Store(true)
		lead.compare()
		behind.stop()
		lead.apply("a", "b")
		c.converge(lead, wrong)
		c.must(wrong.Snapshot())
		lead.stop()
		behind.start()
		c.claimant(wrong)
		time.Sleep(time.Minute)
		if behind.fsm.restored.Load() > 0 || wrong.State() != raft.Leader {
			t.Fatalf("%s has restored %d snapshots of %v", behind.id, behind.fsm.restored.Load(), wrong)
		}
		lead.start()
		c.leaderOf(lead)
		c.expect("a", "b")
	})
}

func TestComparisonsAreScheduled(t *testing.T) {
	need.Slow(t)
	comparing(t, options{}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
		lead, followers := c.split()
		expect := func(after string, d time.Duration, want int32) {
			t.Helper()
			time.Sleep(d)
			if got := settings[lead].captured.Swap(0); got != want {
				t.Fatalf("%d comparisons within %v of %s, want %d", got, d, after, want)
			}
		}
		lead.apply("a")
		expect("the first command", 59*time.Minute, 0)
		expect("that", 2*time.Minute, 1)
		expect("the last comparison", 61*time.Minute, 0)
		followers[0].restart()
		expect("a restart", time.Minute, 1)
		c.isolate(followers[0])
		lead.apply("b", "c")
		c.must(lead.Snapshot())
		settings[followers[0]].isWrong.Store(true)
		c.heal()
		expect("a snapshot", time.Minute, 1)
		c.wantMarked(followers[0])
	})
}

func TestNegativeIntervalComparesOnlyOnRequest(t *testing.T) {
	comparing(t, options{config: func(c *raft.Config) { c.CompareInterval = -1 }}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
		lead, followers := c.split()
		lead.apply("a")
		lead.compare()
		followers[0].restart()
		time.Sleep(time.Minute)
		for _, n := range c.nodes {
			if got := settings[n].captured.Load(); got != 1 {
				t.Errorf("%s has captured %d states, want 1: replaying a comparison must not capture a state", n.id, got)
			}
		}
	})
}

func TestSlowDigestIsMissingAndEndsBeforeARestore(t *testing.T) {
	comparing(t, options{}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
		lead, followers := c.split()
		slow := followers[0]
		settings[slow].hangs.Store(true)
		if got := followers[1].compare(); !strings.Contains(got.Missing[slow.id], "still being computed") || len(got.Equal[0]) != 2 {
			t.Errorf("got %+v", got)
		}
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() { _, err := lead.CompareStates(ctx); ended <- err }()
		c.wait("a second digest", func() bool { return settings[slow].captured.Load() == 2 })
		c.isolate(slow)
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("a cancelled comparison returns %v", err)
		}
		lead.apply("a", "b")
		c.must(lead.Snapshot())
		settings[slow].hangs.Store(false)
		c.heal()
		c.expect("a", "b")
	})
}

func TestClusterOfOneAppendsNoComparison(t *testing.T) {
	need.Slow(t)
	comparing(t, options{size: 1}, func(t *testing.T, c *cluster, _ map[*node]*digestSettings) {
		n := c.leader()
		n.apply("a")
		n.restart()
		c.leader()
		last := n.LastIndex()
		time.Sleep(61 * time.Minute)
		if got := n.compare(); n.LastIndex() != last || len(got.Equal) != 1 {
			t.Errorf("%d entries were appended for %+v", n.LastIndex()-last, got)
		}
	})
}

func TestPlainFSMsAreNotCompared(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		if got := c.nodes[0].compare(); len(got.Missing) != 3 || len(got.Equal) > 0 {
			t.Errorf("got %+v", got)
		}
	})
}

// The leader compares the states of servers that have swapped addresses, and gets their status.
func TestSwappedServersAreCompared(t *testing.T) {
	comparing(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster, _ map[*node]*digestSettings) {
		lead, f := c.split()
		lead.apply("a")
		c.expect("a")
		f[0].stop()
		f[1].stop()
		f[0].addr, f[1].addr = f[1].addr, f[0].addr
		f[0].start()
		f[1].start()
		lead = c.leader()
		lead.apply("b")
		c.expect("a", "b")
		if got := lead.compare(); len(got.Equal) != 1 || len(got.Equal[0]) != 3 {
			t.Errorf("the comparison is %+v, want three equal states", got)
		}
		for _, n := range c.nodes {
			if got, err := lead.MemberStatus(t.Context(), n.id); err != nil || got.ID != n.id {
				t.Errorf("the status of %s is that of %q, with the error %v", n.id, got.ID, err)
			}
		}
	})
}
