package notify

import (
	"sync"
	"sync/atomic"
)

// outbox queues values for one listener's channel, so that the producer never blocks.
type outbox[T any] struct {
	to      chan<- T        // the listener's channel; if nil, only filter sees the values
	filter  func(o *T) bool // selects the values to send; nil accepts all
	wait    bool            // if the channel is full, wait instead of dropping the value
	limit   int             // the maximum length of the queue; 0 for no limit
	sent    *atomic.Uint64  // optional counters of sent and dropped values
	dropped *atomic.Uint64

	mu     sync.Mutex // guards queue, idle and closed
	queue  []T
	idle   chan struct{} // closed when the delivery goroutine exits; nil if none is running
	closed bool          // new values are ignored

	hurry chan struct{} // closed by close, to abort blocked sends

	sending sync.Mutex // held during a send; guards silent
	silent  bool       // no further value may be sent to the channel
}

// put sends v to the listener's channel at once if possible, and otherwise queues it for the
// delivery goroutine. Order is preserved.
func (o *outbox[T]) put(v T) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case o.closed:
		return
	case o.idle == nil && o.filter == nil && o.offer(v):
		return
	case o.limit > 0 && len(o.queue) >= o.limit:
		count(o.dropped)
		return
	}
	o.queue = append(o.queue, v)
	if o.idle == nil {
		o.idle = make(chan struct{})
		go o.run()
	}
}

// running returns a channel that is closed when the queue has drained, or nil if it already has.
func (o *outbox[T]) running() <-chan struct{} {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.idle
}

// offer tries to send v to the listener's channel without blocking. If the channel is full and the
// listener is a blocking one, offer returns false, and the caller must send v later. For any other
// listener, a full channel causes v to be dropped.
func (o *outbox[T]) offer(v T) bool {
	select {
	case o.to <- v:
		count(o.sent)
		return true
	default:
	}
	if o.to != nil && o.wait {
		return false
	}
	if o.to != nil {
		count(o.dropped)
	}
	return true
}

// run is the delivery goroutine. It filters and sends queued values, and exits when the queue is
// empty.
func (o *outbox[T]) run() {
	for {
		o.mu.Lock()
		if len(o.queue) == 0 {
			close(o.idle)
			o.queue, o.idle = nil, nil
			o.mu.Unlock()
			return
		}
		v := o.queue[0]
		o.queue = o.queue[1:]
		o.mu.Unlock()
		if o.filter == nil || o.filter(&v) {
			o.send(v)
		}
	}
}

// send sends v to the listener's channel. For a blocking listener it waits until the channel has
// space or the outbox is closed.
func (o *outbox[T]) send(v T) {
	o.sending.Lock()
	defer o.sending.Unlock()
	if o.silent || o.offer(v) {
		return
	}
	select {
	case o.to <- v:
		count(o.sent)
	case <-o.hurry:
		count(o.dropped)
	}
}

// close stops accepting values and makes the remaining sends non-blocking. The returned channel is
// closed when the queue has drained.
func (o *outbox[T]) close() <-chan struct{} {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.closed {
		o.closed = true
		close(o.hurry)
	}
	if o.idle != nil {
		return o.idle
	}
	done := make(chan struct{})
	close(done)
	return done
}

// silence discards the queue. Once silence has returned, nothing more is sent to the listener. Call
// close first, so that a send in progress ends promptly.
func (o *outbox[T]) silence() {
	o.mu.Lock()
	o.queue = nil
	o.mu.Unlock()
	o.sending.Lock()
	defer o.sending.Unlock()
	o.silent = true
}

func count(c *atomic.Uint64) {
	if c != nil {
		c.Add(1)
	}
}
