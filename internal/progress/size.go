package progress

import "cmp"

// This file chooses how large a request to a follower may be.
//
// A transport may limit the bytes, the entries or the duration of a call, and its errors don't say
// so. Repeated failures therefore halve the requests until they pass, and after smallRequests
// successes the full size is tried again. A single failure is most often a reset, and changes
// nothing, unless it has cost a timeout and there are many entries to halve.
//
// Those successes need not come in a row, or a transport whose calls often fail would never get a
// trial. Only a timeout or a failed trial starts the count again.
//
// If the entries have arrived, they probably wait for the follower's disk. The leader counts no such
// failure while the follower says so. Otherwise the requests shrink, because the link may have
// turned slow since, but only until the next success.

const (
	// RequestBytes limits the entries of a request; only the last may go beyond it. Larger requests
	// would run into the limits of transports and proxies, and time out on a line that turns slow.
	RequestBytes = 1 << 20

	leastBytes    = 16 << 10 // no failure shrinks the requests below this
	smallRequests = 32
)

// A Request is the size of a request.
type Request struct{ Entries, Bytes int }

// A Failure describes a request that has got no answer, or an error.
type Failure struct {
	Request
	IsLate     bool // the answer was overdue
	HasArrived bool // the follower has the entries all the same
}

// Size is the limit on the requests to a follower. The zero value allows the full size.
type Size struct {
	failed  Failure // the latest failure; zero once it is forgotten
	passed  int     // how many requests have succeeded since the count began
	reduced Request // a field is 0 unless failures have lowered it
}

// Limit returns how large the next request may be, if so many entries are waiting.
func (s *Size) Limit(entries int) Request {
	if s.isOnTrial() {
		return Request{entries, RequestBytes}
	}
	return Request{min(entries, cmp.Or(s.reduced.Entries, entries)), cmp.Or(s.reduced.Bytes, RequestBytes)}
}

// isOnTrial reports whether the full size is being tried again.
func (s *Size) isOnTrial() bool { return s.reduced != Request{} && s.passed >= smallRequests }

// Failed records a failure. Any transport takes leastEntries in a call.
func (s *Size) Failed(f Failure, leastEntries int) {
	hasManyEntries, hasManyBytes := f.Entries > leastEntries, f.Bytes > leastBytes
	if !hasManyEntries && !hasManyBytes {
		return
	}
	isRepeated, wasOnTrial := s.failed != Failure{}, s.isOnTrial()
	// Entries that came only after an earlier failure were too slow on the link.
	f.HasArrived = f.HasArrived && (!isRepeated || s.failed.HasArrived)
	s.failed = f
	if f.IsLate || wasOnTrial || s.reduced == (Request{}) {
		s.passed = 0
	}
	if wasOnTrial {
		return // the reduced size has worked, and applies again
	}
	if hasManyEntries && (isRepeated || f.IsLate) {
		s.reduced.Entries = max(f.Entries/2, leastEntries)
	}
	if hasManyBytes && isRepeated {
		s.reduced.Bytes = max(min(f.Bytes, s.Limit(0).Bytes)/2, leastBytes)
	}
}

// Succeeded records that the follower has accepted a request. The failure is forgotten if its size
// was not the cause, or if a whole trial has passed. A request with reduced bytes says nothing about
// the full size.
func (s *Size) Succeeded(r Request) {
	isAsLarge := r.Entries >= s.failed.Entries && r.Bytes >= s.failed.Bytes && s.Limit(0).Bytes == RequestBytes
	s.passed++
	if s.failed.HasArrived || isAsLarge || s.passed >= 2*smallRequests {
		*s = Size{}
	}
}

// EndOutage lifts the limit on bytes, which the failed probes of an outage have lowered. Probes
// don't lower the limit on entries. It stays, because the follower may only have seemed silent
// while a large request blocked its heartbeats.
func (s *Size) EndOutage() { s.reduced.Bytes = 0 }
