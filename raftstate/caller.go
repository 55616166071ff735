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

	mu                 sync.Mutex
	nextSeq            uint64              // The number of the next call.
	returnedBelow      uint64              // All calls with lower numbers have returned.
	returnedOutOfOrder map[uint64]struct{} // The returned calls above returnedBelow.
	lastOutcomeAt      time.Time           // The last time at which a call got its outcome.
}

// assumeStateCurrentFor is how long the local state counts as current after a call got its outcome.
const assumeStateCurrentFor = 10 * time.Second

// newCallTracker returns the tracker of a Replica's calls, with a random name under which the
// servers record those calls to detect duplicates.
func newCallTracker() *callTracker {
	// The name has 80 bits.
	return &callTracker{sessionName: rand.Text()[:16], returnedOutOfOrder: map[uint64]struct{}{}}
}

// begin numbers a call, so that the servers can detect its duplicates. It writes the numbers and
// the Replica's session name into call, the metadata of the call's log entry. The caller must pass
// the same envelope to end when the call returns.
func (c *callTracker) begin(call *envelope) {
	c.mu.Lock()
	defer c.mu.Unlock()
	call.From, call.Seq, call.Done = c.sessionName, c.nextSeq, c.returnedBelow
	c.nextSeq++
}

// end records that a call has returned, so that later calls let the servers drop its outcome.
// hasOutcome is true if the call got a result or a rejection, which shows that the local state is
// current.
func (c *callTracker) end(call *envelope, hasOutcome bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if hasOutcome {
		c.lastOutcomeAt = time.Now()
	}
	c.returnedOutOfOrder[call.Seq] = struct{}{}
	for {
		if _, ok := c.returnedOutOfOrder[c.returnedBelow]; !ok {
			return
		}
		delete(c.returnedOutOfOrder, c.returnedBelow)
		c.returnedBelow++
	}
}

// mayStateBeStale reports whether the local state may be far behind, as after a start or a
// partition. Only a call that has recently got its result or rejection shows that it is not.
func (c *callTracker) mayStateBeStale() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Since(c.lastOutcomeAt) > assumeStateCurrentFor
}
