package progress

import (
	"time"

	"github.com/hashicorp/raft/internal/pacing"
)

// EarlyRetry decides when a leader repeats an overdue request on a new connection, although nothing
// proves that the old one is dead.
//
// A firewall that forgets a connection may swallow only the answer, which looks like a slow disk.
// Or it swallows a large request, which looks like a thin line. So the leader tries once if answers
// have been prompt until now. A needless attempt costs a dial, the bytes, and up to one more sync
// of the follower. Each attempt and each late answer therefore begins a pause without attempts,
// and the pause doubles with each attempt that has not helped.
//
// In two rare cases a needless attempt costs more. If the leader's uplink falls to about 1 Mbit/s
// under commands of 512 KiB, one is sent twice: that write takes 13 s instead of 5, and the leader
// may step down. And on a service's own transport, the attempt can take the only open connection
// from the heartbeats. If a slow sync coincides with dials of over half a second, the leader then
// steps down.
type EarlyRetry struct {
	carried     int           // the most bytes in flight since the last answer that was not prompt
	last        time.Duration // how long the last answer took
	isPending   bool          // an attempt has had no answer yet
	pausedUntil time.Time
	needless    pacing.Backoff
}

const (
	// The pause lasts between these multiples of the patience.
	shortestPause = 8
	longestPause  = 512

	// Repeated bytes compete with what is left of the first attempt, so no more than these count as
	// proven. Closing a pipeline stops its requests, but a single call can't be cancelled.
	maxProvenPiped  = 2 * RequestBytes
	maxProvenSingle = RequestBytes / 4
)

// Answered records the round trip of a request. bytes is how many bytes were in flight once it was
// sent. An answer is overdue after patience, and prompt within half of that.
func (e *EarlyRetry) Answered(now time.Time, took time.Duration, bytes int, patience time.Duration) {
	if took <= patience/2 {
		e.carried = max(e.carried, bytes)
	} else {
		e.carried = 0
	}
	// After a needless attempt, the answer still waits for the disk or the line.
	isAsQuickAsBefore := took <= 2*e.last+patience/50
	e.last = took
	switch {
	case e.isPending && isAsQuickAsBefore:
		e.needless.Reset()
	case e.isPending:
		e.needless.Fail()
	case took < patience:
		return
	}
	e.isPending = false
	e.pausedUntil = now.Add(e.needless.Delay(shortestPause*patience, longestPause*patience))
}

// Unproven returns how many of the given bytes the line has not shown that it can carry before an
// answer is overdue: those beyond twice what it has carried promptly. The leader gives them a second
// for each 16 KiB, so a first command of 64 KiB waits five seconds. isSingle says that the bytes
// travel in a single call.
func (e *EarlyRetry) Unproven(bytes int, isSingle bool) int {
	limit := maxProvenPiped
	if isSingle {
		limit = maxProvenSingle
	}
	return max(0, bytes-min(2*e.carried, limit))
}

// Begin reports whether an attempt is allowed now, and if so records it.
func (e *EarlyRetry) Begin(now time.Time) bool {
	if e.isPending || now.Before(e.pausedUntil) {
		return false
	}
	e.isPending = true
	return true
}
