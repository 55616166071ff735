package raftgroups

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/pacing"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftnode"
)

// hookedFSM calls a function before it applies a command.
type hookedFSM struct {
	counter
	before func()
}

func (f *hookedFSM) Apply(e *raft.Log) any {
	f.before()
	return f.counter.Apply(e)
}

// foundHooked creates a group on a single host, with an FSM that calls before for each command, and
// waits until the host leads the group.
func (c *cluster) foundHooked(id, group string, before func()) *raftnode.Node {
	node, err := c.hosts[id].Open(group, &hookedFSM{before: before}, id)
	must(c, err)
	c.await("a leader", time.Minute, func() bool { return node.State() == raft.Leader })
	return node
}

func TestBlockedGroupsHoldABoundedShare(t *testing.T) {
	const budget, entry, groups = 1 << 20, 1 << 10, 50
	virtual(t, func(c *cluster) {
		c.config.MemoryBudget = budget
		c.start("a")
		unblock, taken := make(chan struct{}), 0
		defer close(unblock)
		for i := range groups {
			node := c.foundHooked("a", fmt.Sprint("blocked", i), func() { <-unblock })
			for begin := time.Now(); time.Since(begin) < time.Second && taken < 2*budget; taken += entry {
				// Returns at once until the group has used up its share of the memory budget.
				node.Apply(make([]byte, entry), time.Second)
			}
		}
		if taken > budget {
			t.Errorf("the blocked groups have taken %d bytes", taken)
		}
		healthy := c.foundHooked("a", "healthy", func() {})
		must(t, healthy.Apply(make([]byte, 2*budget), time.Second).Error())
	})
}

// Commands that wait for a leader are charged to the budget only until their callers give up.
func TestCallersThatGiveUpFreeTheBudget(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.start("a")
		node := c.open("a", "leaderless", abc...)
		used := func() int { return private.BudgetOfCoordinator(c.hosts["a"].coordinator).InUse().Proposals }
		var callers sync.WaitGroup
		for _, patience := range []time.Duration{time.Minute, time.Second, time.Second} {
			callers.Go(func() {
				ctx, cancel := context.WithTimeout(c.Context(), patience)
				defer cancel()
				_, _, _ = node.Propose(ctx, make([]byte, 1<<20))
			})
			time.Sleep(time.Millisecond)
		}
		for _, commands := range []int{3, 1, 0} {
			c.await(fmt.Sprint("a charge for ", commands, " commands"), 2*time.Minute, func() bool { return used()>>20 == commands })
		}
		callers.Wait()
	})
}

// blockedBatches is an FSM that blocks in its first batch, and adds that batch's size to held.
type blockedBatches struct {
	counter
	held    *atomic.Int64
	unblock chan struct{}
}

func (f *blockedBatches) ApplyBatch(entries []*raft.Log) []any {
	for _, e := range entries {
		f.held.Add(int64(len(e.Data)))
	}
	<-f.unblock
	return make([]any, len(entries))
}

func TestBlockedReplaysHoldABoundedShare(t *testing.T) {
	const budget, entry, groups = 1 << 20, 4 << 10, 20
	virtual(t, func(c *cluster) {
		c.config.MemoryBudget = budget
		c.start("a")
		held, unblock := new(atomic.Int64), make(chan struct{})
		defer close(unblock)
		for i := range groups {
			node := c.foundHooked("a", fmt.Sprint(i), func() {})
			for range 64 {
				must(t, node.Apply(make([]byte, entry), 0).Error())
			}
			must(t, node.Shutdown(c.Context()))
			_, err := c.hosts["a"].Open(fmt.Sprint(i), &blockedBatches{held: held, unblock: unblock})
			must(t, err)
		}
		time.Sleep(time.Minute)
		if got := held.Load(); got < entry || got > budget/8+groups*entry {
			t.Errorf("the blocked FSMs hold %d bytes", got)
		}
	})
}

// A group replays its log in whole batches, however many other FSMs are busy.
func TestBusyFSMsShrinkNoBatches(t *testing.T) {
	const entry, entries, groups = 200, 64, 40
	virtual(t, func(c *cluster) {
		c.config.MemoryBudget = 32 << 20
		c.start("a")
		held, unblock := new(atomic.Int64), make(chan struct{})
		defer close(unblock)
		for i := range groups {
			node := c.foundHooked("a", fmt.Sprint(i), func() {})
			for range entries {
				node.Apply(make([]byte, entry), 0)
			}
			must(t, node.Barrier(0).Error())
			must(t, node.Shutdown(c.Context()))
			before := held.Load()
			_, err := c.hosts["a"].Open(fmt.Sprint(i), &blockedBatches{held: held, unblock: unblock})
			must(t, err)
			c.await("the first batch", time.Minute, func() bool { return held.Load() > before })
			if got := (held.Load() - before) / entry; got < entries/2 {
				t.Fatalf("beside %d busy FSMs, the first batch has %d entries", i, got)
			}
		}
	})
}

