package handoff

import (
	"context"
	"sync"
)

// Watch broadcasts a changing value to any number of channels, each of which holds only the newest
// value. The zero Watch is ready to use. No method blocks while it holds mu.
type Watch[T any] struct {
	mu     sync.Mutex
	newest T

	// receivers holds channels of capacity 1, each with the stop function of its AfterFunc.
	receivers map[chan T]func() bool

	ended bool
}

// Subscribe returns a channel that receives the current value and each change. The channel is
// closed when ctx is done, by a callback registered with ctx. End unregisters that callback,
// because a long-lived ctx would otherwise keep the node in memory.
func (w *Watch[T]) Subscribe(ctx context.Context) <-chan T {
	c := make(chan T, 1)
	if !w.add(c) {
		return c
	}
	forget := context.AfterFunc(ctx, func() { w.remove(c) })
	w.mu.Lock()
	_, isThere := w.receivers[c]
	if isThere {
		w.receivers[c] = forget
	}
	w.mu.Unlock()
	if !isThere {
		forget()
	}
	return c
}

// Publish sends a new value to all subscribers, replacing any value that they have not read.
func (w *Watch[T]) Publish(v T) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.newest = v
	for c := range w.receivers {
		select {
		case <-c: // discard an unread older value
		default:
		}
		c <- v // cannot block: every sender holds mu
	}
}

// add subscribes the channel c to changes, and sends it the current value. If the watch has ended,
// add closes c and returns false.
func (w *Watch[T]) add(c chan T) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	c <- w.newest
	if w.ended {
		close(c)
		return false
	}
	if w.receivers == nil {
		w.receivers = map[chan T]func() bool{}
	}
	w.receivers[c] = nil
	return true
}

func (w *Watch[T]) remove(c chan T) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, ok := w.receivers[c]; ok {
		delete(w.receivers, c)
		close(c)
	}
}

// End closes the channels of all present and future subscribers.
func (w *Watch[T]) End() {
	w.mu.Lock()
	receivers := w.receivers
	for c := range receivers {
		close(c)
	}
	w.receivers, w.ended = nil, true
	w.mu.Unlock()
	for _, forget := range receivers {
		if forget != nil {
			forget()
		}
	}
}
