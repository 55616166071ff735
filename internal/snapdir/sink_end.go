package snapdir

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"sync/atomic"
)

// This file ends the sinks of the included snapshot stores, and judges the writes that come after
// the end.
//
// Persist often writes after its Close, through a deferred Flush or the Close of a compressor, and
// drops the error. So if Persist has the store's own sink, such a write opens the snapshot again.
// The exception is a short write that repeats a recent one: that is a trailer, such as the checksum
// which zlib writes at each Close, and is dropped unless other data follows it. Any other write of
// that checksum's size may be either data or a trailer, so it fails the snapshot, unless data follows.
//
// The node closes the sink again in case Persist has not. A service's wrapper of the sink, such as
// an encrypting one, may write its last block at each Close. The closed sink refuses the second
// block, which does no harm. But a wrapper that closes the sink before it writes its last block has
// stored only a part of the state, and that snapshot must fail.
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
// That goes unnoticed.
//
// A late write counts as a repetition if it repeats the last write and has at most 64 bytes, if it
// repeats one of the last eight writes and has 4 to 64 bytes, or if it repeats the snapshot's last
// four bytes. Zero bytes count only if they repeat the last write.

var (
	ErrSinkEnded     = errors.New("snapshot sink is closed")
	ErrSinkCancelled = errors.New("snapshot was cancelled")
	ErrLateChecksum  = errors.New("four bytes came after the sink was closed, and may be data or a repeated checksum: " +
		"Persist must close each compressor once, and flush its writers, before it closes the sink")
)

// sinkClock puts the calls of all sinks in order. Real time may stand still between two calls.
var sinkClock atomic.Uint64

// SinkEnd makes sure that a sink ends only once, by Close or by Cancel.
type SinkEnd struct {
	done bool
	err  error // the result of Close
	late lateWrites

	MayReopen   bool // Persist is running, and has this very sink
	wasReopened bool
	reopenErr   error
	recent      recentWrites
	repeats     []byte // the writes since Close, while each may be a trailer
	isInDoubt   bool   // one of them has repeated no recent write
}

// These are the sizes of the usual checksums. Other writes may repeat by chance, as those of a
// compressor do.
const minTrailer, MaxTrailer = 4, 64

// recentWrites is a ring of a sink's latest writes. One that is longer than MaxTrailer is empty.
type recentWrites struct {
	ring [8][]byte
	last int
	end  []byte // the last minTrailer bytes, which a buffer may have joined to others
}

func (r *recentWrites) add(b []byte) {
	r.end = append(r.end[:0], b[max(len(b)-minTrailer, 0):]...)
	if len(b) > MaxTrailer {
		b = nil
	}
	r.last = (r.last + 1) % len(r.ring)
	r.ring[r.last] = append(r.ring[r.last][:0], b...)
}

// hasTrailer reports whether b repeats the last write, or a checksum that has come lately.
func (r *recentWrites) hasTrailer(b []byte) bool {
	isSame := func(w []byte) bool { return bytes.Equal(w, b) }
	return isSame(r.ring[r.last]) || len(b) >= minTrailer && !isZero(b) && (isSame(r.end) || slices.ContainsFunc(r.ring[:], isSame))
}

// isZero reports whether b is a terminator rather than a checksum.
func isZero(b []byte) bool { return len(bytes.Trim(b, "\x00")) == 0 }

// LateErr returns why the writes after Close fail the snapshot, or nil.
func (e *SinkEnd) LateErr() error {
	if e.isInDoubt && e.reopenErr == nil {
		return ErrLateChecksum
	}
	return e.reopenErr
}

// sinkContents is where a sink puts its bytes.
type sinkContents interface {
	io.Writer

	// Reopen takes back the Close of an unfinished snapshot, so that more can be written.
	Reopen() error
}

// Close completes a snapshot by calling finish, unless its sink is already closed or cancelled. A
// repeated Close returns the first result, and a Close after Cancel fails. If that Close succeeded,
// the caller would compact the log for a snapshot that does not exist.
func (e *SinkEnd) Close(finish func() error) error {
	e.late.closedAt.Store(sinkClock.Add(1))
	e.late.firstAt.Store(0)
	if !e.done {
		e.done = true
		e.err = finish()
	}
	return e.err
}

// IsDone reports whether the sink is closed or cancelled.
func (e *SinkEnd) IsDone() bool { return e.done }

// HasClosed reports whether Close has succeeded.
func (e *SinkEnd) HasClosed() bool { return e.done && e.err == nil }

// Cancel abandons a snapshot by calling discard, unless its sink is already closed or cancelled.
// To Persist, a reopened sink is still closed.
func (e *SinkEnd) Cancel(discard func() error) error {
	if e.done || e.wasReopened && e.MayReopen {
		return nil
	}
	e.done, e.err = true, ErrSinkCancelled
	return discard()
}

// Write passes a write on to the sink's contents, or else answers it.
func (e *SinkEnd) Write(contents sinkContents, b []byte) (int, error) {
	switch {
	case !e.done:
	case !e.HasClosed():
		return 0, ErrSinkEnded
	case !e.MayReopen:
		return e.refuse(b)
	case len(b) == 0 || e.recent.hasTrailer(b):
		e.repeats = append(e.repeats, b...)
		return len(b), nil
	case len(b) == minTrailer && !isZero(b):
		e.repeats, e.isInDoubt = append(e.repeats, b...), true
		return len(b), nil
	default:
		if e.reopenErr = contents.Reopen(); e.reopenErr != nil {
			e.MayReopen = false
			return 0, e.reopenErr
		}
		e.done, e.wasReopened = false, true
		if _, err := contents.Write(e.repeats); err != nil {
			return 0, err
		}
		e.repeats, e.isInDoubt = nil, false
	}
	if e.MayReopen && len(b) > 0 {
		e.recent.add(b)
	}
	return contents.Write(b)
}

// refuse answers a write to a snapshot that is stored.
func (e *SinkEnd) refuse(b []byte) (int, error) {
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
func (l *lateWrites) areRepeatedBy(wrapper io.Closer) bool {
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

func (lateWriteError) Unwrap() error { return ErrSinkEnded }

func (lateWriteError) Error() string {
	return ErrSinkEnded.Error() + ", so the snapshot may lack this data: Persist and each wrapper of the sink " +
		"must write all data before they close it, and should write nothing at a repeated Close"
}

// CloseAfterPersist closes a sink that Persist may have closed already.
func CloseAfterPersist(sink io.Closer) error {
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
