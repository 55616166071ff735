package nodes

import (
	"context"
	"errors"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests a leader that is in contact with its voters, and cannot commit (R45).

func TestLeaderThatCannotCommitAppendsNoRetries(t *testing.T) {
	for name, tt := range map[string]struct {
		size  int
		fault func(c *cluster, lead *node) (mend func())
	}{
		"one follower is down and one is full": {3, func(c *cluster, lead *node) func() {
			followers := c.others(lead)
			followers[0].stop()
			followers[1].disk.fail(syscall.ENOSPC)
			c.want(lead.Barrier(time.Second), raft.ErrEnqueueTimeout)
			return func() { followers[1].disk.fail(nil) }
		}},
		"the second voter has not started": {1, func(c *cluster, lead *node) func() {
			n := c.add()
			c.must(lead.AddVoter(n.id, n.addr, 0, 0))
			return n.start
		}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{size: tt.size, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, _ := c.split()
				mend := tt.fault(c, lead)
				term, last, patient := lead.CurrentTerm(), lead.LastIndex(), lead.Barrier(0)
				for range 3 {
					c.want(lead.Apply([]byte("applied"), 0), raft.ErrLeadershipLost)
					began := time.Now()
					c.want(lead.Barrier(2*time.Second), raft.ErrEnqueueTimeout)
					if late := time.Since(began) - 2*time.Second; late < 0 || late > lead.conf.LeaderLeaseTimeout {
						t.Errorf("the barrier has ended %v after its timeout", late)
					}
					c.must(lead.VerifyLeader())
					for _, n := range c.running() {
						ctx, cancel := context.WithTimeout(t.Context(), time.Second)
						if _, _, err := n.Propose(ctx, []byte("proposed")); err == nil || n == lead && !errors.Is(err, raft.ErrNoEffect) {
							t.Errorf("Propose on %s: %v", n.id, err)
						}
						cancel()
					}
				}
				c.want(lead.Apply([]byte("applied"), 0), raft.ErrLeadershipLost)
				if lead.LastIndex() != last {
					t.Errorf("the leader has appended %d entries", lead.LastIndex()-last)
				}
				mend()
				c.must(patient)
				lead.apply("a")
				if c.expect("a"); lead.CurrentTerm() != term {
					t.Error("the leadership has ended")
				}
			})
		})
	}
}

func TestLeaderWithAHungDiskQueuesNoRetries(t *testing.T) {
	bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.disk.gate.Hold()
		lead.Apply([]byte("first"), 0)
		time.Sleep(10 * time.Second)
		go lead.Apply([]byte("patient"), 0)
		c.want(lead.Apply([]byte("retry"), time.Second), raft.ErrEnqueueTimeout)
		lead.disk.gate.Release()
		c.expect("first", "patient")
	})
}

func TestCommandsOutlastAShortRefusalOfEntries(t *testing.T) {
	bubble(t, options{size: 2}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		followers[0].disk.fail(syscall.ENOSPC)
		lead.Apply([]byte("a"), 0)
		time.Sleep(time.Second)
		last, held := lead.LastIndex(), lead.Apply([]byte("b"), time.Second)
		if time.Sleep(3 * time.Second); lead.LastIndex() != last {
			t.Error("the leader has appended a command that it may have to fail")
		}
		followers[0].disk.fail(nil)
		c.must(held)
		c.expect("a", "b")
	})
}

func TestLeaderWithoutACommitInItsTermStepsDown(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		c.heartbeatsOnly()
		lead := c.claimant(c.nodes...)
		barrier := lead.Barrier(0)
		c.want(lead.VerifyLeader(), raft.ErrLeadershipLost)
		if c.want(barrier, raft.ErrLeadershipLost); lead.State() == raft.Leader {
			t.Error("the barrier has failed, and the leader stays")
		}
	})
}

func TestNewLeaderWaitsForFollowersThatAreWriting(t *testing.T) {
	bubble(t, options{size: 2, latency: 5 * time.Millisecond}, func(t *testing.T, c *cluster) {
		lead := c.claimant(c.nodes...)
		slow := &c.others(lead)[0].disk.gate
		slow.Hold()
		time.AfterFunc(30*time.Second, slow.Release)
		lead.apply("a")
	})
}

