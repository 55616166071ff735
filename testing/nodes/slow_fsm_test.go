package nodes

import (
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// This file tests clusters in which a state machine is too slow for the load.

// slowFSM is a journal whose speed a test can change while it runs.
type slowFSM struct {
	*journal
	perEntry *atomic.Int64
}

func (f slowFSM) Apply(e *raft.Log) any {
	time.Sleep(time.Duration(f.perEntry.Load()))
	return f.journal.Apply(e)
}

// withSlowFSMs runs a test on three voters. slow sets the time that a server needs for a command.
func withSlowFSMs(t *testing.T, prepare func(*node), test func(t *testing.T, c *cluster, slow func(*node, time.Duration))) {
	times := map[*node]*atomic.Int64{}
	bubble(t, options{latency: time.Millisecond, prepare: func(n *node) {
		perEntry := new(atomic.Int64)
		times[n], n.user = perEntry, func(j *journal) raft.FSM { return slowFSM{j, perEntry} }
		prepare(n)
	}}, func(t *testing.T, c *cluster) {
		test(t, c, func(n *node, d time.Duration) { times[n].Store(int64(d)) })
		for _, perEntry := range times {
			perEntry.Store(0)
		}
		time.Sleep(time.Second)
	})
}

// failOverTo stops the leader when only heir has its last entry, and waits until heir leads.
func (c *cluster) failOverTo(lead, heir *node) {
	c.cut(lead, c.others(lead, heir)[0])
	last := lead.LastIndex()
	lead.Apply([]byte("last"), 0)
	c.wait("the last entry", func() bool { return heir.LastIndex() > last })
	lead.stop()
	c.claimant(heir)
}

// electLaggard stops the leader, and lets a follower succeed it whose FSM is ten minutes behind.
func (c *cluster) electLaggard(slow func(*node, time.Duration)) (laggard, healthy *node) {
	lead, followers := c.split()
	slow(followers[0], time.Second)
	lead.fill(600)
	time.Sleep(10 * time.Second)
	c.failOverTo(lead, followers[0])
	return followers[0], followers[1]
}

// plainTransport hides the optional interfaces of a transport, as a service's wrapper may.
type plainTransport struct{ raft.Transport }

func TestNewLeaderWithABacklogHandsOver(t *testing.T) {
	withSlowFSMs(t, func(*node) {}, func(t *testing.T, c *cluster, slow func(*node, time.Duration)) {
		laggard, healthy := c.electLaggard(slow)
		early := laggard.Apply([]byte("early"), 0)
		if time.Sleep(5 * time.Second); healthy.State() != raft.Leader {
			t.Fatalf("the laggard is %v", laggard.State())
		}
		healthy.apply("a")
		c.want(early, raft.ErrLeadershipLost) // within a minute
	})
}

// Over such a transport no voter reports on its FSM, so only an operator can know a better one.
func TestLeaderWithABacklogStaysBesideAVoterOfUnknownFitness(t *testing.T) {
	withSlowFSMs(t, func(n *node) {
		n.wire = func(trans raft.Transport) raft.Transport { return plainTransport{trans} }
	}, func(t *testing.T, c *cluster, slow func(*node, time.Duration)) {
		laggard, healthy := c.electLaggard(slow)
		term := laggard.CurrentTerm()
		if time.Sleep(3 * time.Minute); laggard.State() != raft.Leader || laggard.CurrentTerm() != term {
			t.Fatalf("the laggard of term %d is %v in term %d", term, laggard.State(), laggard.CurrentTerm())
		}
		c.must(laggard.LeadershipTransferToServer(healthy.id, healthy.addr))
		c.leaderOf(healthy).apply("a")
	})
}

// A call on a new leader whose backlog is brief waits for its result, also after the transfer.
func TestCallOutlastsABriefBacklog(t *testing.T) {
	withSlowFSMs(t, func(*node) {}, func(t *testing.T, c *cluster, slow func(*node, time.Duration)) {
		lead, followers := c.split()
		slow(followers[0], 10*time.Millisecond)
		lead.fill(4000)
		time.Sleep(10 * time.Second)
		c.failOverTo(lead, followers[0])
		if followers[0].apply("a"); followers[1].State() != raft.Leader {
			t.Error("the leadership has not moved")
		}
	})
}

// After a power cut the leader replays for 100 s. Its first call must succeed when that is over.
func TestCallOutlastsAReplayThatAllShare(t *testing.T) {
	for name, tt := range map[string]struct {
		wire      func(raft.Transport) raft.Transport
		others    time.Duration // the time for a command on the other servers
		handsOver bool
	}{
		"the others are slower, and can't report that": {func(trans raft.Transport) raft.Transport { return plainTransport{trans} }, 500 * time.Millisecond, false},
		"the others are a little faster":               {nil, 80 * time.Millisecond, true},
	} {
		t.Run(name, func(t *testing.T) {
			withSlowFSMs(t, func(n *node) { n.wire = tt.wire }, func(t *testing.T, c *cluster, slow func(*node, time.Duration)) {
				c.leader().fill(1000)
				c.converge()
				for _, n := range c.nodes {
					n.stop()
					slow(n, tt.others)
				}
				for _, n := range c.nodes {
					n.start()
				}
				lead := c.claimant(c.nodes...)
				slow(lead, 100*time.Millisecond)
				if err := lead.Apply([]byte("a"), 0).Error(); err != nil || (lead.State() != raft.Leader) != tt.handsOver {
					t.Errorf("the call ends with %v, and its server is %v", err, lead.State())
				}
			})
		})
	}
}

// In a rolling restart the leader hands over while the server before it is still down, so that only
// the laggard can take over. A caller's choice holds for a minute.
func TestLaggardHandsOverAfterATransfer(t *testing.T) {
	for name, tt := range map[string]struct {
		transfer func(lead, laggard *node) raft.Future
		stays    bool
	}{
		"yield":   {func(lead, _ *node) raft.Future { return lead.YieldLeadership() }, false},
		"unnamed": {func(lead, _ *node) raft.Future { return lead.LeadershipTransfer() }, true},
		"named":   {func(lead, to *node) raft.Future { return lead.LeadershipTransferToServer(to.id, to.addr) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			withSlowFSMs(t, func(*node) {}, func(t *testing.T, c *cluster, slow func(*node, time.Duration)) {
				lead, followers := c.split()
				laggard := followers[0]
				slow(laggard, time.Second)
				lead.fill(600)
				followers[1].stop()
				time.Sleep(10 * time.Second)
				c.must(tt.transfer(lead, laggard))
				lead.restart()
				for _, pause := range []time.Duration{10 * time.Second, 45 * time.Second} {
					if time.Sleep(pause); (laggard.State() == raft.Leader) != tt.stays {
						t.Errorf("the laggard is %v", laggard.State())
					}
				}
				if time.Sleep(10 * time.Second); laggard.State() == raft.Leader {
					t.Error("the laggard still leads after a minute")
				}
			})
		})
	}
}

func TestLaggardHandsOverAfterEachFailover(t *testing.T) {
	withSlowFSMs(t, func(*node) {}, func(t *testing.T, c *cluster, slow func(*node, time.Duration)) {
		lead, followers := c.split()
		laggard := followers[0]
		slow(laggard, time.Second)
		lead.fill(600)
		time.Sleep(10 * time.Second)
		for i := range 3 {
			c.failOverTo(lead, laggard)
			c.heal()
			lead.start()
			if time.Sleep(15 * time.Second); laggard.State() == raft.Leader {
				t.Fatalf("the laggard still leads after failover %d", i+1)
			}
			lead = c.leader()
		}
	})
}

// The other voter catches up half a second earlier, which is not worth a transfer.
func TestLeaderStaysIfAllHaveABacklog(t *testing.T) {
	withSlowFSMs(t, func(*node) {}, func(t *testing.T, c *cluster, slow func(*node, time.Duration)) {
		lead, followers := c.split()
		slow(followers[0], 1010*time.Millisecond)
		slow(followers[1], time.Second)
		lead.fill(50)
		time.Sleep(10 * time.Second)
		c.failOverTo(lead, followers[0])
		term := followers[0].CurrentTerm()
		if time.Sleep(2 * time.Minute); followers[0].CurrentTerm() != term {
			t.Errorf("the term has risen from %d to %d", term, followers[0].CurrentTerm())
		}
	})
}

func TestLeaderThatLagsUnderItsOwnLoadStays(t *testing.T) {
	withSlowFSMs(t, func(*node) {}, func(t *testing.T, c *cluster, slow func(*node, time.Duration)) {
		lead := c.leader()
		term := lead.CurrentTerm()
		slow(lead, time.Second)
		if lead.fill(120); lead.CurrentTerm() != term {
			t.Errorf("the term has risen from %d to %d", term, lead.CurrentTerm())
		}
	})
}

// A snapshot waits for the entries that the FSM was given, which must be few if it is slow.
func TestSnapshotDoesNotWaitForABacklog(t *testing.T) {
	withSlowFSMs(t, func(*node) {}, func(t *testing.T, c *cluster, slow func(*node, time.Duration)) {
		lead, followers := c.split()
		slow(followers[0], time.Second/2)
		lead.fill(1000)
		time.Sleep(10 * time.Second)
		c.must(followers[0].Snapshot())
	})
}

// shortLog is a LogStore with room for a number of entries.
type shortLog struct {
	raft.LogStore
	room     atomic.Uint64 // 0: no limit
	refusals atomic.Int64
}

func (s *shortLog) StoreLogs(entries []*raft.Log) error {
	first, _ := s.FirstIndex()
	if room := s.room.Load(); room > 0 && first > 0 && entries[len(entries)-1].Index-first >= room {
		s.refusals.Add(1)
		return syscall.ENOSPC
	}
	return s.LogStore.StoreLogs(entries)
}

// The follower applies half of the commands, so its log grows until its disk is full.
func TestSlowFollowerFillsOnlyItsOwnDisk(t *testing.T) {
	prepare := func(n *node) {
		n.conf.SnapshotThreshold, n.conf.TrailingLogs, n.conf.SnapshotInterval = 50, 50, 5*time.Second
		n.logs = &shortLog{LogStore: n.disk}
	}
	withSlowFSMs(t, prepare, func(t *testing.T, c *cluster, slow func(*node, time.Duration)) {
		lead, followers := c.split()
		laggard, log := followers[0], followers[0].logs.(*shortLog)
		log.room.Store(300)
		slow(laggard, 200*time.Millisecond)
		for range 120 {
			lead.fill(10)
			time.Sleep(time.Second)
		}
		if log.refusals.Load() == 0 {
			t.Fatal("the follower's disk has not filled up")
		}
		time.Sleep(300 * 200 * time.Millisecond)
		c.converge()
		c.wait("a follower without a problem", func() bool { return len(laggard.Status().Problems) == 0 })
	})
}
