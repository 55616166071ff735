package private

import (
	"context"
	"time"

	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/metrics"
)

// NodeOf returns the private side of a *raft.Raft. Package raft sets the hook.
var NodeOf func(raft any) Node

// Node is what the packages around a *raft.Raft may ask of it, beyond its public methods.
type Node interface {
	// WatchCondition makes the node report a condition in its Status whenever cause returns an
	// error. It is for problems that only the packages around a node can see. The condition must
	// take no ability away but health.Return, because the node's own decisions do not see it, and
	// cause must not block.
	WatchCondition(c health.Conditions, cause func() error)

	// Gauges returns what the node's metrics need besides its Status.
	Gauges() Gauges

	// Totals returns the node's counters and histograms, or nil for a zero Raft.
	Totals() *metrics.Totals

	// LeadAlone tells the node that no server can connect to it. If it is the only voter, it then
	// campaigns without waiting for a leader.
	LeadAlone()

	// ShortenLog makes the node look at its vfs.SharedDisk again, and delete the log entries that
	// it may no longer keep. It returns once the node has received the request.
	ShortenLog()

	// ReplaceLostSnapshot takes a snapshot if the node's *raft.FileSnapshotStore lacks the one that
	// the log continues, or knows it to be damaged. It returns when the attempt has ended. The node
	// may decline for now, so the caller repeats the call periodically.
	ReplaceLostSnapshot()

	// AskWhetherRemoved asks a server of the cluster, which the node's configuration need not list,
	// whether the node was removed. The answer shows in its Status.
	AskWhetherRemoved(ctx context.Context, id, address string)

	// StopAndAnswer stops the node, and leaves its transport open. It waits as [AwaitAnswers] does,
	// and within the same time for the local calls to end, and for the servers that were forwarding
	// commands to hear that the node leads no more. A cause that is not nil becomes the node's Err.
	StopAndAnswer(ctx context.Context, cause error)

	// AttachService tells the node that it runs a service of package raftstate. The node reports
	// what the Service says, and as a leader tells its followers of each commit at once, because
	// their watchers wait for it.
	AttachService(service Service)

	// NextRefusal returns a channel that is closed when the node next finds itself removed or
	// diverged. ReadIndex then has the error.
	NextRefusal() <-chan struct{}

	// WatchCutOff returns a channel that gets those of the node's conditions that are in
	// health.CutOff or health.NoEntries, at once and after each change, until ctx is done. It also
	// returns the time within which an election ends them.
	WatchCutOff(ctx context.Context) (_ <-chan health.Conditions, election time.Duration)

	// WatchAppends makes the node call note, a func(entries []*raft.Log, firstNew uint64), with the
	// entries that it appends as a leader or gets from one. The entries from the index firstNew on
	// are of the leader's term, and were not committed when they were sent. note must neither block
	// nor keep the entries.
	WatchAppends(note any)

	// AwaitStep returns once the node has ended its current step. An entry gets the time at which
	// its step began, so a later proposal gets no time before the call.
	AwaitStep()
}

// Gauges holds what a node's metrics need besides its Status.
type Gauges struct {
	IsStalled  bool  // see [health.Stall]
	LastBackup int64 // the Unix time at which the node last delivered a whole backup, or 0

	Service *ServiceGauges // nil unless the node runs a Service
}

// A Service is a replica of package raftstate. Its methods must not block.
type Service interface {
	StateVersion() uint64 // the value of Status.StateVersion
	Gauges() ServiceGauges
}

// ServiceGauges holds the gauges of one replica.
type ServiceGauges struct {
	Service                  string
	Version                  uint64
	Timers, Leases, Watchers int
}
