package raft

import (
	"errors"
	"slices"
	"sync/atomic"
)

// This file ends the sinks of this package's snapshot stores, and judges the writes that come after
// the end.
//
// Persist should close its sink, and the node closes it again in case Persist has not. A service's
// wrapper, such as an encrypting writer, may write its last block at each Close. The closed sink
// refuses the second block, which does no harm. But a wrapper that closes the sink before it writes
// its last block has stored only a part of the state, and that snapshot must fail.
//
// A wrapper may hide the sink, so only the refused write's error can tell the two apart. It carries
// the order of the sink's calls.

var (
	errSinkEnded     = errors.New("snapshot sink is closed")
	errSinkCancelled = errors.New("snapshot was cancelled")
)

// sinkClock puts the calls of all sinks in order. Real time may stand still between two calls.
var sinkClock atomic.Uint64

// sinkEnd makes sure that a sink ends only once, by Close or by Cancel.
type sinkEnd struct {
	done bool
	err  error // the result of Close

	// These are readings of the sinkClock, or 0.
	closedAt  uint64 // the latest call of Close
	refusedAt uint64 // the first write that was refused after that call
}

// close completes a snapshot by calling finish, unless its sink is already closed or cancelled. A
// repeated Close returns the first result, and a Close after Cancel fails. If that Close succeeded,
// the caller would compact the log for a snapshot that does not exist.
func (e *sinkEnd) close(finish func() error) error {
	e.closedAt, e.refusedAt = sinkClock.Add(1), 0
	if !e.done {
		e.done = true
		e.err = finish()
	}
	return e.err
}

// hasClosed reports whether Close has succeeded.
func (e *sinkEnd) hasClosed() bool { return e.done && e.err == nil }

// cancel abandons a snapshot by calling discard, unless its sink is already closed or cancelled.
func (e *sinkEnd) cancel(discard func() error) error {
	if e.done {
		return nil
	}
	e.done, e.err = true, errSinkCancelled
	return discard()
}

// refuseWrite returns the error of a write to a sink that has ended.
func (e *sinkEnd) refuseWrite() error {
	if !e.hasClosed() {
		return errSinkEnded
	}
	if e.refusedAt == 0 {
		e.refusedAt = sinkClock.Add(1)
	}
	return lateWriteError{e.closedAt, e.refusedAt}
}

// lateWriteError refuses a write to a sink whose snapshot is stored. Its fields are the sinkEnd's.
type lateWriteError struct{ closedAt, refusedAt uint64 }

func (lateWriteError) Error() string { return errSinkEnded.Error() }
func (lateWriteError) Unwrap() error { return errSinkEnded }

// closeAfterPersist closes a sink that Persist may have closed already.
func closeAfterPersist(sink SnapshotSink) error {
	began := sinkClock.Add(1)
	if err := sink.Close(); !isRepeatedBlock(err, began) {
		return err
	}
	return nil
}

// isRepeatedBlock reports whether the only fault of a wrapper's Close, which began at the given
// reading of the sinkClock, is that it wrote to a sink that an earlier Close had finished. That
// earlier Close must have been the sink's last call, or a block has come too late for it.
func isRepeatedBlock(err error, began uint64) bool {
	switch err := err.(type) {
	case lateWriteError:
		return err.closedAt < began && began < err.refusedAt
	case interface{ Unwrap() error }:
		return isRepeatedBlock(err.Unwrap(), began)
	case interface{ Unwrap() []error }:
		isOther := func(cause error) bool { return !isRepeatedBlock(cause, began) }
		return len(err.Unwrap()) > 0 && !slices.ContainsFunc(err.Unwrap(), isOther)
	default:
		return false
	}
}
