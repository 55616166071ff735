package raft

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// This file has the observations and those who get them, and delivers.

// Observation is something that happened on a node.
type Observation struct {
	// Raft is the node.
	Raft *Raft

	// Data says what happened. It is a value of one of the types RaftState,
	// [LeaderObservation], [PeerObservation], [FailedHeartbeatObservation],
	// [ResumedHeartbeatObservation], [RequestVoteRequest], [RequestPreVoteRequest].
	Data interface{}
}

// Use [Raft.WatchLeader] instead: it begins with the present leader, and says why the last one leads no more.
//
// LeaderObservation says that the node knows another leader, or none any more.
type LeaderObservation struct {
	// Leader is the same as LeaderAddr, under its former name.
	Leader ServerAddress

	LeaderAddr ServerAddress
	LeaderID   ServerID
}

// PeerObservation says that this leader began, or with Removed ceased, to replicate
// to a server.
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

// FilterFn says whether an observer wants an observation. It must not change it, and
// delays the observations behind it while it runs.
type FilterFn func(o *Observation) bool

// Observer gets observations through a channel, see [Raft.RegisterObserver].
type Observer struct {
	channel  chan Observation
	blocking bool
	filter   FilterFn

	observed atomic.Uint64
	dropped  atomic.Uint64
}

// NewObserver returns an observer that sends what filter accepts (everything if it
// is nil) to channel, in the order in which it happened. A nil channel receives
// nothing: filter alone sees the observations.
//
// If the channel has no room, an observation waits there if blocking is set, behind
// it some thousand more, and is dropped otherwise. No observer delays the node or
// another observer. What was dropped is counted.
func NewObserver(channel chan Observation, blocking bool, filter FilterFn) *Observer {
	return &Observer{channel: channel, blocking: blocking, filter: filter}
}

// GetNumObserved returns how many observations were sent to the channel.
func (or *Observer) GetNumObserved() uint64 { return or.observed.Load() }

// GetNumDropped returns how many observations were not sent for want of room.
func (or *Observer) GetNumDropped() uint64 { return or.dropped.Load() }

// What follows is the way from the node to its listeners: LeaderCh, Config.NotifyCh
// and the observers. Main and the lanes only ever put something into a queue;
// whoever listens slowly, or never, is waited for by a goroutine of his own, which
// lives only while his queue is not empty.

// maxObservations is how many observations wait for one observer.
const maxObservations = 4096

// notifierTimeout is how long a shutdown waits for an observer's filter to return.
const notifierTimeout = time.Second

// notifier tells listeners what happened. Its methods do not block, stop excepted,
// and may be called from several goroutines at once, leadership excepted.
type notifier struct {
	leader chan bool // room for one: the newest value
	notify *outbox[bool]

	mu        sync.RWMutex // guards the rest
	observers map[*Observer]*outbox[Observation]
	stopped   bool
}

func newNotifier(notifyCh chan<- bool) *notifier {
	return &notifier{
		leader:    make(chan bool, 1),
		notify:    &outbox[bool]{to: notifyCh, wait: true, hurry: make(chan struct{})},
		observers: make(map[*Observer]*outbox[Observation]),
	}
}

// leaderCh returns the channel that holds the newest change of leadership that
// nobody has read.
func (n *notifier) leaderCh() <-chan bool { return n.leader }

// leadership tells that this node has become the leader or has ceased to be. Only
// main calls it.
func (n *notifier) leadership(leads bool) {
	select {
	case <-n.leader: // an older value
	default:
	}
	n.leader <- leads // there is room: nobody else sends
	n.notify.put(leads)
}

// filterTimeout is how long the node waits, when it changes its role, for filters to see that.
const filterTimeout = 5 * time.Millisecond

// awaitFilters lets the filters of observers run that have something to look at: they ask the node
// how things stand, and are to find what they are told of. It does not wait for long.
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
	patience := time.NewTimer(filterTimeout)
	defer patience.Stop()
	for _, idle := range running {
		select {
		case <-idle:
		case <-patience.C:
			return
		}
	}
}

// observe tells the observers. What does not fit into an observer's queue is dropped
// for that observer.
func (n *notifier) observe(o Observation) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	for _, box := range n.observers {
		box.put(o)
	}
}

