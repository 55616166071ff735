package handoff

import (
	"container/heap"
	"context"
	"slices"
	"sync"
	"sync/atomic"
)

// This file lets callers wait until a state machine has applied an index.

// IndexWaiters holds the callers that are blocked until the FSM has applied a given index.
type IndexWaiters struct {
	mu      sync.Mutex
	waiting waitersByIndex
	closed  error
	applied uint64

	// isHidden is true if the FSM may hold a state that no caller must see (R39); written only by
	// the main loop.
	isHidden bool

	readErr error // the error of WaitForRead, or nil; written only by the main loop

	Visible atomic.Uint64 // the applied index, or 0 while the state is hidden
}

// A waiter represents one caller that is blocked until the FSM has applied a given log
// index.
type waiter struct {
	index  uint64
	isRead bool       // the caller is in WaitForRead
	done   chan error // capacity 1; receives nil once the entry is applied
	place  int        // position in the heap, or -1
}

// Wait blocks until applied has reached index, the Waiters are closed, or ctx ends. applied is
// Visible, or another index that is raised before Advance is called.
func (w *IndexWaiters) Wait(ctx context.Context, index uint64, applied *atomic.Uint64) error {
	return w.await(ctx, w.add(&waiter{index: index}, applied))
}

// WaitForRead is like Wait for Visible, and also ends with the error that RefuseReads has set.
func (w *IndexWaiters) WaitForRead(ctx context.Context, index uint64) error {
	if w.Visible.Load() >= index {
		return nil
	}
	return w.await(ctx, w.add(&waiter{index: index, isRead: true}, &w.Visible))
}

func (w *IndexWaiters) await(ctx context.Context, c *waiter) error {
	select {
	case err := <-c.done:
		return err
	case <-ctx.Done():
		w.remove(c)
		return ctx.Err()
	}
}

// add registers and returns c, which is notified once the FSM has applied its index.
func (w *IndexWaiters) add(c *waiter, applied *atomic.Uint64) *waiter {
	c.done, c.place = make(chan error, 1), -1
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case applied.Load() >= c.index:
		c.done <- nil
	case c.isRead && w.readErr != nil:
		c.done <- w.readErr
	case w.closed != nil:
		c.done <- w.closed
	default:
		heap.Push(&w.waiting, c)
	}
	return c
}

func (w *IndexWaiters) remove(c *waiter) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if c.place >= 0 {
		heap.Remove(&w.waiting, c.place)
	}
}

// Advance notifies the waiters for all entries up to index. It runs for every applied entry, so it
// must not visit the other waiters.
func (w *IndexWaiters) Advance(index uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.applied = index
	w.show()
}

// Hide sets whether the FSM's state is hidden. While it is, callers keep waiting even if the FSM
// has applied their index.
func (w *IndexWaiters) Hide(isHidden bool) {
	if w.isHidden == isHidden {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.isHidden = isHidden
	w.show()
}

func (w *IndexWaiters) show() {
	index := w.applied
	if w.isHidden {
		index = 0
	}
	w.Visible.Store(index)
	for len(w.waiting) > 0 && w.waiting[0].index <= index {
		heap.Pop(&w.waiting).(*waiter).done <- nil
	}
}

// RefuseReads fails the present and later waiters of WaitForRead with err, until it is called with
// nil.
func (w *IndexWaiters) RefuseReads(err error) {
	if w.readErr == err {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.readErr = err
	for _, c := range slices.Clone(w.waiting) {
		if c.isRead && err != nil {
			heap.Remove(&w.waiting, c.place)
			c.done <- err
		}
	}
}

// Close fails the present and all later waiters with err.
func (w *IndexWaiters) Close(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed = err
	for _, c := range w.waiting {
		c.done <- err
		c.place = -1
	}
	w.waiting = nil
}

// waitersByIndex is a min-heap of waiters, ordered by the index they wait for.
type waitersByIndex []*waiter

func (h waitersByIndex) Len() int           { return len(h) }
func (h waitersByIndex) Less(i, j int) bool { return h[i].index < h[j].index }

func (h waitersByIndex) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].place, h[j].place = i, j
}

func (h *waitersByIndex) Push(c any) {
	c.(*waiter).place = len(*h)
	*h = append(*h, c.(*waiter))
}

func (h *waitersByIndex) Pop() any {
	last := len(*h) - 1
	c := (*h)[last]
	(*h)[last], c.place = nil, -1
	*h = (*h)[:last]
	return c
}
