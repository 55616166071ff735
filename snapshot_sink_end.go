package raft

import (
	"cmp"
	"errors"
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
// the order of the sink's calls. The write is harmless if all of this holds:
//
//   - The sink's last call during Persist was a Close, so no block has come too late for that.
//   - The wrapper's repeated Close writes before it closes the sink.
//   - A further Close makes a write of the same size, so that is no data that Persist wrote too late.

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

// refuseWrite returns the error for a write of size bytes to a sink that has ended.
func (e *sinkEnd) refuseWrite(size int) error {
	if !e.hasClosed() {
		return errSinkEnded
	}
	now := sinkClock.Add(1)
	e.refusedAt = cmp.Or(e.refusedAt, now)
	return lateWriteError{size: size, at: now, closedAt: e.closedAt, firstAt: e.refusedAt}
}

// lateWriteError refuses a write to a sink whose snapshot is stored.
type lateWriteError struct {
	size int

	// These are readings of the sinkClock: for this write, for the latest Close before it, and for the
	// first write after that Close.
	at, closedAt, firstAt uint64
}

func (lateWriteError) Unwrap() error { return errSinkEnded }

func (lateWriteError) Error() string {
	return errSinkEnded.Error() + ", so the snapshot may lack this data: Persist and each wrapper of the sink " +
		"must write all data before they close it, and should write nothing at a repeated Close"
}

// closeAfterPersist closes a sink that Persist may have closed already.
func closeAfterPersist(sink SnapshotSink) error {
	began := sinkClock.Add(1)
	err := sink.Close()
	if late, ok := onlyLateWrite(err); ok && late.closedAt < began && began < late.firstAt && repeatsWrite(sink, late) {
		return nil
	}
	return err
}

// repeatsWrite closes a wrapper once more, and reports whether it again begins with the refused write.
// A wrapper that has only flushed data from its buffer does not.
func repeatsWrite(sink SnapshotSink, refused lateWriteError) bool {
	began := sinkClock.Add(1)
	again, ok := onlyLateWrite(sink.Close())
	return ok && again.closedAt < began && began < again.at && again.size == refused.size
}

// onlyLateWrite returns the last refused write in an error. ok is false if the error has any other
// cause, or is nil.
func onlyLateWrite(err error) (last lateWriteError, ok bool) {
	switch err := err.(type) {
	case lateWriteError:
		return err, true
	case interface{ Unwrap() error }:
		return onlyLateWrite(err.Unwrap())
	case interface{ Unwrap() []error }:
		for _, cause := range err.Unwrap() {
			late, isLate := onlyLateWrite(cause)
			if !isLate {
				return late, false
			}
			if late.at > last.at {
				last, ok = late, true
			}
		}
	}
	return last, ok
}
