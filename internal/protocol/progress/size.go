package progress

import "cmp"

// This file chooses how large a request to a follower may be.
//
// A transport may limit the bytes, the entries or the duration of a call, and its errors don't say
// so. Each failure therefore halves the requests, until they pass. Two kinds of failure don't: a
// first one that comes promptly, which is most often a reset, and one whose entries have arrived.
// After smallRequests successes the full size is tried again.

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
	Last   uint64 // a follower with this last index has got the entries after all
	IsLate bool   // the answer was overdue, so a second failure would be costly
}

// Size is the limit on the requests to a follower. The zero value allows the full size.
type Size struct {
	failed  Failure // the latest failure; zero once it is forgotten
	passed  int     // how many requests have succeeded since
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
	mayBeReset := s.failed == Failure{} && !f.IsLate
	shrinks := !mayBeReset && !s.isOnTrial() // a failed trial returns to the size that has worked
	s.failed, s.passed = f, 0
	if shrinks && hasManyEntries {
		s.reduced.Entries = max(f.Entries/2, leastEntries)
	}
	if shrinks && hasManyBytes {
		s.reduced.Bytes = max(min(f.Bytes, s.Limit(0).Bytes)/2, leastBytes)
	}
}

// Succeeded records that the follower has accepted a request, and reported the given last index.
// The failure is forgotten if that shows that its size was not the cause, or if a trial has passed.
func (s *Size) Succeeded(r Request, last uint64) {
	hadArrived := s.passed == 0 && last >= s.failed.Last
	isAsLarge := r.Entries >= s.failed.Entries && r.Bytes >= s.failed.Bytes
	s.passed++
	if hadArrived || isAsLarge || s.passed >= 2*smallRequests {
		*s = Size{}
	}
}

// EndOutage lifts the limit on bytes, which the failed probes of an outage have lowered. Probes
// don't lower the limit on entries. It stays, because the follower may only have seemed silent
// while a large request blocked its heartbeats.
func (s *Size) EndOutage() { s.reduced.Bytes = 0 }