func TestFSMProposesToAnotherGroupUnderLoad(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.config.MemoryBudget = 1 << 20
		c.start("a")
		command := make([]byte, 64<<10)
		var passed atomic.Int32
		second := c.foundHooked("a", "second", func() { passed.Add(1) })
		first := c.foundHooked("a", "first", func() { second.Apply(command, 0).Error() })
		for range 50 {
			first.Apply(command, 0)
		}
		c.await("all commands", time.Minute, func() bool { return passed.Load() == 50 })
	})
}

// Hosts that have all used up their memory budgets still make progress. Each host leads some groups
// and follows others, so the hosts would deadlock if one had to wait for space in another host's
// budget.
func TestSaturatedHostsGoOn(t *testing.T) {
	need.Slow(t)
	virtual(t, func(c *cluster) {
		c.config.MemoryBudget = 1 << 20
		c.start(abc...)
		groups := c.found(9, abc...)
		ctx, cancel := context.WithTimeout(c.Context(), time.Minute)
		defer cancel()
		var clients sync.WaitGroup
		for _, group := range groups {
			for _, id := range abc {
				for range 8 {
					clients.Go(func() {
						if _, _, err := c.hosts[id].Node(group).Propose(ctx, make([]byte, 64<<10)); err != nil {
							t.Errorf("%s at %s: %v", group, id, err)
						}
					})
				}
			}
		}
		clients.Wait()
	})
}

// peakUse samples the use of a host's memory budget until the returned function is called. That
// function returns the highest value that each field of pacing.Use has reached.
func (c *cluster) peakUse(id string) func() pacing.Use {
	of, stop, result := private.BudgetOfCoordinator(c.hosts[id].coordinator), make(chan struct{}), make(chan pacing.Use)
	go func() {
		var peak pacing.Use
		// A read from the disk reserves a whole request for an instant. The odd interval keeps
		// samples off those instants.
		for ticks := time.Tick(10*time.Millisecond + time.Nanosecond); ; {
			select {
			case <-ticks:
				u := of.InUse()
				peak.Cache, peak.Current, peak.CatchUp = max(peak.Cache, u.Cache), max(peak.Current, u.Current), max(peak.CatchUp, u.CatchUp)
			case <-stop:
				result <- peak
				return
			}
		}
	}()
	return func() pacing.Use { close(stop); return <-result }
}

func TestEntriesForASlowHostStayWithinTheBudget(t *testing.T) {
	const size, entry, slack = 1 << 20, 16 << 10, 512 << 10
	for _, tt := range []struct {
		name       string
		begin, end func(c *cluster)
	}{
		{"slow disk", func(c *cluster) { c.hosts["c"].beforeSync(func() error { time.Sleep(time.Second); return nil }) }, func(*cluster) {}},
		{"restart", func(c *cluster) { c.kill("c") }, func(c *cluster) { c.start("c") }},
		{"full disk", func(c *cluster) {
			c.hosts["c"].drive.SetBefore(func(op, _ string) error { return map[string]error{"write": syscall.ENOSPC}[op] })
		}, func(c *cluster) { c.hosts["c"].drive.SetBefore(func(_, _ string) error { return nil }) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.name != "slow disk" {
				need.Slow(t)
			}
			virtual(t, func(c *cluster) {
				c.config.MemoryBudget = size
				c.start(abc...)
				groups := c.found(12, abc...)
				for _, group := range groups {
					c.lead("a", group)
				}
				tt.begin(c)
				peak := c.peakUse("a")
				for range 16 {
					for _, group := range groups {
						must(c, c.propose("a", group, entry))
					}
				}
				tt.end(c)
				c.hosts["c"].beforeSync(func() error { time.Sleep(time.Second); return nil }) // so that samples see the catch-up
				c.await("the slow host", time.Minute, func() bool {
					return !slices.ContainsFunc(groups, func(g string) bool { return c.hosts["c"].fsms[g].Load() < 17 })
				})
				if u := peak(); u.Cache > size/8+slack || u.Current > size/4+3*entry || u.CatchUp > size/8+slack || u.CatchUp == 0 {
					c.Errorf("the leader has held %+v", u)
				}
				c.await("the whole budget", time.Minute, func() bool { return private.BudgetOfCoordinator(c.hosts["a"].coordinator).InUse() == pacing.Use{} })
			})
		})
	}
}

func TestGroupsShareTheSnapshotSendRate(t *testing.T) {
	const rate, groups = 1 << 20, 4
	virtual(t, func(c *cluster) {
		c.config.Tune = func(_ string, conf *raft.Config) { conf.SnapshotSendRate, conf.TrailingLogs = rate, 0 }
		c.start("a", "b")
		names := c.found(groups, "a")
		for _, group := range names {
			// The counter's value sets the size of the group's snapshot.
			c.hosts["a"].fsms[group].Store(rate)
			must(c, c.hosts["a"].Node(group).Snapshot().Error())
		}
		for _, group := range names {
			c.open("b", group, "a", "b")
		}
		var peak int64
		for range 5 * groups {
			before := c.sent.Load()
			time.Sleep(time.Second)
			peak = max(peak, c.sent.Load()-before)
		}
		if peak > rate*3/2 || c.sent.Load() < groups*rate {
			t.Errorf("%d bytes were sent, and %d of them in one second", c.sent.Load(), peak)
		}
	})
}
