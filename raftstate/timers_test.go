package raftstate

import (
	"context"
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/need"
)

// Only the same name replaces or cancels a timer, and keys have names of their own.
func TestTimerNames(t *testing.T) {
	runCluster(t, bankMachine, 1, func(t *testing.T, c *cluster[bank]) {
		_, err := CallOnce(c.context(), c.at(0), "k", time.Second, add{0})
		must(t, err)
		for _, name := range []string{"rent", "gas", "", "\xff", "k", "once:k"} {
			mustCall(c, 0, plan{Name: name, Delay: time.Second, Add: add{1}})
		}
		mustCall(c, 0, plan{Name: "replaced", Delay: time.Second, Add: add{10}})
		mustCall(c, 0, plan{Name: "replaced", Delay: 2 * time.Second, Add: add{100}})
		mustCall(c, 0, plan{Name: "cancelled", Delay: time.Second, Add: add{1000}})
		mustCall(c, 0, cancel{"cancelled"})
		mustCall(c, 0, plan{Name: "overdue", Delay: -time.Hour, Add: add{10000}})
		mustCall(c, 0, plan{Name: "never", Delay: math.MaxInt64, Add: add{100000}})
		time.Sleep(keyMargin + time.Minute)
		same(t, c.read(0).N, int64(10106))
		img := c.at(0).fsm.freeze()
		same(t, []int{img.Keys.Len(), img.Timers.Len()}, []int{0, 1})
	})
}

// A timer's entry counts once, and only for the setting that it was proposed for.
func TestStaleTimerEntries(t *testing.T) {
	f := emptyFSM(bankMachine)
	set := func() []byte {
		f.call(plan{Name: "t", Add: add{1}})
		return bankMachine.encodeTimerEntry("after:t", f.timers.tree.Get("after:t"))
	}
	replaced, current := set(), set()
	f.applyNext(replaced)
	// This is of another history.
	f.applyNext(bankMachine.entryOf(add{100}, envelope{Timer: "after:t", Set: 2}))
	same(t, f.published.Load().State.N, int64(0))
	f.applyNext(current)
	f.applyNext(current)
	same(t, f.published.Load().State.N, int64(1))
}

func TestTimersAcrossFailover(t *testing.T) {
	// The second cut hits entries in flight.
	for _, cutAfter := range []time.Duration{10 * time.Second, 20*time.Second + 3*time.Millisecond} {
		runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
			const timers = 2 * timersPerBatch
			leader, began := c.leader(0), time.Now()
			for i := range timers {
				mustCall(c, leader, plan{Name: fmt.Sprint(i), Delay: 20 * time.Second, Add: add{1}})
			}
			c.network.SetLatency(2*time.Millisecond, 2*time.Millisecond)
			time.Sleep(cutAfter - time.Since(began))
			c.network.Isolate(c.address(leader))
			_, err := c.at(leader+1).Wait(c.context(), func(s bank) bool { return s.N > 0 })
			must(t, err)
			if took := time.Since(began); took < 20*time.Second || took > cutAfter+11*time.Second {
				t.Errorf("the first timer for 20s has fired after %v", took)
			}
			c.network.Heal()
			time.Sleep(20 * time.Second)
			same(t, c.read(leader).N, int64(timers))
		})
	}
}

func TestRestartsDoNotPostponeTimers(t *testing.T) {
	runCluster(t, bankMachine, 1, func(t *testing.T, c *cluster[bank]) {
		mustCall(c, 0, plan{Delay: 10 * time.Minute, Add: add{1}})
		for i := range 4 {
			time.Sleep(2 * time.Minute)
			if i == 2 {
				must(t, c.at(0).Node.Snapshot().Error())
			}
			c.restart(0)
		}
		time.Sleep(119 * time.Second)
		same(t, c.read(0).N, int64(0))
		time.Sleep(2 * time.Second)
		same(t, c.read(0).N, int64(1))
	})
}

func TestOverdueTimersFireInOrder(t *testing.T) {
	runCluster(t, bankMachine, 1, func(t *testing.T, c *cluster[bank]) {
		for _, hours := range []int{3, 1, 4, 2} {
			mustCall(c, 0, plan{Name: fmt.Sprint(-hours + 9), Delay: time.Duration(hours) * time.Hour, Note: note{fmt.Sprint(hours)}})
		}
		c.kill(0)
		time.Sleep(5 * time.Hour)
		c.start(0)
		time.Sleep(2 * time.Minute)
		same(t, c.read(0).Notes, []string{"1", "2", "3", "4"})
	})
}

