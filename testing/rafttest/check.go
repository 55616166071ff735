package rafttest

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/conformance"
)

// This file has the entry points of the conformance suites for stores and transports, and the
// options of all suites. The checks are in testing/internal/conformance.

// CheckLogStore tests an implementation of [raft.LogStore], including the optional interfaces
// [raft.RangeLogStore], [raft.MonotonicLogStore] and [raft.CommitTrackingLogStore]. A store that is
// also a [raft.StableStore] must keep those keys apart from its entries. Each check is a subtest of
// t with a fresh store.
//
// open opens the store in a directory, which is empty at first. To check persistence, the suite
// closes the store, if it is an [io.Closer], and calls open again with the same directory; use
// [Volatile] for an in-memory store. One check opens the files that a killed process would leave.
// The suite cannot detect a missing fsync, which loses data only when the power fails.
func CheckLogStore(t *testing.T, open func(dir string) (raft.LogStore, error), options ...CheckOption) {
	t.Helper()
	o := newCheckOptions(options)
	conformance.LogStoreSuite(open, &o.Options).Test(t, &o.Options)
}

// CheckStableStore tests an implementation of [raft.StableStore], including the optional interface
// [raft.BatchStableStore]. Each check is a subtest of t with a fresh store. It does not matter
// whether Set and SetUint64 share a key space, because raft never uses both methods on one key.
//
// open opens the store in a directory, which is empty at first. To check persistence, the suite
// closes the store, if it is an [io.Closer], and calls open again with the same directory; use
// [Volatile] for an in-memory store. One check opens the files that a killed process would leave.
// The suite cannot detect a missing fsync, which loses data only when the power fails.
func CheckStableStore(t *testing.T, open func(dir string) (raft.StableStore, error), options ...CheckOption) {
	t.Helper()
	o := newCheckOptions(options)
	conformance.StableStoreSuite(open, &o.Options).Test(t, &o.Options)
}

// CheckSnapshotStore tests an implementation of [raft.SnapshotStore]. Each check is a subtest of t
// with a fresh store. The store may retain any number of older snapshots. One check searches the
// store's files for the bytes of a snapshot, and corrupts them. The suite does not fit a store that
// lists the FSM's live state instead of the snapshots that it was given.
//
// open opens the store in a directory, which is empty at first. To check persistence, the suite
// closes the store, if it is an [io.Closer], and calls open again with the same directory; use
// [Volatile] for an in-memory store. One check opens the files that a killed process would leave.
// The suite cannot detect a missing fsync, which loses data only when the power fails.
func CheckSnapshotStore(t *testing.T, open func(dir string) (raft.SnapshotStore, error), options ...CheckOption) {
	t.Helper()
	o := newCheckOptions(options)
	conformance.SnapshotStoreSuite(open, &o.Options).Test(t, &o.Options)
}

// CheckTransport tests an implementation of [raft.Transport], including the optional interfaces
// [raft.WithPreVote], [raft.WithForwarding] and [raft.WithClose]. Each check is a subtest of t with
// fresh transports.
//
// open returns n transports that can all reach each other. timeout is how long a call may wait for
// its response: a minute in most checks, to tolerate a slow machine, and a fraction of a second in
// checks with an unresponsive peer. The suite closes the transports that implement
// [raft.WithClose].
//
// A transport may drop the Cluster field of messages, but must not change its value. If the field
// is dropped, a [raft.ClusterID] does not protect the servers from other clusters. It may also drop
// AppendEntriesResponse.Configuration; a leader then finds no follower that lists other voters.
//
// The checks use a transport as a server does. They receive requests from Consumer, or through the
// heartbeat handler once one is set. Pipelines are optional: see
// [raft.ErrPipelineReplicationNotSupported].
func CheckTransport(t *testing.T, open func(n int, timeout time.Duration) ([]raft.Transport, error), options ...CheckOption) {
	t.Helper()
	conformance.TransportSuite(open).Test(t, &newCheckOptions(options).Options)
}

// A CheckOption tells a conformance suite about the implementation that it checks.
type CheckOption func(*checkOptions)

type checkOptions struct {
	conformance.Options
	fsmState func(raft.FSM) any
	openFSM  func(dir string) (raft.DurableFSM, error)
}

// Volatile declares that a store loses its content when it is closed. The suite then never reopens
// the store, and does not check persistence. Suites that open no directory ignore the option.
func Volatile() CheckOption {
	return func(o *checkOptions) { o.Volatile = true }
}

// Deviation declares that the implementation is known to fail a check, and gives the reason why the
// failure is acceptable. The argument check is the name of the subtest. If the check fails, the
// subtest logs the failures and is marked as skipped. If the check passes, the subtest fails, so
// that the outdated option gets removed, unless it has only tolerated a harmless deviation, or
// [CheckFSM] names it as an exception.
func Deviation(check, reason string) CheckOption {
	return func(o *checkOptions) { o.Deviations[check] = conformance.Deviation{Reason: reason} }
}

// RareDeviation declares that the implementation fails a check intermittently, and why this is
// accepted. Unlike with [Deviation], the check is allowed to pass.
func RareDeviation(check, reason string) CheckOption {
	return func(o *checkOptions) { o.Deviations[check] = conformance.Deviation{Reason: reason, Rare: true} }
}

func newCheckOptions(options []CheckOption) *checkOptions {
	o := &checkOptions{Deviations: map[string]conformance.Deviation{}}
	for _, option := range options {
		option(o)
	}
	return o
}