// register adds an observer; it sees what happens from now on.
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

// stop ends the notifier. What its listeners have room for is still delivered; when
// it returns nothing more is sent. It waits only for filters, and not long.
func (n *notifier) stop() {
	n.mu.Lock()
	boxes := []interface {
		close() <-chan struct{}
		silence()
	}{n.notify}
	for _, box := range n.observers {
		boxes = append(boxes, box)
	}
	n.observers, n.stopped = nil, true
	n.mu.Unlock()

	var idle []<-chan struct{}
	for _, box := range boxes {
		idle = append(idle, box.close())
	}
	patience := make(chan struct{})
	defer time.AfterFunc(notifierTimeout, func() { close(patience) }).Stop()
	for _, ch := range idle {
		select {
		case <-ch:
		case <-patience:
		}
	}
	for _, box := range boxes {
		box.silence()
	}
}

// outbox is a queue of values on their way to one channel.
type outbox[T any] struct {
	to      chan<- T        // nil: nobody but filter looks
	filter  func(o *T) bool // nil: all pass
	wait    bool            // for room in the channel; else what finds none is dropped
	limit   int             // of the queue, 0: none
	sent    *atomic.Uint64  // may be nil, as may dropped
	dropped *atomic.Uint64

	mu     sync.Mutex // guards these
	queue  []T
	idle   chan struct{} // closed when the goroutine ends; nil: there is none
	closed bool          // nothing is put any more

	hurry chan struct{} // closed with closed: no send waits any longer

	sending sync.Mutex // held during a send; guards silent
	silent  bool       // nothing is sent any more
}

// put sends v, at once if that is possible, else from a goroutine and after what was
// put before.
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

// running returns a channel that is closed when the queue is empty, nil if it is.
func (o *outbox[T]) running() <-chan struct{} {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.idle
}

// offer settles v if that takes no waiting.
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

// run delivers until the queue is empty.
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

// send delivers v, and waits for room if that is wanted and nobody is in a hurry.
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

// close ends waiting: what is in the queue is sent as far as there is room. The
// returned channel is closed when that is done.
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

// silence ends sending, after close, and waits for a send under way, which is short.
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

// LeaderInfo says who leads a cluster, as far as one server knows.
type LeaderInfo struct {
	// ID, Address and Term are the leader's. ID is empty if nobody is known to lead; Address and Term are
	// then, too.
	ID      ServerID      `json:"id,omitempty"`
	Address ServerAddress `json:"address,omitempty"`
	Term    uint64        `json:"term,omitempty"`

	// Since is when this server learned of it.
	Since time.Time `json:"since"`

	// Reason says, for operators, why the leader before this one leads no more, or why nobody does.
	Reason string `json:"reason,omitempty"`
}

// WatchLeader returns a channel that receives who leads: at once as things stand, and then after each change.
// A slow receiver finds the newest value only, and holds nothing up. There may be any number of callers, each
// with a channel of its own.
//
// A leader has been deposed by the time that another one is elected, but may not know of it yet: what this
// server is told is the truth some time ago. To be sure that this server leads use [Raft.ReadIndex].
//
// The channel is closed when ctx is done or this server has ended; the last value stays in it until it is read.
func (r *Raft) WatchLeader(ctx context.Context) <-chan LeaderInfo { return r.leaderWatch.receive(ctx) }

// leaderWatch tells any number of receivers who leads. Nobody waits while he has mu.
type leaderWatch struct {
	mu        sync.Mutex
	newest    LeaderInfo
	receivers map[chan LeaderInfo]func() bool // each has room for one: the newest value; see receive for the function
	ended     bool
}

// receive returns a channel for a new receiver, who leaves when ctx is done. A context may outlive the node by far, and
// keeps it in memory as long as it has a function to call: so end takes that back.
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

// tell replaces what the receivers have not read.
func (w *leaderWatch) tell(info LeaderInfo) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.newest = info
	for c := range w.receivers {
		select {
		case <-c: // an older value
		default:
		}
		c <- info // there is room: nobody else sends
	}
}

// add gives a receiver the newest value, and reports whether there will be others.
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

// end closes all channels.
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
