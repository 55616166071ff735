package raft

import "time"

// This file keeps pauses of a process with a Coordinator from counting toward timeouts. A process pauses when it is
// stopped or starved of CPU. Responses and finished disk writes may sit unprocessed during a pause, so the pause must
// not be blamed on another server or on the disk (R37). Otherwise thousands of groups would hold elections at once.
// Leases still use real time (R20).

// paused returns how long the process has been paused, in total, since the given time. Without a Coordinator it returns
// 0.
func (m *groupMember) paused(since time.Time) time.Duration {
	if m == nil {
		return 0
	}
	return m.coordinator.pauses.Between(since, m.env.now)
}

// runningTime returns the time elapsed since the given time, without the pauses of the process.
func (e *environment) runningTime(since time.Time) time.Duration {
	return e.now.Sub(since) - e.group.paused(since)
}

// hasRunFor reports whether the process has run for at least d since the given time. It takes no lock until d has
// elapsed on the clock, so it may be called for each request.
func (e *environment) hasRunFor(d time.Duration, since time.Time) bool {
	return e.now.Sub(since) >= d && e.runningTime(since) >= d
}
