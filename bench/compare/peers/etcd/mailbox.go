package main

import "sync"

// A mailbox passes values from many goroutines to one receiver, which takes all waiting values at
// once.
type mailbox[T any] struct {
	ready chan struct{} // The channel holds a token when values may be waiting.

	mu      sync.Mutex
	waiting []T
}

func newMailbox[T any]() *mailbox[T] {
	return &mailbox[T]{ready: make(chan struct{}, 1)}
}

func (m *mailbox[T]) put(value T) {
	m.mu.Lock()
	m.waiting = append(m.waiting, value)
	first := len(m.waiting) == 1
	m.mu.Unlock()
	if !first {
		return // The call that added the first value has already sent a token.
	}
	select {
	case m.ready <- struct{}{}:
	default:
	}
}

// take returns all waiting values in order. The parameter last is the slice that the previous call
// returned, and take reuses its memory.
func (m *mailbox[T]) take(last []T) []T {
	clear(last)
	m.mu.Lock()
	defer m.mu.Unlock()
	batch := m.waiting
	m.waiting = last[:0]
	return batch
}