// checkLease sets a timer for a second, and checks that it fires within a few round trips.
func checkLease(c *cluster[bank], leader int) {
	c.t.Helper()
	mustCall(c, leader, plan{Name: "lease", Delay: time.Second, Add: add{1}})
	time.Sleep(time.Second + 300*time.Millisecond)
	if _, isPending := c.at(leader).fsm.freeze().Timers.Get(userTimerPrefix + "lease"); isPending {
		c.t.Error("a timer for a second is still pending after 1.3s")
	}
}

// A short timer that was pending waits for a long one with an earlier deadline. A new one does not.
func TestFirstMinuteDelaysNoNewTimer(t *testing.T) {
	runCluster(t, bankMachine, 1, func(t *testing.T, c *cluster[bank]) {
		mustCall(c, 0, plan{Name: "long", Delay: 2 * time.Minute, Note: note{"long"}})
		time.Sleep(119 * time.Second)
		mustCall(c, 0, plan{Name: "short", Delay: 2 * time.Second, Note: note{"short"}})
		c.restart(0)
		time.Sleep(10 * time.Second)
		checkLease(c, 0)
		time.Sleep(time.Minute)
		same(t, c.read(0).Notes, []string{"long", "short"})
	})
}

// The leader has caught up on both timers after a partition. Only a restart orders timers.
func TestCatchingUpHoldsUpNoLease(t *testing.T) {
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		old := c.leader(0)
		time.Sleep(10 * time.Second)
		mustCall(c, old+1, add{})
		c.network.Isolate(c.address(old + 1))
		time.Sleep(10 * time.Second)
		mustCall(c, old, plan{Name: "long", Delay: 2 * time.Minute, Note: note{"long"}})
		time.Sleep(110 * time.Second)
		mustCall(c, old, plan{Name: "lease", Delay: 15 * time.Second, Note: note{"lease"}})
		time.Sleep(6 * time.Second)
		c.network.Heal()
		c.read(old + 1)
		must(t, c.at(old).Node.HaveLeadershipTransferred(t.Context(), c.at(old+1).Node.Status().ID))
		time.Sleep(16 * time.Second)
		same(t, c.read(old).Notes, []string{"lease"})
	})
}

// callMany makes n calls at once.
func callMany(c *cluster[bank], n int, call func(name string) error) {
	var calls sync.WaitGroup
	for i := range n {
		calls.Go(func() { same(c.t, call(fmt.Sprint(i)), nil) })
	}
	calls.Wait()
}

// callWithBriefKey is like CallOnce, but holds the key for no longer than keep.
func callWithBriefKey(r *Replica[bank], key string, keep time.Duration) error {
	_, err := r.call(context.Background(), add{}, envelope{Key: key, Keep: keep})
	return err
}

func TestBacklogsHoldUpNoTimer(t *testing.T) {
	need.Slow(t)
	const delay = 990 * time.Millisecond
	for name, set := range map[string]func(*Replica[bank], string) error{
		"keys": func(r *Replica[bank], name string) error {
			return callWithBriefKey(r, name, delay)
		},
		"panics": func(r *Replica[bank], name string) error {
			command := plan{Name: name, Delay: delay, Divide: true}
			if strings.HasSuffix(name, "00") {
				command.Divide, command.Note = false, note{"sound"}
			}
			_, err := Call(context.Background(), r, command)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
				leader := c.leader(0)
				callMany(c, 7000, func(name string) error { return set(c.at(leader), name) })
				c.network.SetLatency(30*time.Millisecond, 30*time.Millisecond)
				checkLease(c, leader)
			})
		})
	}
}

