package nodes

import (
	"errors"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// One of four voters is down, so the leader's quorum needs the voter with the new disk (R30).
func TestWaitForAProofDeposesNoLeader(t *testing.T) {
	for name, fault := range map[string]func(*node){
		"the voters are distant": func(n *node) { n.c.net.SetLatency(120*time.Millisecond, 120*time.Millisecond) },
		"a disk stalls":          func(n *node) { stall(time.Second, n) },
		"a disk hangs":           func(n *node) { n.disk.gate.Hold() },
		"a disk is full":         func(n *node) { n.disk.fail(syscall.ENOSPC) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{size: 4, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				lead.apply("a")
				followers[0].stop()
				time.Sleep(2 * time.Second)
				term := lead.CurrentTerm()
				fault(followers[1])
				followers[2].renew()
				if time.Sleep(7 * time.Second); len(followers[2].fsm.list()) != 1 || c.leader().CurrentTerm() != term {
					t.Errorf("the new disk has %q, and the leader is %v in term %d", followers[2].fsm.list(), lead.State(), lead.CurrentTerm())
				}
			})
		})
	}
}

// lateVotes delays the vote request to one server.
type lateVotes struct {
	raft.Transport
	to   raft.ServerID
	gate chan struct{}
}

func (v lateVotes) RequestVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestVoteRequest, r *raft.RequestVoteResponse) error {
	if id == v.to {
		<-v.gate
	}
	return v.Transport.RequestVote(id, to, q, r)
}

// A voter has forgotten its vote for a candidate that still lacks one vote. The leader's entries
// briefly fail to reach the server that will cast it (R30).
func TestBriefFailureEndsNoSuspension(t *testing.T) {
	bubble(t, options{size: 5, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		loyal, undecided, candidate, wiped := followers[0], followers[1], followers[2], followers[3]
		lead.apply("a")
		c.converge()
		term := lead.CurrentTerm()
		candidate.stop()
		gate := make(chan struct{})
		candidate.wire = func(t raft.Transport) raft.Transport { return lateVotes{t, undecided.id, gate} }
		candidate.conf.PreVoteDisabled, candidate.conf.ElectionTimeout = true, 10*time.Second
		c.cut(candidate, lead)
		c.cut(candidate, loyal)
		c.cut(wiped, lead)
		time.Sleep(3 * time.Second)
		candidate.start()
		c.wait("the vote", func() bool { return wiped.CurrentTerm() > term })
		time.Sleep(10 * time.Millisecond)
		wiped.stop()
		wiped.wipe()
		c.heal()
		c.cut(candidate, lead)
		c.cut(candidate, loyal)
		c.cut(candidate, wiped)
		var failed atomic.Int64
		c.net.Intercept(func(m rafttest.Message) error {
			if r, ok := m.Request.(*raft.AppendEntriesRequest); ok && m.From == lead.addr && m.To == undecided.addr && len(r.Entries) > 0 {
				failed.Add(1)
				return errors.New("connection reset")
			}
			return nil
		})
		wiped.start()
		c.wait("the first failure", func() bool { return failed.Load() > 0 || len(wiped.fsm.list()) > 0 })
		done := make(chan error, 1)
		go func() { done <- lead.Apply([]byte("x"), 0).Error() }()
		isAcknowledged := false
		select {
		case err := <-done:
			isAcknowledged = err == nil
		case <-time.After(2 * time.Second):
		}
		lead.stop()
		c.isolate(loyal)
		c.isolate(wiped)
		time.Sleep(2100 * time.Millisecond)
		close(gate)
		time.Sleep(20 * time.Millisecond)
		c.heal()
		time.Sleep(5 * time.Second)
		n := c.leader()
		n.apply("y")
		if isAcknowledged && !slices.Contains(n.fsm.list(), "x") {
			t.Errorf("x is lost: %q", n.fsm.list())
		}
	})
}

func TestSuspensionBesideADistantVoterDeposesNoLeader(t *testing.T) {
	bubble(t, options{size: 4, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		term := lead.CurrentTerm()
		c.net.Intercept(func(m rafttest.Message) error {
			if m.To == followers[1].addr {
				time.Sleep(420 * time.Millisecond)
			}
			return nil
		})
		time.Sleep(3 * time.Second)
		followers[0].stop()
		time.Sleep(3 * time.Second)
		followers[2].stop()
		followers[2].wipe()
		followers[2].start()
		if time.Sleep(7 * time.Second); c.leader().CurrentTerm() != term {
			t.Error("the leader was deposed")
		}
	})
}
