package private

import "time"

// Package raft sets these hooks for the timers of package raftstate.
var (
	// WatchAppends makes a *raft.Raft call note, a func(entries []*raft.Log, firstNew uint64), with
	// the entries that it appends as a leader or gets from one. The entries from the index firstNew
	// on are of the leader's term, and were not committed when they were sent. note must neither
	// block nor keep the entries.
	WatchAppends func(node, note any)

	// AwaitStep returns once a *raft.Raft has ended its current step. An entry gets the time at
	// which its step began, so a later proposal gets no time before the call.
	AwaitStep func(node any)

	// ProgressOf returns the Progress of a *raft.Raft.
	ProgressOf func(node any) Progress

	// SendHeartbeats makes a *raft.Raft that leads send a round of heartbeats. It does not block.
	SendHeartbeats func(node any)
)

// Progress shows whether a node takes commands.
type Progress struct {
	Applied, Last uint64 // the indexes of the FSM and of the log

	// Interruptions rises with the leader of each new term, unless by a transfer, and with each
	// command that is refused while the cluster has no space for any.
	Interruptions uint64

	// Contact is the leader's last contact with a majority, and RoundTrip is the least time that
	// this majority needs to answer. Both are zero on a follower and on a sole voter.
	Contact   time.Time
	RoundTrip time.Duration

	HasStopped bool
}
