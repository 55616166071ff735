package raft

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// This file delivers a node's events to the user: through observers, LeaderCh, Config.NotifyCh and WatchLeader.

// Observation is an event on a node, as delivered to an [Observer].
type Observation struct {
	// Raft is the node on which the event occurred.
	Raft *Raft

	// Data says what happened. It is a value of one of the types RaftState,
	// [LeaderObservation], [PeerObservation], [FailedHeartbeatObservation],
	// [ResumedHeartbeatObservation], [RequestVoteRequest], [RequestPreVoteRequest].
	Data interface{}
}

// LeaderObservation reports that the leader known to the node has changed. Its fields are empty if none is
// known.
//
// Prefer [Raft.WatchLeader], which begins with the current leader and says why the previous one was lost.
type LeaderObservation struct {
	// Leader is the leader's address. It is the former name of LeaderAddr, and has the same value.
	Leader ServerAddress

	LeaderAddr ServerAddress
	LeaderID   ServerID
}

// PeerObservation reports that this leader has started replicating to a server or, if Removed is set, has
// stopped.
type PeerObservation struct {
	Removed bool
	Peer    Server
}

// FailedHeartbeatObservation says that a heartbeat of this leader failed.
type FailedHeartbeatObservation struct {
	PeerID      ServerID
	LastContact time.Time
}

// ResumedHeartbeatObservation says that the first heartbeat after failures succeeded.
type ResumedHeartbeatObservation struct {
	PeerID ServerID
}

// FilterFn reports whether an observer wants an observation. It must not modify the observation. While it runs,
// later observations for the same observer wait.
type FilterFn func(o *Observation) bool

// Observer is a subscription to a node's events, which it receives through a channel; see
// [Raft.RegisterObserver].
type Observer struct {
	channel  chan Observation
	blocking bool
	filter   FilterFn

	observed atomic.Uint64
	dropped  atomic.Uint64
}

// NewObserver returns an observer that sends the observations that filter accepts to channel, in order. A nil
// filter accepts all. With a nil channel, only filter sees the observations.
//
// If the channel is full, a blocking observer queues up to a few thousand observations, and a non-blocking one
// drops them. Dropped observations are counted. No observer delays the node or another observer.
func NewObserver(channel chan Observation, blocking bool, filter FilterFn) *Observer {
	return &Observer{channel: channel, blocking: blocking, filter: filter}
}

// GetNumObserved returns how many observations were sent to the channel.
func (or *Observer) GetNumObserved() uint64 { return or.observed.Load() }

// GetNumDropped returns how many observations were dropped because the channel or queue was full.
func (or *Observer) GetNumDropped() uint64 { return or.dropped.Load() }

// The node never blocks on a listener (LeaderCh, Config.NotifyCh or an observer): it only adds values to a
// queue. A slow listener is served by a goroutine of its own, which exists only while its queue is not empty.

// maxObservations is the capacity of each observer's queue.
const maxObservations = 4096

// notifierTimeout is how long a shutdown waits for an observer's filter to return.
const notifierTimeout = time.Second

// notifier delivers events to LeaderCh, Config.NotifyCh and the observers. Only stop and awaitFilters block,
// for a limited time. All methods except leadership are safe for concurrent use.
type notifier struct {
	leader chan bool     // reports gain or loss of leadership; capacity 1, holds only the newest value
	notify *outbox[bool] // nil without a Config.NotifyCh

	mu        sync.RWMutex // guards the fields below
	observers map[*Observer]*outbox[Observation]
	stopped   bool
}

func newNotifier(notifyCh chan<- bool) *notifier {
	n := &notifier{leader: make(chan bool, 1), observers: make(map[*Observer]*outbox[Observation])}
	if notifyCh != nil {
		n.notify = &outbox[bool]{to: notifyCh, wait: true, hurry: make(chan struct{})}
	}
	return n
}

// leaderCh returns the channel that holds the newest unread change of this node's leadership.
func (n *notifier) leaderCh() <-chan bool { return n.leader }

// leadership notifies listeners that this node has gained or lost leadership. Only the main goroutine calls it.
func (n *notifier) leadership(leads bool) {
	select {
	case <-n.leader: // discard an unread older value
	default:
	}
	n.leader <- leads // cannot block: this is the only sender
	if n.notify != nil {
		n.notify.put(leads)
	}
}

// filterTimeout is how long the node waits for observers' filters to run after a change of role or leader.
const filterTimeout = 5 * time.Millisecond

// awaitFilters waits up to filterTimeout for observers' filters to process their queues. Some filters query the
// node, and expect to find the state that the observation describes.
func (n *notifier) awaitFilters() {
	var running []<-chan struct{}
	n.mu.RLock()
	for _, box := range n.observers {
		if idle := box.running(); box.filter != nil && idle != nil {
			running = append(running, idle)
		}
	}
	n.mu.RUnlock()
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

// observe queues an observation for every observer. An observer whose queue is full misses it.
func (n *notifier) observe(o Observation) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	for _, box := range n.observers {
		box.put(o)
	}
}

