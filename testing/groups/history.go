//go:build linux

package main

import (
	"errors"
	"fmt"
	"sync"
)

var (
	errNotLinearizable = errors.New("not linearizable")
	errRefused         = errors.New("the increment was refused")
)

// history checks the operations on one counter for linearizability while they happen. Each
// operation returns the counter's value, which gives the operation's place in the order, so no
// search for an order is needed. Three rules must hold. An operation never returns less than a
// value that was returned before it began. No two increments return the same value. The counter
// never exceeds the number of increments that may have happened.
type history struct {
	mu       sync.Mutex
	highest  int64 // the highest result so far
	possible int64 // the number of increments that have begun and were not refused
	returned map[int64]bool
}

// begin records the start of an operation, and returns the lowest counter value that the operation
// may correctly return.
func (h *history) begin(writes bool) (floor int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !writes {
		return h.highest
	}
	h.possible++
	return h.highest + 1
}

// end checks the result of an operation. It is not called for an operation with an unknown outcome.
func (h *history) end(writes bool, floor, value int64) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case value == noEffect:
		h.possible--
		return errRefused
	case value < floor || value > h.possible:
		return fmt.Errorf("%w: the result %d is not between %d and %d", errNotLinearizable, value, floor, h.possible)
	case writes && h.returned[value]:
		return fmt.Errorf("%w: two increments have returned %d", errNotLinearizable, value)
	case h.returned == nil:
		h.returned = map[int64]bool{}
	}
	h.highest, h.returned[value] = max(h.highest, value), h.returned[value] || writes
	return nil
}