// With more clients than a batch's least quota, the timers of only the last few round trips are left.
func TestTimersFireAsFastAsClientsSetThem(t *testing.T) {
	need.Slow(t)
	const clients = 2 * keyExpiriesPerBatch
	for name, set := range map[string]func(*Replica[bank], string) error{
		"keys": func(r *Replica[bank], name string) error { return callWithBriefKey(r, name, time.Millisecond) },
		"timers": func(r *Replica[bank], name string) error {
			_, err := Call(context.Background(), r, plan{Name: name, Delay: time.Millisecond, Add: add{1}})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
				r := c.at(c.leader(0))
				c.network.SetLatency(30*time.Millisecond, 30*time.Millisecond)
				callMany(c, clients, func(client string) (err error) {
					for i := 0; i < 12 && err == nil; i++ {
						err = set(r, fmt.Sprint(client, "/", i))
					}
					return err
				})
				if left := r.fsm.freeze().Timers.Len(); left > 4*clients {
					t.Errorf("%d timers are left", left)
				}
				if left := r.fsm.freeze().Keys.Len(); left > 3*clients {
					t.Errorf("%d expired keys are left", left)
				}
			})
		})
	}
}

// A timer whose command panics stays due on the followers. The timers that are set meanwhile must not
// add up to a quota with which a new leader would put a whole backlog into its first batch.
func TestFollowerSavesUpNoQuota(t *testing.T) {
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		leader := c.leader(0)
		mustCall(c, leader, plan{Name: "panics", Divide: true})
		time.Sleep(10 * time.Second)
		for range 10 {
			mustCall(c, leader, plan{Name: "lease", Delay: time.Hour, Add: add{1}})
		}
		time.Sleep(time.Second)
		same(t, c.at(leader+1).fsm.schedule.takeNumSet(), [queueCount]int{})
	})
}

// The second timer would panic on the state before the first. An unrelated panic comes before both.
func TestTimerThatNeedsAnEarlierOneKeepsItsPlace(t *testing.T) {
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		leader := c.leader(0)
		mustCall(c, leader, plan{Name: "unrelated", Delay: time.Second, Divide: true})
		mustCall(c, leader, plan{Name: "a", Delay: time.Second, Add: add{5}})
		mustCall(c, leader, plan{Name: "b", Delay: time.Second, Divide: true})
		mustCall(c, leader, plan{Name: "c", Delay: time.Second, Add: add{5}})
		c.network.SetLatency(time.Millisecond, time.Millisecond)
		time.Sleep(2 * time.Second)
		same(t, c.read(0).N, int64(25))
	})
}

func TestRejectedTimerIsLogged(t *testing.T) {
	runCluster(t, bankMachine, 1, func(t *testing.T, c *cluster[bank]) {
		mustCall(c, 0, plan{Name: "rent", Fail: fail{"pay"}})
		time.Sleep(time.Minute)
		mentions(t, &c.log, "timer=rent command=fail", "pay: no such payee")
		same(t, strings.Count(c.log.String(), "the command of a timer was rejected"), 1)
	})
}

// A timer whose command would panic halts nothing, holds up no other, and fires once it can.
func TestPanickingTimer(t *testing.T) {
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		mustCall(c, 0, plan{Name: "a", Delay: time.Second, Divide: true})
		mustCall(c, 0, plan{Name: "b", Delay: time.Second, Note: note{"b"}})
		time.Sleep(30 * time.Second)
		same(t, c.read(0), bank{Notes: []string{"b"}})
		same(t, strings.Count(c.log.String(), "panicked in its trial"), 1)
		mustCall(c, 0, add{5})
		time.Sleep(panicRetryInterval)
		same(t, c.read(0).N, int64(20))
	})
}

// After the restore of a newer backup, a timer's command waits until the cluster requires its
// version. Older commands do not wait.
func TestTimerOfNewVersion(t *testing.T) {
	m := New[bank]("bank", Commands{"add": add{}, "plan": plan{}}, Commands{"note": note{}})
	runCluster(t, m, 3, func(t *testing.T, c *cluster[bank]) {
		backup := emptyFSM(m)
		backup.call(note{"old"})
		backup.call(plan{Name: "a", Delay: time.Second, Note: note{"timer"}})
		backup.call(plan{Name: "b", Delay: time.Second, Add: add{1}})
		leader := c.leader(0)
		c.kill(leader + 1)
		must(t, c.restore(leader, backup.snapshot()))
		checkLease(c, leader)
		time.Sleep(time.Minute)
		same(t, c.read(leader), bank{N: 2, Notes: []string{"old"}})
		mentions(t, &c.log, "timers are due, but cannot fire")
		for range 10 {
			checkLease(c, leader)
		}
		c.start((leader + 1) % 3)
		time.Sleep(time.Minute)
		same(t, c.read(leader).Notes, []string{"old", "timer"})
	})
}
