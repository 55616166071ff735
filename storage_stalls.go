package raft

import (
	"time"

	"github.com/hashicorp/raft/internal/node/again"
	"github.com/hashicorp/raft/internal/protocol/health"
)

const (
	// minStall and maxStall bound the result of leastStall, the minimum duration of a stalled
	// write.
	minStall = 10 * time.Millisecond
	maxStall = 300 * time.Millisecond

	// stallFactor is the multiple of the usual write time at which a write counts as stalled.
	stallFactor = 10

	// stallMemory is how long a server reports DiskStalls after a stall. The time doubles with each
	// stall that justified a transfer. Otherwise two servers with bad disks could keep alternating
	// as leader although a server with a good disk is available.
	stallMemory    = time.Minute
	maxStallMemory = time.Hour

	// backoffMemory is how long a disk must run without a stall before the server forgets the
	// earlier stalls and resets its backoff.
	backoffMemory = 24 * time.Hour
)

// writeTimes tracks the latency of a server's disk writes, and the backoff that results from stalls
// and failures.
type writeTimes struct {
	last    time.Duration // the duration of the most recent write
	usual   time.Duration // smoothed write time; one write at most halves or doubles it
	ended   time.Time     // when the most recent write completed
	stalled time.Time     // when the last stalled write completed; zero if none has stalled
	stalls  again.Backoff // grows with each stall long enough to justify a transfer

	hasCausedTransfer bool          // the current write has triggered a leadership transfer
	transferBackoff   again.Backoff // grows when a write completes soon after triggering a transfer

	refusedAt time.Time     // when a write last failed
	refusals  again.Backoff // grows with each write that fails soon after the previous failure
}

// add records how long a disk write took, and updates the usual write time and the history of
// stalls.
func (t *writeTimes) add(c *Config, now time.Time, took time.Duration) {
	isFirst, isLong := now.Sub(t.stalled) >= backoffMemory, took >= worthMoving(c)
	if isFirst {
		t.stalls, t.transferBackoff = again.Backoff{}, again.Backoff{}
	}
	if took >= t.limit(c) {
		t.stalled = now
		if isLong && !isFirst {
			t.stalls.Fail()
		}
	}
	if t.hasCausedTransfer && isLong {
		t.transferBackoff.Reset()
	} else if t.hasCausedTransfer {
		t.transferBackoff.Fail()
	}
	if t.isOutdated(now) {
		t.usual = min(t.usual, took)
	}
	t.last, t.ended, t.hasCausedTransfer = took, now, false
	t.usual = min(max(took, t.usual/2), 2*max(t.usual, time.Millisecond))
}

// refuse records a failed write, and returns the pause before a probe. The pause keeps growing if
// the store fails again soon after a successful write. isNew is true if it has worked for a while.
func (t *writeTimes) refuse(now time.Time) (pause time.Duration, isNew bool) {
	if isNew = now.Sub(t.refusedAt) > 2*lastProbe; isNew {
		t.refusals.Reset()
	} else {
		t.refusals.Fail()
	}
	t.refusedAt = now
	return t.refusals.Delay(firstProbe, lastProbe), isNew
}

func (t *writeTimes) blameForTransfer() { t.hasCausedTransfer = true }

// isOutdated reports whether the disk was slow, but has had nothing to write for a long time.
func (t *writeTimes) isOutdated(now time.Time) bool {
	return !t.ended.IsZero() && health.IsSlownessOutdated(t.usual, now.Sub(t.ended))
}

// limit is how long a write may take before it counts as stalled.
func (t *writeTimes) limit(c *Config) time.Duration {
	return min(max(leastStall(c), stallFactor*t.usual), minHung)
}

// leastStall returns the minimum time after which a disk write counts as stalled. It is shorter
// than the time that followers need to detect a silent leader.
func leastStall(c *Config) time.Duration {
	return min(max(3*c.HeartbeatTimeout/10, minStall), maxStall)
}

// worthMoving returns how long a write must hang to justify the cost of a leader change.
func worthMoving(c *Config) time.Duration { return min(2*c.HeartbeatTimeout, minHung) }

// stallsAt returns when the write in flight will count as stalled, or the zero time if there is
// none.
func (w *writer) stallsAt(c *Config) time.Time {
	if w.inFlightBatch == nil {
		return time.Time{}
	}
	return w.since.Add(w.times.limit(c))
}

// leadershipDrawbacks returns, as flags, the reasons why this server should lead only if no better
// server can: AvoidLeadership is set, or its disk is slow.
func (w *writer) leadershipDrawbacks(conf *Config, now time.Time) (c Capabilities) {
	if conf.AvoidLeadership {
		c |= AvoidsLeadership
	}
	if conf.Coordinator != nil {
		return c | conf.Coordinator.leadershipDrawbacks()
	}
	stallsAt := w.stallsAt(conf)
	isStalled := !stallsAt.IsZero() && !now.Before(stallsAt)
	hasStalled := !w.times.stalled.IsZero() && now.Sub(w.times.stalled) < w.times.stalls.Delay(stallMemory, maxStallMemory)
	if isStalled || hasStalled || w.times.usual >= leastStall(conf) {
		c |= DiskStalls
	}
	return c
}

// isOvertakenBy reports whether a peer with the given match index has stored the entries that this
// writer is writing. If that write has no entries, the first entry after durable counts.
func (w *writer) isOvertakenBy(match, durable uint64) bool {
	return w.inFlightBatch != nil && match > durable && match >= w.inFlightBatch.last()
}
