package raft

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/node/notify"
)

// This file delivers a node's events to the user: through observers, LeaderCh, Config.NotifyCh,
// WatchLeader and RunAsLeader.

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
// another observer.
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

// RunAsLeader calls job in each leadership of this server, including the present one, once the FSM
// has applied all earlier entries. It proposes no command. It blocks until ctx is done or the server
// has stopped, waits for job to return, and returns ctx.Err() or [ErrRaftShutdown].
//
// The job's context ends with ctx and with the leadership, but not with a leadership transfer that
// fails. It also ends before the FSM restores a snapshot from [Raft.Restore] or
// [Raft.RestoreBackup], and job is called again after the restore or its rollback. The server does
// not wait for the job, but one call of RunAsLeader never runs it twice at a time. A job that returns
// by itself is not called again before the next leadership or restore.
//
// Let the job write by [Raft.Propose] with its context: a command of [Raft.Apply] may wait out a
// restore, and meet another state than the job has seen. A job that restores ends its own context.
//
// A deposed leader may not know it yet, so its job can overlap with its successor's. Send token with
// each request to another system, and let that system refuse a token below the highest that it has
// seen. The token is the index of a committed entry of this leadership, after its last restore, so
// every later leader and every successful restore has a higher one.
//
// A recovery, as by [RecoverCluster], reuses the indexes of lost entries, so tokens may go back.
// Afterwards, take a new backup and restore it, which continues above all old indexes, or reset the
// systems that remember tokens. The same holds for a cluster or group that is created anew.
//
// A service that has no commands at all must start its servers with a join list, or apply one
// command. A log without commands gives way to a server that has lost its disk and bootstraps
// again, and the tokens then go back.
func (r *Raft) RunAsLeader(ctx context.Context, job func(ctx context.Context, token uint64)) error {
	for ctx.Err() == nil {
		if r.isStopping() {
			return ErrRaftShutdown
		}
		r.jobPeriods.Run(ctx, r.stopping, func(ctx context.Context, token uint64) {
			// If the period has ended meanwhile, the entry at token may be another leader's.
			if r.WaitApplied(ctx, max(token, r.status().commit)) == nil && ctx.Err() == nil {
				job(ctx, token)
			}
		})
	}
	return ctx.Err()
}