func TestLeaderGivesWayOnlyIfItsEntriesGetLost(t *testing.T) {
	lose := (*cluster).loseEntriesOf
	onFollowers := func(fault func(*disk)) func(*cluster, *node) {
		return func(c *cluster, lead *node) {
			for _, n := range c.others(lead) {
				fault(n.disk)
			}
		}
	}
	for name, tt := range map[string]struct {
		fault    func(c *cluster, lead *node)
		givesWay bool
	}{
		"entries get lost": {lose, true},
		"entries get lost after the followers' disks have stalled": {func(c *cluster, lead *node) {
			stall(2*time.Second, c.others(lead)...)
			lead.apply("slow")
			c.converge()
			lose(c, lead)
		}, true},
		"entries get lost, and a follower is down": {func(c *cluster, lead *node) {
			lose(c, lead)
			c.others(lead)[0].stop()
		}, false},
		"entries get lost, and the followers have new disks": {func(c *cluster, lead *node) {
			lose(c, lead)
			for _, n := range c.others(lead) {
				n.renew()
			}
		}, false},
		"the followers' disks are slow": {onFollowers(func(d *disk) { d.slow.Store(int64(time.Second)) }), false},
		"the followers' disks hang":     {onFollowers(func(d *disk) { d.gate.Hold() }), false},
		"the followers' disks are full": {onFollowers(func(d *disk) { d.fail(syscall.ENOSPC) }), false},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, _ := c.split()
				c.converge()
				term := lead.CurrentTerm()
				tt.fault(c, lead)
				lead.Apply([]byte("a"), 0)
				time.Sleep(20 * time.Second)
				if next := c.leader(); (next != lead) != tt.givesWay || !tt.givesWay && next.CurrentTerm() != term {
					t.Errorf("%s has led term %d, and now %s leads term %d", lead.id, term, next.id, next.CurrentTerm())
				}
			})
		})
	}
}

func TestCallersOfAHungLeaderAreReleased(t *testing.T) {
	for _, name := range []string{"mended", "alone", "step-down", "shutdown", "transfer", "forwarded"} {
		t.Run(name, func(t *testing.T) {
			size := 2
			if name == "alone" {
				size = 1
			}
			bubble(t, options{size: size, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				lead.disk.gate.Hold()
				lead.Apply([]byte("first"), 0)
				time.Sleep(15 * time.Second)
				done := make(chan error, 2)
				go func() { done <- lead.Barrier(0).Error() }()
				go func() {
					if name != "forwarded" {
						done <- lead.Apply([]byte("patient"), 0).Error()
						return
					}
					ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
					defer cancel()
					_, _, err := followers[0].Propose(ctx, []byte("patient"))
					done <- err
				}()
				time.Sleep(time.Second)
				switch name {
				case "step-down":
					c.isolate(lead)
				case "shutdown":
					lead.Shutdown()
				case "transfer":
					lead.LeadershipTransfer()
				}
				time.Sleep(40 * time.Second)
				early := len(done)
				lead.disk.gate.Release()
				if time.Sleep(10 * time.Second); len(done) < 2 {
					t.Fatal("a caller still waits")
				}
				t.Log(early, <-done, <-done, lead.fsm.list())
			})
		})
	}
}

// The leader's entries reach one of its three followers. That follower would win the election, and
// its own entries might get lost too.
func TestLeaderDoesNotGiveWayToAVoterThatItReaches(t *testing.T) {
	bubble(t, options{size: 4, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers, _ := c.settled()
		term := lead.CurrentTerm()
		c.net.Intercept(func(m rafttest.Message) error {
			if r, ok := m.Request.(*raft.AppendEntriesRequest); ok && len(r.Entries) > 0 && (m.To == followers[0].addr || m.To == followers[1].addr) {
				return os.ErrDeadlineExceeded
			}
			return nil
		})
		lead.Apply([]byte("b"), 0)
		if time.Sleep(20 * time.Second); lead.State() != raft.Leader || lead.CurrentTerm() != term {
			t.Errorf("%s has led term %d, and is now a %v in term %d", lead.id, term, lead.State(), lead.CurrentTerm())
		}
	})
}

// loseEntriesOf lets every request time out in which n sends entries.
func (c *cluster) loseEntriesOf(n *node) {
	c.net.Intercept(func(m rafttest.Message) error {
		if r, ok := m.Request.(*raft.AppendEntriesRequest); ok && m.From == n.addr && len(r.Entries) > 0 {
			return os.ErrDeadlineExceeded
		}
		return nil
	})
}

// The leader's log is the longest, so it would win each election in which it takes part.
func TestLeaderWithoutACommitInItsTermLetsAnotherLead(t *testing.T) {
	for range 5 {
		bubble(t, options{size: 5, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
			old, followers := c.split()
			next, late := followers[0], followers[1]
			c.converge()
			followers[2].stop()
			late.stop()
			c.loseEntriesOf(next)
			c.must(old.LeadershipTransferToServer(next.id, next.addr))
			term := c.claimant(next).CurrentTerm()
			time.Sleep(time.Second) // The leader then cannot tell yet whether the others would commit.
			late.start()
			c.wait("the leader to step down", func() bool { return next.State() != raft.Leader })
			if c.claimant(c.running()...) == next {
				t.Fatalf("%s has committed nothing in term %d, and leads term %d", next.id, term, next.CurrentTerm())
			}
			c.leader().apply("a")
		})
	}
}

func TestNewLeaderDoesNotWaitForAFollowerThatHasNothingToWrite(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		old, followers := c.split()
		next := followers[0]
		stall(2*time.Second, followers[1])
		old.apply("slow")
		c.converge()
		c.loseEntriesOf(next)
		c.must(old.LeadershipTransferToServer(next.id, next.addr))
		term := c.claimant(next).CurrentTerm()
		if time.Sleep(20 * time.Second); next.CurrentTerm() == term {
			t.Fatalf("%s still leads, although none of its entries arrives", next.id)
		}
		c.leader().apply("a")
	})
}
