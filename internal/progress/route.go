package progress

import (
	"cmp"
	"time"
)

// Route is the leader's view of the network between itself and one follower. It decides whether the
// line has room for more requests than the ordinary window allows.
//
// Extra requests fill the time in which a long line would be idle. On a thin line they would only
// queue up, in front of heartbeats. So they stop when an answer takes more than twice the shortest
// round trip. That news comes too late for a sudden burst, so the bytes in flight are limited too:
// to twice as many as the line has been seen to carry without such a delay.
type Route struct {
	// Shortest is the shortest round trip of this period and the last; 0 before the first.
	Shortest time.Duration

	recent time.Duration // the shortest round trip of this period
	ends   time.Time     // when this period ends

	last    time.Duration // how long the last request with entries or a commit index took
	bytes   int           // the bytes in flight once that request was sent
	carried int           // the most bytes in flight since the last late answer
}

const (
	// routePeriod is how long a round trip is remembered at least, and half of how long at most. A
	// route can get longer without breaking a connection.
	routePeriod = 10 * time.Second

	// firstExtraBytes is how many bytes may be in flight on a line that has not been tried yet.
	// They take a quarter of a second at 1 Mbit/s.
	firstExtraBytes = 32 << 10

	// maxExtraBytes is the number of bytes in flight from which HasRoom finds no room on any line.
	maxExtraBytes = 1 << 20
)

// Measured records the round trip of any request, including a heartbeat.
func (r *Route) Measured(now time.Time, took time.Duration) {
	took = max(took, 1) // a coarse clock may measure 0
	if !now.Before(r.ends) {
		r.Shortest, r.recent, r.ends = cmp.Or(r.recent, took), took, now.Add(routePeriod)
	}
	r.Shortest, r.recent = min(r.Shortest, took), min(r.recent, took)
}

// Answered records the round trip of a request of the window. bytes is how many bytes were in
// flight once the request was sent.
func (r *Route) Answered(now time.Time, took time.Duration, bytes int) {
	r.Measured(now, took)
	r.last, r.bytes = took, bytes
	r.carried = max(r.carried, bytes)
	if took > 2*r.Shortest {
		r.carried = 0
	}
}

// HasRoom reports whether an extra request may follow the given number of bytes in flight. waited
// is how long the leader has been waiting for the next answer. An answer that takes longer than
// patience is late on any route, because the shortest round trip may have been measured in a queue.
func (r *Route) HasRoom(bytes int, waited, patience time.Duration) bool {
	isPrompt := max(r.last, waited) <= min(2*r.Shortest, patience)
	return isPrompt && bytes < min(max(firstExtraBytes, 2*r.carried), maxExtraBytes)
}

// Drains reports whether the given bytes in flight delay an answer by less than maxQueue, at the
// pace of the last answer. waited is how long the leader has been waiting for the next.
func (r *Route) Drains(bytes int, waited, maxQueue time.Duration) bool {
	allowed := r.Shortest + maxQueue
	if r.bytes == 0 || waited > allowed {
		return false
	}
	expected := float64(r.last) * float64(bytes) / float64(r.bytes)
	return expected < float64(allowed)
}
