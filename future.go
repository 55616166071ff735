package raft

import (
	"io"
	"sync"
	"sync/atomic"
)

// This file defines futures, the results of the calls that do not block.

// Future is the result of an asynchronous operation. Its methods are safe for concurrent use.
type Future interface {
	// Error blocks until the operation is complete and returns its error. Call a future's other
	// methods only after Error has returned.
	Error() error
}

// IndexFuture is the [Future] of an operation that appends a log entry.
type IndexFuture interface {
	Future

	// Index is the entry's index, 0 if none was assigned.
	Index() uint64
}

// ApplyFuture is the pending result of a replicated command: its error, its log index and the FSM's
// response. A future that is kept holds the memory of up to 64 small commands.
type ApplyFuture interface {
	IndexFuture

	// Response is what FSM.Apply returned on this node, nil if the entry never
	// reached the FSM.
	Response() any
}

// ConfigurationFuture is the result of asking a node for the cluster's membership, see
// [Raft.GetConfiguration].
type ConfigurationFuture interface {
	IndexFuture

	// Configuration returns the cluster's membership. The caller must not modify it.
	Configuration() Configuration
}

// SnapshotFuture is the pending result of taking a snapshot, and gives access to that snapshot.
type SnapshotFuture interface {
	Future

	// Open opens the new snapshot for reading. It can be called only once.
	Open() (*SnapshotMeta, io.ReadCloser, error)
}

// LeadershipTransferFuture is the [Future] of a leadership transfer.
type LeadershipTransferFuture interface {
	Future
}

// future is the common part of all futures: an error that is set exactly once
// (R15). Later attempts to set it do nothing.
type future struct {
	pending sync.WaitGroup // blocks waiters until the future has completed
	set     atomic.Bool
	err     error
}

func (f *future) init() { f.pending.Add(1) }

// respond completes the future with err and wakes its waiters, unless it is already complete.
func (f *future) respond(err error) {
	if f.set.CompareAndSwap(false, true) {
		f.err = err
		f.pending.Done()
	}
}

func (f *future) Error() error {
	f.pending.Wait()
	return f.err
}
