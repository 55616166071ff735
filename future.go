package raft

import (
	"io"
	"sync"
	"sync/atomic"
)

// R15: Every accepted future completes exactly once. It succeeds only if the entry with its index and term was
// committed and applied, and if the outcome is unknown its error says so. The future of a membership change
// completes on commit, unless the FSM is a ConfigurationStore, which must get the entry first.

// Future is the result of an asynchronous operation. Its methods are safe for concurrent use.
type Future interface {
	// Error blocks until the operation is complete and returns its error. Call a future's other methods only
	// after Error has returned.
	Error() error
}

// IndexFuture is the [Future] of an operation that appends a log entry.
type IndexFuture interface {
	Future

	// Index is the entry's index, 0 if none was assigned.
	Index() uint64
}

// ApplyFuture is the pending result of a replicated command: its error, its log index and the FSM's response.
type ApplyFuture interface {
	IndexFuture

	// Response is what FSM.Apply returned on this node, nil if the entry never
	// reached the FSM.
	Response() any
}

// ConfigurationFuture is the result of asking a node for the cluster's membership, see [Raft.GetConfiguration].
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

func newFuture() *future {
	f := new(future)
	f.init()
	return f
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

// logFuture is the future of a call that appends a log entry.
type logFuture struct {
	future
	log      *Log // the entry to append; allocated separately, so that keeping the entry does not keep the future in memory
	response any

	claim       atomic.Uint32  // who owns a command from Propose, see propose.go; 0 for other calls
	isQueued    bool           // the future is among the items of a proposalQueue, whose lock guards this field
	forwardedIn *receivedBatch // the forwarded batch that contains the command; nil for a local call
}

func newLogFuture(l Log) *logFuture {
	f := &logFuture{log: &l}
	f.init()
	return f
}

// Index returns the log index of the entry. Like Response, it is valid once Error has returned.
func (f *logFuture) Index() uint64 {
	f.pending.Wait()
	return f.log.Index
}

func (f *logFuture) Response() any {
	f.pending.Wait()
	return f.response
}

// respond completes the future with err, which may be nil, and no result from the FSM.
func (f *logFuture) respond(err error) { f.applied(nil, err) }

// applied completes the future with the FSM's response.
func (f *logFuture) applied(resp any, err error) {
	if f.set.CompareAndSwap(false, true) {
		f.response, f.err = resp, err
		f.pending.Done()
		if f.forwardedIn != nil {
			f.forwardedIn.settled()
		}
	}
}

// failed returns a future that has already failed with err.
func failed(err error) *logFuture {
	f := newLogFuture(Log{})
	f.respond(err)
	return f
}
