package nodes

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file tests membership changes and restarts while a voter returns or is added.

// returnTwo brings two servers with kept states back to a survivor whose snapshot is slow.
func (c *cluster) returnTwo() (survivor *node, returned []*node) {
	former, rest := c.split()
	survivor, returned = rest[0], []*node{former, rest[1]}
	former.apply("common")
	c.converge()
	for _, n := range c.others(returned...) {
		n.stop()
	}
	for range 10 {
		former.Apply([]byte("tail"), 0)
	}
	time.Sleep(5 * time.Second)
	c.stopAll()
	c.history.forget()
	survivor.recoverWith(false, members(survivor))
	survivor.start()
	c.leader().apply("new")
	survivor.fsm.persist.Hold()
	for _, n := range returned {
		n.keepState()
		n.start()
		c.must(survivor.AddVoter(n.id, n.addr, 0, 0))
	}
	time.Sleep(5 * time.Second)
	return survivor, returned
}

func TestVoterThatNeverRanDoesNotCountAsAUsableState(t *testing.T) {
	need.Slow(t)
	bubble(t, options{size: 5, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		survivor, returned := c.returnTwo()
		absent := c.add()
		c.must(survivor.AddVoter(absent.id, absent.addr, 0, 0))
		err := outcome(survivor.RemoveServer(survivor.id, 0, 0))
		time.Sleep(5 * time.Second)
		survivor.fsm.persist.Release()
		time.Sleep(5 * time.Minute)
		if got := returned[0].fsm.list(); !slices.Equal(got, []string{"common", "new"}) {
			t.Errorf("the removal returned %v, and the state is %q", err, got)
		}
	})
}

func TestDeadSurvivorCanBeRemoved(t *testing.T) {
	bubble(t, options{size: 5, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		survivor, returned := c.returnTwo()
		c.isolate(survivor)
		time.Sleep(5 * time.Minute)
		c.must(c.claimant(returned...).RemoveServer(survivor.id, 0, 0))
	})
}

func TestRecoveryThatRebuildsTheStateEndsTheWaitForASnapshot(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		_, former := c.recoverWithoutTail(true, func(n *node) {
			n.user = func(j *journal) raft.FSM { return withoutSnapshots{j} }
		})
		former.start()
		time.Sleep(15 * time.Second)
		c.leader().apply("later")
		c.stopAll()
		former.conf.NoSnapshotRestoreOnStart = false
		former.fsm = &journal{id: former.id, history: c.history}
		if err := raft.RecoverCluster(former.conf, former.fsm, former.logs, former.disk, former.snaps, c.net.Join(former.addr), members(former)); err != nil {
			t.Fatal(err)
		}
		former.keepState()
		former.start()
		if err := outcome(c.leader().Apply([]byte("last"), 0)); err != nil {
			t.Errorf("Apply returns %v with the state %q", err, former.fsm.list())
		}
	})
}

func TestProbeDoesNotUseUpTheTimeoutOfAddVoter(t *testing.T) {
	bubble(t, options{latency: 30 * time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		followers[0].stop()
		time.Sleep(time.Minute)
		for range 10 {
			added := c.add()
			added.start()
			c.want(lead.AddVoter(added.id, added.addr, 0, 50*time.Millisecond), nil)
			c.must(lead.RemoveServer(added.id, 0, 0))
			time.Sleep(time.Second)
		}
	})
}

func TestNeededVoterWithAPastIsAdded(t *testing.T) {
	for _, name := range []string{"lone", "nonvoter", "admitted and removed"} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				lead.apply("a")
				added := c.add()
				switch name {
				case "lone":
					added.bootstrap(members(added))
					added.start()
				case "nonvoter":
					added.start()
					c.must(lead.AddNonvoter(added.id, added.addr, 0, 0))
				default:
					added.disk.fail(errors.New("no space"))
					added.joinCluster(lead, added)
					c.wait("the admission", func() bool { return lead.suffrage(added.id) != "" })
					time.Sleep(time.Second)
					c.must(lead.RemoveServer(added.id, 0, 0))
					time.Sleep(time.Minute)
					added.disk.fail(nil)
				}
				followers[0].stop()
				time.Sleep(time.Minute)
				if name == "admitted and removed" { // as the refusal of AddVoter advises
					if err := lead.AddServer(t.Context(), added.id, added.addr); err != nil {
						t.Fatal(err)
					}
				}
				c.want(lead.AddVoter(added.id, added.addr, 0, 0), nil)
				c.expect("a")
			})
		})
	}
}

type limitedSets struct {
	raft.StableStore
	left *atomic.Int64
}

func (s limitedSets) Set(k, v []byte) error {
	if s.left.Add(-1) < 0 {
		return errors.New("no space")
	}
	return s.StableStore.Set(k, v)
}

func TestKeptStateIsReplacedWhicheverWriteFails(t *testing.T) {
	need.Slow(t)
	for i := range 24 {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				survivor, former := c.recoverWithoutTail(true, func(*node) {})
				survivor.restart()
				var left atomic.Int64
				left.Store(1000)
				former.stable = func(s raft.StableStore) raft.StableStore { return limitedSets{s, &left} }
				former.start()
				left.Store(int64(i / 2))
				if time.Sleep(20 * time.Second); i%2 == 0 {
					former.stop()
				}
				if left.Store(1000); i%2 == 0 {
					former.start()
				}
				c.converge(survivor, former) // for a moment both have only the recovery's snapshot
				c.expect("common", "new")
			})
		})
	}
}

func TestSurvivorLeavesNoClusterWithoutAState(t *testing.T) {
	need.Slow(t)
	for _, tail := range []string{"applied", "uncommitted"} {
		for _, name := range []string{"plain", "survivor restores", "short timeout", "slow disk", "transfer first"} {
			t.Run(tail+"/"+name, func(t *testing.T) {
				bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
					survivor, former := c.recoverWithoutTail(tail == "applied", func(n *node) {
						if name != "survivor restores" {
							n.keepState()
						}
					})
					former.start()
					if name == "slow disk" {
						former.disk.slow.Store(int64(400 * time.Millisecond))
					} else {
						c.leader().apply("later")
					}
					lead, timeout := survivor, time.Duration(0)
					switch name {
					case "short timeout":
						timeout = 50 * time.Millisecond
					case "transfer first":
						t.Log("transfer:", outcome(survivor.LeadershipTransfer()))
						lead = c.claimant(survivor, former)
					}
					err := outcome(lead.RemoveServer(survivor.id, 0, timeout))
					time.Sleep(5 * time.Minute)
					t.Log("removal:", err)
					if got := former.fsm.list(); !slices.Contains(got, "new") || slices.Contains(got, "tail") {
						t.Errorf("the state is %q, and Apply returns %v", got, outcome(former.Apply(nil, 0)))
					}
				})
			})
		}
	}
}
