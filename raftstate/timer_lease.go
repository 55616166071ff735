package raftstate

import "time"

// This file counts leases down in the log.
//
// Suppose that a lease lasts 8 s. The leader waits 4 s from when it has applied the renewal, and
// then commits a step, which says that 4 s have passed. Further steps follow, each 1 s after the one
// before it was applied, and the last is the entry that runs the lease's command. A renewal replaces
// the timer, and so its count.
//
// A step commits only when a renewal could. An outage of any kind or length therefore uses up one
// step at most, and nobody has to detect it. The count is replicated, so no election or restart
// undoes a step. Each wait is measured on one monotonic clock, and the waits do not overlap, so
// together they last at least as long as the lease.
//
// A lease that runs out takes five entries, or about one for every ten minutes if it is long. A
// leader commits 256 steps in a round trip, so beside 100,000 dead leases at 50 ms, another one of
// 10 s ends after 73 s. A server that restarts begins the current wait again, so a silent holder
// keeps its lease while all servers restart more often than its steps come.

const (
	// maxLeaseStep limits the time that a lease gains when a server restarts and begins a wait again.
	maxLeaseStep = 10 * time.Minute

	// entriesPerLease is how many entries end a lease whose steps maxLeaseStep does not limit.
	entriesPerLease = 5
)

// A passedTime is the part of a lease's time that its steps have counted off. It only tells a
// leader what to propose next, so digests omit it. It may be lower on a server that has got a
// snapshot from a release that ignores steps.
type passedTime time.Duration

// nextStep returns how long a server waits before the next entry of a lease is due.
func (t *timer) nextStep() time.Duration {
	passed := time.Duration(t.Passed)
	eighth := t.Delay/8 + 1 // Rounding down would leave a remainder for one more step.
	return min(max(t.Delay/2-passed, eighth), t.Delay-passed, maxLeaseStep)
}

// afterNextStep returns the time that has passed when the next entry of a lease is due. That entry
// ends the lease if the result is its whole time.
func (t *timer) afterNextStep() time.Duration { return time.Duration(t.Passed) + t.nextStep() }

// encodeStepEntry returns the data of the log entry for a lease's next step. It has the form of a
// timer's entry with another command than the lease's, which a release without steps ignores.
func (c *catalog) encodeStepEntry(name string, t *timer) []byte {
	return c.encodeEntry([]byte(`"",""`), envelope{Timer: name, Set: t.Set, Keep: t.afterNextStep()})
}
