package raft

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/node/notify"
)

// This file passes a node's events to the user: through observers, LeaderCh, Config.NotifyCh and
// WatchLeader.

// Observation is an event on a node, as delivered to an [Observer].
type Observation struct {
	// Raft is the node on which the event occurred.
	Raft *Raft

	// Data says what happened. It is a value of one of the types RaftState,
	// [LeaderObservation], [PeerObservation], [FailedHeartbeatObservation],
	// [ResumedHeartbeatObservation], [RequestVoteRequest], [RequestPreVoteRequest].
	Data any
}

// LeaderObservation reports that the leader known to the node has changed. Its fields are empty if
// none is known.
//
// Prefer [Raft.WatchLeader], which begins with the current leader and says why the previous one was
// lost.
type LeaderObservation struct {
	// Leader is the leader's address. It is the former name of LeaderAddr, and has the same value.
	Leader ServerAddress

	LeaderAddr ServerAddress
	LeaderID   ServerID
}

// PeerObservation reports that this leader has started replicating to a server or, if Removed is
// set, has stopped.
type PeerObservation struct {
	Removed bool
	Peer    Server
}

// FailedHeartbeatObservation says that a heartbeat of this leader failed.
type FailedHeartbeatObservation struct {
	PeerID      ServerID
	LastContact time.Time
}

// ResumedHeartbeatObservation reports that a heartbeat to a peer has succeeded after one or more
// had failed.
type ResumedHeartbeatObservation struct {
	PeerID ServerID
}

// FilterFn reports whether an observer wants an observation. It must not modify the observation.
// While it runs, later observations for the same observer wait.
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

// NewObserver returns an observer that sends the observations that filter accepts to channel, in
// order. A nil filter accepts all. With a nil channel, only filter sees the observations.
//
// If the channel is full, a blocking observer queues up to a few thousand observations, and a
// non-blocking one drops them. Dropped observations are counted. No observer delays the node or
// another observer. When the node stops, the queue is treated like that of [Config].NotifyCh. Close
// the channel only after [Raft.DeregisterObserver], or after you have waited for [Raft.Shutdown].
func NewObserver(channel chan Observation, blocking bool, filter FilterFn) *Observer {
	return &Observer{channel: channel, blocking: blocking, filter: filter}
}

// GetNumObserved returns how many observations were sent to the channel.
func (or *Observer) GetNumObserved() uint64 { return or.observed.Load() }

// GetNumDropped returns how many observations were dropped because the channel or queue was full.
func (or *Observer) GetNumDropped() uint64 { return or.dropped.Load() }

// notifier delivers a node's events to LeaderCh, Config.NotifyCh and the observers.
type notifier struct{ *notify.Hub[Observation] }

func newNotifier(notifyCh chan<- bool) *notifier {
	return &notifier{notify.NewHub[Observation](notifyCh)}
}

// register adds an observer, which receives all later observations.
func (n *notifier) register(or *Observer) {
	n.Register(or, notify.Listener[Observation]{
		Channel: or.channel, Blocking: or.blocking, Filter: or.filter, Sent: &or.observed, Dropped: &or.dropped,
	})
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

// WatchLeader returns a channel that receives the current leader at once, and then each change. A
// slow receiver sees only the newest value, and does not block the node. Each call returns a
// channel of its own.
//
// A value may be out of date: a leader can be deposed without knowing it yet. To be sure that the
// local state is current, use [Raft.ReadIndex].
//
// The channel is closed when ctx is done or this server has stopped. An unread last value can still
// be received.
func (r *Raft) WatchLeader(ctx context.Context) <-chan LeaderInfo {
	return r.leaderWatch.Subscribe(ctx)
}

// leaderWatch broadcasts leader changes to the channels of WatchLeader.
type leaderWatch = notify.Watch[LeaderInfo]
