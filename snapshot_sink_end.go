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
// A wrapper may hide the sink, so only the refused write's error leads to it. The write is forgiven
// if all of this holds:
//
//   - The wrapper's repeated Close begins with that write, and the sink's call before it was a Close.
//   - The wrapper writes again at each further Close, even once a write has succeeded. One that only
//     flushes its buffer does not.
//   - Each Close was followed by a write of the same size. Another size is data that came too late.
//
// If Persist itself writes after its Close, a wrapper may hide that data in a block of the usual size.
// That goes unnoticed, as it does without a wrapper.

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
	late lateWrites
}

// close completes a snapshot by calling finish, unless its sink is already closed or cancelled. A
// repeated Close returns the first result, and a Close after Cancel fails. If that Close succeeded,
// the caller would compact the log for a snapshot that does not exist.
func (e *sinkEnd) close(finish func() error) error {
	e.late.closedAt.Store(sinkClock.Add(1))
	e.late.firstAt.Store(0)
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

// write answers a write to a sink that has ended.
func (e *sinkEnd) write(b []byte) (int, error) {
	if !e.hasClosed() {
		return 0, errSinkEnded
	}
	l := &e.late
	if l.firstAt.CompareAndSwap(0, sinkClock.Add(1)) {
		l.sizes = append(l.sizes, len(b))
	}
	if l.areDiscarded {
		return len(b), nil
	}
	return 0, lateWriteError{l, l.closedAt.Load(), l.firstAt.Load()}
}

// lateWrites records the writes to a sink whose snapshot is stored.
type lateWrites struct {
	// These are readings of the sinkClock: for the latest Close, and for the first write after it, or 0.
	// They are atomic because Persist may leave a goroutine behind that closes the sink again.
	closedAt, firstAt atomic.Uint64

	sizes        []int // of the first write after each Close
	areDiscarded bool  // instead of refused, while areRepeatedBy runs
}

// areRepeatedBy closes the sink's wrapper twice more, and reports whether it writes each time, and
// whether all these writes have had one size.
func (l *lateWrites) areRepeatedBy(wrapper SnapshotSink) bool {
	l.areDiscarded = true
	defer func() { l.areDiscarded = false }()
	for range 2 {
		before := len(l.sizes)
		l.firstAt.Store(0)
		if wrapper.Close() != nil || len(l.sizes) == before {
			return false
		}
	}
	return slices.Min(l.sizes) == slices.Max(l.sizes)
}

// lateWriteError refuses one of the lateWrites. It has their readings at that moment.
type lateWriteError struct {
	writes            *lateWrites
	closedAt, firstAt uint64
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
	late, ok := onlyLateWrite(err)
	if ok && late.closedAt < began && began < late.firstAt && late.writes.areRepeatedBy(sink) {
		return nil
	}
	return err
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
			if late.firstAt > last.firstAt {
				last, ok = late, true
			}
		}
	}
	return last, ok
}
