package raftstate

import (
	"crypto/rand"
	"sync"
	"time"
)

// A callTracker numbers the calls of one Replica, and tracks which have returned. Each call's log
// entry carries these numbers, by which the servers detect duplicates and drop old results.
type callTracker struct {
	sessionName string // The random name under which the servers record the calls.

	mu            sync.Mutex
	nextSeq       uint64              // The number of the next call.
	returnedBelow uint64              // All calls with lower numbers have returned.
	returned      map[uint64]struct{} // The calls above returnedBelow that have returned.
	answeredAt    time.Time           // The last time at which a call got its outcome.
}

// assumeCurrentFor is how long an answered call counts as evidence that the local state is current.
const assumeCurrentFor = 10 * time.Second

// newCallTracker returns the tracker of a Replica's calls, with a random name under which the
// servers record those calls to detect duplicates.
func newCallTracker() *callTracker {
	// The name has 80 bits.
	return &callTracker{sessionName: rand.Text()[:16], returned: map[uint64]struct{}{}}
}

// begin numbers a call, so that the servers can detect its duplicates. It writes the session's
// name, the next sequence number, and the number below which all calls have returned into the
// envelope, the call's metadata in the log. Pass the envelope to end when the call returns.
func (c *callTracker) begin(call *envelope) {
	c.mu.Lock()
	defer c.mu.Unlock()
	call.From, call.Seq, call.Done = c.sessionName, c.nextSeq, c.returnedBelow
	c.nextSeq++
}

// end notes that a call has returned, so that later calls let the servers drop its outcome.
// isAnswered says that the call has got its outcome, which shows that the local state is current.
func (c *callTracker) end(call *envelope, isAnswered bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if isAnswered {
		c.answeredAt = time.Now()
	}
	c.returned[call.Seq] = struct{}{}
	for {
		if _, ok := c.returned[c.returnedBelow]; !ok {
			return
		}
		delete(c.returned, c.returnedBelow)
		c.returnedBelow++
	}
}

// mayStateBeStale reports whether the local state may be far behind, as it is after a start or a
// partition. That is assumed unless one of this Replica's calls has got its result or rejection
// recently, within the duration assumeCurrentFor.
func (c *callTracker) mayStateBeStale() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Since(c.answeredAt) > assumeCurrentFor
}
