//go:build linux

package main

import (
	"errors"
	"fmt"
	"runtime"
	"runtime/metrics"
	"time"
)

// This file measures how much memory the healthy hosts spend on one faulty host.

const (
	heapEntry   = 64 << 10
	heapBudgets = 3 // during each fault, the clients write this many times the memory budget
)

// heap injects three faults into the last host, one after the other, while the other hosts take
// writes: a restart, a full disk and a slow network. The scenario fails if the heap of a healthy
// host grows by twice the memory budget before the last host has caught up.
func (c *cluster) heap() error {
	victim := &c.processes[len(c.processes)-1]
	for _, trouble := range []struct {
		name  string
		begin func() error
	}{
		{"is down and restarts", victim.Kill},
		{"has a full disk", func() error { return victim.call("Trouble", Trouble{IsFull: true}, nil) }},
		{"has a slow network", func() error { return victim.call("Trouble", Trouble{ReadRate: c.Budget / 16}, nil) }},
	} {
		grown, err := c.heapGrowth(func() error {
			if err := trouble.begin(); err != nil {
				return err
			}
			// Give the groups that the faulty host led time to elect other leaders.
			time.Sleep(c.Silence)
			return errors.Join(c.writeBulk(), c.heal(), c.awaitGroups())
		})
		if err != nil {
			return err
		}
		fmt.Fprintf(c.out, "heap: while one host %s, the heap of another host grows by at most %.1f MiB\n", trouble.name, float64(grown)/(1<<20))
		if grown >= 2*int64(c.Budget) {
			return fmt.Errorf("the heap has grown by %d bytes, at least twice the budget of %d bytes", grown, c.Budget)
		}
	}
	return nil
}

// heapGrowth runs do, and returns the largest growth of the live heap on the first two hosts during
// that time.
func (c *cluster) heapGrowth(do func() error) (int64, error) {
	var before [2]int64
	var grown int64
	sample := func() error {
		for i := range before {
			var heap int64
			if err := c.processes[i].call("Heap", true, &heap); err != nil {
				return err
			}
			if before[i] == 0 {
				before[i] = heap
			}
			grown = max(grown, heap-before[i])
		}
		return nil
	}
	err, done := sample(), make(chan error, 1)
	go func() { done <- do() }()
	for {
		select {
		case failure := <-done:
			return grown, errors.Join(err, failure)
		case <-time.After(c.Silence / 6):
			if err == nil {
				err = sample()
			}
		}
	}
}

// writeBulk spreads large writes over all groups, through the first two hosts.
func (c *cluster) writeBulk() error {
	return forEach(heapBudgets*c.Budget/heapEntry, func(i int) error {
		op := Operation{Group: i % c.Groups, Writes: true, Timeout: stuckAfter, Bytes: heapEntry}
		for deadline := time.Now().Add(stuckAfter); ; time.Sleep(c.Silence / 10) {
			if err := c.operate(&c.processes[i%2], op); err == nil || isFatal(err) || time.Now().After(deadline) {
				return err
			}
		}
	})
}

// Heap returns the bytes that are live after a garbage collection.
func (*Child) Heap(_ bool, bytes *int64) error {
	runtime.GC()
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	*bytes = int64(live[0].Value.Uint64())
	return nil
}
