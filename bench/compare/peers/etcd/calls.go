package main

import (
	"encoding/binary"
	"sync"

	"go.etcd.io/raft/v3/raftpb"
)

// idSize is the length of a proposal's number, which precedes the command.
const idSize = 8

// A calls value tracks this node's proposals until they are applied.
type calls struct {
	outcomes sync.Pool // The pool holds values of type chan error.

	mu      sync.Mutex
	last    uint64
	waiting map[uint64]chan error
	broken  error // After a failure, every call returns this error.
}

func newCalls() *calls {
	return &calls{
		outcomes: sync.Pool{New: func() any { return make(chan error, 1) }},
		waiting:  make(map[uint64]chan error),
	}
}

// begin registers a proposal. It returns the data for the entry, and the channel that will get the
// outcome.
func (c *calls) begin(command []byte) (data []byte, outcome chan error) {
	data = make([]byte, idSize+len(command))
	copy(data[idSize:], command)
	outcome = c.outcomes.Get().(chan error)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.last++
	binary.LittleEndian.PutUint64(data, c.last)
	if c.broken != nil {
		outcome <- c.broken
	} else {
		c.waiting[c.last] = outcome
	}
	return data, outcome
}

// await waits for the outcome of a proposal, and then returns the channel to the pool.
func (c *calls) await(outcome chan error) error {
	err := <-outcome
	c.outcomes.Put(outcome)
	return err
}

// finish completes the calls on this node that wait for the given entries.
func (c *calls) finish(entries []*raftpb.Entry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.waiting) == 0 {
		return
	}
	for i := range entries {
		if data := entries[i].Data; len(data) > 0 {
			c.done(binary.LittleEndian.Uint64(data), nil)
		}
	}
}

// fail makes all waiting and all future calls return err.
func (c *calls) fail(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.broken = err
	for id := range c.waiting {
		c.done(id, err)
	}
}

func (c *calls) done(id uint64, err error) {
	if outcome, ok := c.waiting[id]; ok {
		delete(c.waiting, id)
		outcome <- err
	}
}
