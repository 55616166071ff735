package snapdir

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// This file keeps a partly received snapshot, so that the leader can resume the transfer
// after a broken connection (R32).
//
// Each transfer is identified by a random number, called its delivery. Only the original sender
// knows that number. So no other server, whose snapshot might have different bytes, can resume the
// transfer.

// PartialSink holds the bytes of a snapshot that have arrived.
type PartialSink interface{ Cancel() error }

// PartialStream identifies one request that carries a snapshot, or the rest of one. It is safe for
// concurrent use.
type PartialStream struct{ cancelled atomic.Bool }

// Cancel asks the goroutine that reads the stream to stop.
func (s *PartialStream) Cancel() { s.cancelled.Store(true) }

// IsCancelled reports whether Cancel has been called.
func (s *PartialStream) IsCancelled() bool { return s.cancelled.Load() }

// Partial tracks the progress of a follower's latest snapshot transfer. It is safe for concurrent
// use, and its zero value tracks no transfer.
type Partial struct {
	mu       sync.Mutex
	delivery uint64         // identifies the transfer; 0 if it cannot be resumed
	stream   *PartialStream // the request that is writing to the sink; nil after its stream has ended
	arrived  int64          // the bytes that had arrived when the stream ended
	sink     PartialSink    // the sink of an interrupted transfer; nil while receiving and when complete
	refusal  error          // why the complete snapshot could not be installed, or nil
	expires  time.Time      // when the sink is discarded
	expiry   *time.Timer
}

// ErrCannotResume is returned for a request that does not continue the interrupted transfer from
// where it stopped.
var ErrCannotResume = errors.New("cannot resume the snapshot: the request does not continue the bytes that this server has received")

// Begin starts to track a new transfer, and discards the sink of an interrupted one.
func (s *Partial) Begin(stream *PartialStream, delivery uint64) {
	s.mu.Lock()
	old := s.forget()
	s.delivery, s.stream, s.refusal = delivery, stream, nil
	s.mu.Unlock()
	discard(old)
}

// Resume returns the sink that Keep has retained, so that the transfer can continue. It fails with
// ErrCannotResume unless delivery identifies the interrupted transfer and offset is the number of
// bytes that have arrived.
func (s *Partial) Resume(stream *PartialStream, delivery uint64, offset int64) (PartialSink, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.delivery != delivery || s.arrived != offset || s.stream != nil {
		return nil, ErrCannotResume
	}
	if s.sink == nil { // the snapshot arrived in full, but installing it failed
		s.delivery = 0
		return nil, ErrCannotResume
	}
	sink := s.sink
	s.stream, s.sink = stream, nil
	s.expiry.Stop()
	return sink, nil
}

// Keep retains the sink of an interrupted snapshot transfer, for at most the duration lifetime. It
// returns false if the transfer cannot be resumed, and the caller must then cancel the sink.
func (s *Partial) Keep(stream *PartialStream, sink PartialSink, arrived int64, lifetime time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stream != stream || s.delivery == 0 {
		return false
	}
	s.stream, s.sink, s.arrived = nil, sink, arrived
	s.expires = time.Now().Add(lifetime)
	s.expiry = time.AfterFunc(lifetime, s.expire)
	return true
}

// GiveUp forgets the progress of a transfer that has failed, so that it cannot be resumed.
func (s *Partial) GiveUp(stream *PartialStream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stream == stream {
		s.forget() // there is no sink to discard, because the receiving goroutine still owns it
	}
}

// Complete records that all size bytes of a transfer have been received, so that Arrived can report
// this to the leader.
func (s *Partial) Complete(stream *PartialStream, size int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stream == stream {
		s.stream, s.arrived = nil, size
	}
}

// Refuse records why a fully received snapshot could not be installed. If the connection breaks
// before the leader gets the response, the leader asks for this error later.
func (s *Partial) Refuse(delivery uint64, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.delivery != 0 && s.delivery == delivery {
		s.refusal = err
	}
}

// Arrived returns how many bytes of a transfer have arrived, or 0 for an unknown transfer. refusal
// is the error that was passed to Refuse, if any. If a stream is still writing, Arrived cancels
// that stream and sets isWriting.
func (s *Partial) Arrived(delivery uint64) (bytes int64, isWriting bool, refusal error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case delivery == 0 || delivery != s.delivery:
		return 0, false, nil
	case s.stream != nil:
		s.stream.Cancel()
		return 0, true, nil
	default:
		return s.arrived, false, s.refusal
	}
}

// expire discards the retained sink if its transfer was not resumed in time.
func (s *Partial) expire() {
	s.mu.Lock()
	var old PartialSink
	if s.sink != nil && !time.Now().Before(s.expires) {
		old = s.forget()
	}
	s.mu.Unlock()
	discard(old)
}

// Drop discards the retained sink, if there is one.
func (s *Partial) Drop() {
	s.mu.Lock()
	old := s.forget()
	s.mu.Unlock()
	discard(old)
}

// forget clears the record of the transfer, and returns the retained sink, or nil. The caller holds
// s.mu, and must unlock before it discards the sink: the disk may hang, and Arrived must not wait
// for it.
func (s *Partial) forget() PartialSink {
	old := s.sink
	if old != nil {
		s.expiry.Stop()
	}
	s.delivery, s.stream, s.sink = 0, nil, nil
	return old
}

func discard(sink PartialSink) {
	if sink != nil {
		_ = sink.Cancel() // the store retries a failed removal by itself
	}
}
