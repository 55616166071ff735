package private

import (
	"context"
	"time"

	"github.com/hashicorp/raft/internal/health"
)

// WatchCutOff returns a channel that gets those conditions of a *raft.Raft that are in
// health.CutOff or health.NoEntries, at once and after each change, until ctx is done. It also returns the time within
// which an election ends them. Package raft sets the hook.
var WatchCutOff func(ctx context.Context, node any) (_ <-chan health.Conditions, election time.Duration)

// AttachService tells a *raft.Raft that it runs a service of package raftstate. The node reports
// what the Service says, and as a leader tells its followers of each commit at once, because their
// watchers wait for it. Package raft sets the hook.
var AttachService func(node any, service Service)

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
