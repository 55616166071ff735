package raftgroups

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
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

// foundHooked founds a group of one host, and waits until that leads it.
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
				node.Apply(make([]byte, entry), time.Second) // returns at once, until the group has used up its share
			}
		}
		if taken > budget {
			t.Errorf("the blocked groups have taken %d bytes", taken)
		}
		healthy := c.foundHooked("a", "healthy", func() {})
		must(t, healthy.Apply(make([]byte, 2*budget), time.Second).Error())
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

// Each host leads some groups and follows others, so none may wait for the budget of another.
func TestSaturatedHostsGoOn(t *testing.T) {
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
