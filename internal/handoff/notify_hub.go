package handoff

import (
	"sync"
	"sync/atomic"
	"time"
)

// This file delivers a node's events to the user's channels, so that a slow receiver never
// blocks the node.
//
// The node only adds values to a queue. Each slow receiver is served by a goroutine of its own,
// which exists only while its queue is not empty.

// MaxQueued is the capacity of each observer's queue.
const MaxQueued = 4096

// StopTimeout is how long a shutdown waits for an observer's filter to return.
const StopTimeout = time.Second

// Hub delivers changes of leadership to Raft.LeaderCh and Config.NotifyCh, and observations of type
// T to observers. Only Stop and AwaitFilters block, for a limited time. All methods except
// Leadership are safe for concurrent use.
type Hub[T any] struct {
	// leader reports gain or loss of leadership; capacity 1, holds only the newest value.
	leader chan bool

	notify  *outbox[bool] // nil without a Config.NotifyCh
	stopped chan struct{} // closed when nothing is sent any more

	mu         sync.RWMutex // guards the fields below
	observers  map[any]*outbox[T]
	isClosed   bool        // Drain or Stop has been called
	isStopping bool        // Stop has been called
	drainEnd   *time.Timer // calls Stop; nil unless Drain has been called
}

// Listener describes how one observer receives observations.
type Listener[T any] struct {
	Channel chan<- T // if the channel is nil, only Filter sees the observations

	// If Blocking is true and the channel is full, observations wait in a queue instead of being
	// dropped.
	Blocking bool

	Filter        func(o *T) bool // selects the observations to send; nil accepts all
	Sent, Dropped *atomic.Uint64  // counters of the sent and the dropped observations
}

// NewHub returns a hub without observers. notifyCh receives every change of leadership, and may be
// nil.
func NewHub[T any](notifyCh chan<- bool) *Hub[T] {
	h := &Hub[T]{leader: make(chan bool, 1), stopped: make(chan struct{}), observers: make(map[any]*outbox[T])}
	if notifyCh != nil {
		h.notify = &outbox[bool]{to: notifyCh, wait: true, hurry: make(chan struct{})}
	}
	return h
}

// LeaderCh returns the channel that holds the newest unread change of the node's leadership.
func (h *Hub[T]) LeaderCh() <-chan bool { return h.leader }

// Leadership notifies listeners that the node has gained or lost leadership. Only the main loop
// calls it.
func (h *Hub[T]) Leadership(leads bool) {
	select {
	case <-h.leader: // discard an unread older value
	default:
	}
	h.leader <- leads // cannot block: this is the only sender
	if h.notify != nil {
		h.notify.put(leads)
	}
}

// filterTimeout is how long the node waits for observers' filters to run after a change of role or
// leader.
const filterTimeout = 5 * time.Millisecond

// AwaitFilters waits up to filterTimeout for observers' filters to process their queues. Some
// filters query the node, and expect to find the state that the observation describes. It does not
// wait for a queue that waits for its listener: the node is locked meanwhile, and goroutines that
// want the lock would keep the clock of testing/synctest from ever reaching the timeout.
func (h *Hub[T]) AwaitFilters() {
	var running []<-chan struct{}
	h.mu.RLock()
	for _, box := range h.observers {
		if idle := box.running(); box.filter != nil && idle != nil {
			running = append(running, idle)
		}
	}
	h.mu.RUnlock()
	if len(running) == 0 {
		return
	}
	timeout := time.NewTimer(filterTimeout)
	defer timeout.Stop()
	for _, idle := range running {
		select {
		case <-idle:
		case <-timeout.C:
			return
		}
	}
}

// Observe queues an observation for every observer. An observer whose queue is full misses it.
func (h *Hub[T]) Observe(o T) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	for _, box := range h.observers {
		box.put(o)
	}
}

// Register adds an observer, which receives all later observations. key identifies the observer and
// must be comparable.
func (h *Hub[T]) Register(key any, l Listener[T]) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.isClosed || h.observers[key] != nil {
		return
	}
	h.observers[key] = &outbox[T]{
		to:      l.Channel,
		filter:  l.Filter,
		wait:    l.Blocking,
		limit:   MaxQueued,
		sent:    l.Sent,
		dropped: l.Dropped,
		hurry:   make(chan struct{}),
	}
}

// Deregister removes an observer. After Deregister returns, nothing more is sent to the observer's
// channel, so the caller may close the channel.
func (h *Hub[T]) Deregister(key any) {
	h.mu.Lock()
	box := h.observers[key]
	delete(h.observers, key)
	h.mu.Unlock()
	if box != nil {
		box.abort()
		box.silence()
	}
}

// DrainTimeout is how long Drain gives the listeners to take the queued values.
const DrainTimeout = time.Minute

// Drain makes the hub accept no more values, and stops it after DrainTimeout. Until then the queued
// values wait for their listeners.
func (h *Hub[T]) Drain() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.isClosed {
		return
	}
	for _, box := range h.boxes() {
		box.close()
	}
	h.isClosed, h.drainEnd = true, time.AfterFunc(DrainTimeout, h.Stop)
}

// anyOutbox is an outbox of any type.
type anyOutbox interface {
	close()
	abort() <-chan struct{}
	silence()
}

// boxes returns the outboxes of all listeners. The caller holds mu.
func (h *Hub[T]) boxes() (all []anyOutbox) {
	if h.notify != nil {
		all = append(all, h.notify)
	}
	for _, box := range h.observers {
		all = append(all, box)
	}
	return all
}

// Stop shuts the hub down. Queued values are still delivered if the listener's channel has space.
// Nothing is sent after any call of Stop has returned. Stop never waits for a full channel, but it
// waits up to StopTimeout for filters that are running.
func (h *Hub[T]) Stop() {
	h.mu.Lock()
	boxes, isFirst := h.boxes(), !h.isStopping
	h.isClosed, h.isStopping = true, true
	if h.drainEnd != nil {
		h.drainEnd.Stop()
	}
	h.mu.Unlock()
	if !isFirst {
		<-h.stopped
		return
	}
	defer close(h.stopped)

	var idle []<-chan struct{}
	for _, box := range boxes {
		idle = append(idle, box.abort())
	}
	timeout := make(chan struct{})
	defer time.AfterFunc(StopTimeout, func() { close(timeout) }).Stop()
	for _, ch := range idle {
		select {
		case <-ch:
		case <-timeout:
		}
	}
	for _, box := range boxes {
		box.silence()
	}
}
