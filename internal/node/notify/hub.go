// Package notify delivers a node's events to the user's channels, so that a slow receiver never
// blocks the node.
//
// The node only adds values to a queue. Each slow receiver is served by a goroutine of its own,
// which exists only while its queue is not empty.
package notify

import (
	"sync"
	"sync/atomic"
	"time"
)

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

	notify *outbox[bool] // nil without a Config.NotifyCh

	mu        sync.RWMutex // guards the fields below
	observers map[any]*outbox[T]
	stopped   bool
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
	h := &Hub[T]{leader: make(chan bool, 1), observers: make(map[any]*outbox[T])}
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
// filters query the node, and expect to find the state that the observation describes.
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
	if h.stopped || h.observers[key] != nil {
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
		box.close()
		box.silence()
	}
}

// Stop shuts the hub down. Queued values are still delivered if the listener's channel has space.
// Nothing is sent after Stop returns. Stop never waits for a full channel, but it waits up to
// StopTimeout for filters that are running.
func (h *Hub[T]) Stop() {
	h.mu.Lock()
	var boxes []interface {
		close() <-chan struct{}
		silence()
	}
	if h.notify != nil {
		boxes = append(boxes, h.notify)
	}
	for _, box := range h.observers {
		boxes = append(boxes, box)
	}
	h.observers, h.stopped = nil, true
	h.mu.Unlock()

	var idle []<-chan struct{}
	for _, box := range boxes {
		idle = append(idle, box.close())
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
