package endure_test

import (
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// This file makes the load, and records what became of it.

// clients call Apply. Each call has a goroutine of its own, so a slow server does not lessen the load.
type clients struct {
	mu           sync.Mutex
	proposed     uint64   // the number of the last command
	waiting      int      // the calls that have not returned
	acknowledged []uint64 // the numbers of the commands that have succeeded
	lastSuccess  time.Time
}

// enqueueTimeout is how long a client waits for room in the leader's queue.
const enqueueTimeout = 10 * time.Second

// send proposes the next command, and does not wait for the result.
func (c *clients) send(to *raft.Raft, size int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.proposed++
	c.waiting++
	number := c.proposed
	go func() {
		err := to.ApplyLog(newCommand(number, size), enqueueTimeout).Error()
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.waiting--; err == nil {
			c.acknowledged, c.lastSuccess = append(c.acknowledged, number), time.Now()
		}
	}()
}

// progress is what the clients have seen up to one moment.
type progress struct {
	proposed     uint64
	waiting      int
	acknowledged []uint64
	lastSuccess  time.Time
}

func (c *clients) progress() progress {
	c.mu.Lock()
	defer c.mu.Unlock()
	return progress{c.proposed, c.waiting, slices.Clip(c.acknowledged), c.lastSuccess}
}

// hasSuccessSince reports whether a command has succeeded that was proposed after an earlier moment.
func (p progress) hasSuccessSince(earlier progress) bool {
	return slices.ContainsFunc(p.acknowledged[len(earlier.acknowledged):], func(number uint64) bool { return number > earlier.proposed })
}
