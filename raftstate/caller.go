package raftstate

import (
	"crypto/rand"
	"sync"
	"time"
)

// A caller numbers the calls of one Replica, and tracks which have returned. Each call's log entry
// carries these numbers, by which the servers detect duplicates and drop old results (sessions.go).
type caller struct {
	name string

	mu         sync.Mutex
	next       uint64              // The number of the next call.
	done       uint64              // All calls with lower numbers have returned.
	returned   map[uint64]struct{} // The calls above done that have returned.
	answeredAt time.Time           // The last time at which a call got its outcome.
}

// currentFor is how long an answered call counts as evidence that the local state is current.
const currentFor = 10 * time.Second

// newCaller returns the counter of a Replica's calls, with a random name under which the servers
// record those calls to detect duplicates.
func newCaller() *caller {
	return &caller{name: rand.Text()[:16], returned: map[uint64]struct{}{}} // The name has 80 bits.
}

// begin numbers a call, so that the servers can detect its duplicates. It writes the caller's name,
// the next sequence number, and the number below which all calls have returned into the envelope,
// the call's metadata in the log. Pass the envelope to end when the call returns.
func (c *caller) begin(call *envelope) {
	c.mu.Lock()
	defer c.mu.Unlock()
	call.From, call.Seq, call.Done = c.name, c.next, c.done
	c.next++
}

// end notes that a call has returned, so that later calls let the servers drop its outcome. It
// advances c.done, below which all calls have returned. isAnswered says that the call has got its
// outcome, which shows that the local state is current.
func (c *caller) end(call *envelope, isAnswered bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if isAnswered {
		c.answeredAt = time.Now()
	}
	c.returned[call.Seq] = struct{}{}
	for {
		if _, ok := c.returned[c.done]; !ok {
			return
		}
		delete(c.returned, c.done)
		c.done++
	}
}

// mayLag reports whether the local state may be far behind, as it is after a start or a partition.
// That is assumed unless one of this Replica's calls has got its result or rejection recently,
// within the duration currentFor.
func (c *caller) mayLag() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Since(c.answeredAt) > currentFor
}
