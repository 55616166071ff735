package transport

import "sync"

// This file provides a connection's queue of pending writes and its count of unanswered
// requests.

// WriteQueue is a FIFO of items to write to a connection. It also tracks whether a write loop is
// running, so that the loop needs to exist only while there are items.
type WriteQueue[T any] struct {
	mu      sync.Mutex
	waiting []*T
	writing bool
	ended   bool // no more items will be added
}

// Add adds an item, and reports whether a write loop has to be started for it.
func (q *WriteQueue[T]) Add(x *T) (first bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = append(q.waiting, x)
	first, q.writing = !q.writing, true
	return first
}

// TakeTurn makes the caller the connection's only writer, so that it need not queue its item, and
// returns true. It returns false if another goroutine is writing.
func (q *WriteQueue[T]) TakeTurn() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.writing {
		return false
	}
	q.writing = true
	return true
}

// Next removes and returns the oldest queued item, or nil if there is none.
func (q *WriteQueue[T]) Next() *T {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiting) == 0 {
		return nil
	}
	x := q.waiting[0]
	if q.waiting[0] = nil; len(q.waiting) == 1 {
		// Keep the slot, so that adding the next item needs no allocation.
		q.waiting = q.waiting[:0:1]
	} else {
		q.waiting = q.waiting[1:]
	}
	return x
}

// StopIfEmpty marks the connection's write loop as stopped, unless items are still queued. done is
// true if the queue is empty, and the loop must then return. last is true if the queue is empty and
// End has been called.
func (q *WriteQueue[T]) StopIfEmpty() (done, last bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiting) > 0 {
		return false, false
	}
	q.writing = false
	return true, q.ended
}

// End declares that no more items will be added. It returns true if no write loop is running.
func (q *WriteQueue[T]) End() (idle bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.ended = true
	return !q.writing
}
