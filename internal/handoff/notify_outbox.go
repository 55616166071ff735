package handoff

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

	mu     sync.Mutex // guards the fields of this group
	queue  []T
	idle   chan struct{} // closed when the delivery goroutine exits; nil if none is running
	closed bool          // new values are ignored

	// working is closed when the delivery goroutine exits, or begins to wait for the listener. It is
	// nil while there is no such goroutine, or while it waits.
	working chan struct{}

	hurry     chan struct{} // closed by abort, to end blocked sends
	abortOnce sync.Once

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
		o.idle, o.working = make(chan struct{}), make(chan struct{})
		go o.run()
	}
}

// running returns a channel that is closed when the queue has drained or waits for the listener, or
// nil if that is so already.
func (o *outbox[T]) running() <-chan struct{} {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.working
}

// pause records that the delivery goroutine waits for the listener, until resume is called.
func (o *outbox[T]) pause() {
	o.mu.Lock()
	defer o.mu.Unlock()
	close(o.working)
	o.working = nil
}

func (o *outbox[T]) resume() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.working = make(chan struct{})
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
			close(o.working)
			o.queue, o.idle, o.working = nil, nil, nil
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
// space or abort is called.
func (o *outbox[T]) send(v T) {
	o.sending.Lock()
	defer o.sending.Unlock()
	defer func() {
		// The service may close its channel once the node has stopped. Any earlier, it would lose values
		// without a sign, so that panic goes on.
		if o.isClosed() && recover() != nil {
			count(o.dropped)
		}
	}()
	if o.silent || o.offer(v) {
		return
	}
	o.pause()
	defer o.resume()
	select {
	case o.to <- v:
		count(o.sent)
	case <-o.hurry:
		count(o.dropped)
	}
}

// close stops accepting values. Those in the queue are still delivered.
func (o *outbox[T]) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.closed = true
}

func (o *outbox[T]) isClosed() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.closed
}

// abort closes the outbox, and makes the remaining sends non-blocking. The returned channel is
// closed when the queue has drained.
func (o *outbox[T]) abort() <-chan struct{} {
	o.close()
	o.abortOnce.Do(func() { close(o.hurry) })
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.idle != nil {
		return o.idle
	}
	done := make(chan struct{})
	close(done)
	return done
}

// silence discards the queue. Once silence has returned, nothing more is sent to the listener. Call
// abort first, so that a send in progress ends promptly.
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