// register adds an observer, which receives all later observations.
func (n *notifier) register(or *Observer) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stopped || n.observers[or] != nil {
		return
	}
	n.observers[or] = &outbox[Observation]{
		to:      or.channel,
		filter:  or.filter,
		wait:    or.blocking,
		limit:   maxObservations,
		sent:    &or.observed,
		dropped: &or.dropped,
		hurry:   make(chan struct{}),
	}
}

// deregister removes an observer. When it returns nothing more is sent to the
// observer's channel, so that the caller may close it.
func (n *notifier) deregister(or *Observer) {
	n.mu.Lock()
	box := n.observers[or]
	delete(n.observers, or)
	n.mu.Unlock()
	if box != nil {
		box.close()
		box.silence()
	}
}

// stop shuts the notifier down. Queued values are still delivered if the listener's channel has space, and
// nothing is sent after stop returns. It waits only for running filters, up to notifierTimeout.
func (n *notifier) stop() {
	n.mu.Lock()
	var boxes []interface {
		close() <-chan struct{}
		silence()
	}
	if n.notify != nil {
		boxes = append(boxes, n.notify)
	}
	for _, box := range n.observers {
		boxes = append(boxes, box)
	}
	n.observers, n.stopped = nil, true
	n.mu.Unlock()

	var idle []<-chan struct{}
	for _, box := range boxes {
		idle = append(idle, box.close())
	}
	timeout := make(chan struct{})
	defer time.AfterFunc(notifierTimeout, func() { close(timeout) }).Stop()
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

// put sends v to the listener's channel at once if possible, and otherwise queues it for the delivery
// goroutine. Order is preserved.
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

// offer tries to send v to the listener's channel without blocking. If the channel is full it drops v, unless
// the listener is a blocking one. Only then does it return false, and the caller must send v later.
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

// run is the delivery goroutine. It filters and sends queued values, and exits when the queue is empty.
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

// send sends v to the listener's channel. For a blocking listener it waits until the channel has space or the
// outbox is closed.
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

// close stops accepting values and makes the remaining sends non-blocking. The returned channel is closed when
// the queue has drained.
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

// silence discards the queue, and ensures that nothing is sent after it returns. It must be called after close,
// so that a send in progress ends promptly.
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

// LeaderInfo describes the cluster's leader, as known to one server.
type LeaderInfo struct {
	// ID, Address and Term identify the leader. All three are zero if no leader is known.
	ID      ServerID      `json:"id,omitempty"`
	Address ServerAddress `json:"address,omitempty"`
	Term    uint64        `json:"term,omitempty"`

	// Since is when this server learned of this leader, or of the lack of one.
	Since time.Time `json:"since"`

	// Reason explains to operators why the previous leader was lost, or why there is no leader.
	Reason string `json:"reason,omitempty"`
}

// WatchLeader returns a channel that receives the current leader at once, and then each change. A slow receiver
// sees only the newest value, and does not block the node. Each call returns a channel of its own.
//
// A value may be out of date: a leader can be deposed without knowing it yet. To be sure that the local state
// is current, use [Raft.ReadIndex].
//
// The channel is closed when ctx is done or this server has stopped. An unread last value can still be
// received.
func (r *Raft) WatchLeader(ctx context.Context) <-chan LeaderInfo { return r.leaderWatch.receive(ctx) }

// leaderWatch broadcasts leader changes to the channels of WatchLeader. No method blocks while it holds mu.
type leaderWatch struct {
	mu        sync.Mutex
	newest    LeaderInfo
	receivers map[chan LeaderInfo]func() bool // channels of capacity 1, each with the stop function of its AfterFunc
	ended     bool
}

// receive subscribes to changes of leader, and returns a channel that is closed when ctx is done. A long-lived
// context would keep the node in memory through its callback, so end unregisters the callback.
func (w *leaderWatch) receive(ctx context.Context) <-chan LeaderInfo {
	c := make(chan LeaderInfo, 1)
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

// tell sends the new leader's description to all subscribers, replacing any value that they have not read.
func (w *leaderWatch) tell(info LeaderInfo) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.newest = info
	for c := range w.receivers {
		select {
		case <-c: // discard an unread older value
		default:
		}
		c <- info // cannot block: every sender holds mu
	}
}

// add subscribes the channel c to changes of leader, and sends it the current leader. If the node has stopped
// it closes c and returns false.
func (w *leaderWatch) add(c chan LeaderInfo) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	c <- w.newest
	if w.ended {
		close(c)
		return false
	}
	if w.receivers == nil {
		w.receivers = map[chan LeaderInfo]func() bool{}
	}
	w.receivers[c] = nil
	return true
}

func (w *leaderWatch) remove(c chan LeaderInfo) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, ok := w.receivers[c]; ok {
		delete(w.receivers, c)
		close(c)
	}
}

// end closes the channels of all subscribers to leader changes, when the node stops.
func (w *leaderWatch) end() {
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
