//go:build linux

package main

import (
	"errors"
	"fmt"
	"runtime"
	"runtime/metrics"
	"time"
)

// This file measures what one host in trouble costs the others in memory.

const (
	heapEntry   = 64 << 10
	heapBudgets = 3 // how many times the budget is written during each trouble
)

// heap lets the last host be down and return, have a full disk, and be behind a slow line, while the others take writes.
// It fails if their heap grows by twice the budget before that host has caught up.
func (c *cluster) heap() error {
	victim := &c.processes[len(c.processes)-1]
	for _, trouble := range []struct {
		name  string
		begin func() error
	}{
		{"returns", victim.kill},
		{"has a full disk", func() error { return victim.call("Trouble", Trouble{IsFull: true}, nil) }},
		{"is behind a slow line", func() error { return victim.call("Trouble", Trouble{ReadRate: c.Budget / 16}, nil) }},
	} {
		grown, err := c.heapGrowth(func() error {
			if err := trouble.begin(); err != nil {
				return err
			}
			time.Sleep(c.Silence) // the host's groups find other leaders
			return errors.Join(c.writeBulk(), c.heal(), c.awaitGroups())
		})
		if err != nil {
			return err
		}
		fmt.Fprintf(c.out, "heap: while a host %s, that of another grows by at most %.1f MiB\n", trouble.name, float64(grown)/(1<<20))
		if grown >= 2*int64(c.Budget) {
			return fmt.Errorf("that is twice the budget of %d bytes", c.Budget)
		}
	}
	return nil
}

// heapGrowth returns by how much the live heap of the first two hosts has grown at its highest, while do ran.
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
