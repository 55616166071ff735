package raftstate

import (
	"cmp"
	"strings"
	"time"
)

// This file decides when a server considers a timer due. Local times are durations on the server's
// monotonic clock.
//
// A timer (Tx.After) is replicated, and each server derives its own deadline for it, in a
// scheduledTimer. A server that has seen the timer's log entry arrive measures the full delay
// itself. Any other server has the timer from a snapshot or a replay, and needs wall clocks:
// measuring anew would let restarts postpone the timer for ever.

const (
	// alwaysMeasuredDelay is the part of a timer's delay that a server always measures on its
	// monotonic clock, whatever the wall clocks show.
	alwaysMeasuredDelay = time.Minute

	// maxClockSkew is how long a timer waits beyond its delay for the wall clock to reach its
	// deadline. Without that wait, a job for 01:00 could see 00:59:59, and plan itself for 01:00
	// again.
	maxClockSkew = 5 * time.Second

	// maxArrivalJitter is how long a long timer waits for one that has an earlier deadline, but
	// whose entry was slower to arrive.
	maxArrivalJitter = time.Second

	// maxTimerDelay caps delays at 146 years, so that sums with them do not overflow.
	maxTimerDelay = time.Duration(1 << 62)
)

// A queueID identifies one of the queues in which a server keeps its scheduled timers. A timer that
// cannot fire yet delays only the later timers of its own queue.
type queueID uint8

const (
	shortTimerQueue    queueID = iota // Timers of up to alwaysMeasuredDelay, set since the start.
	longTimerQueue                    // Longer timers, whose entries were seen to arrive.
	replayedTimerQueue                // Other timers, as from a snapshot or a replay.
	versionWaitQueue                  // Due timers whose version the cluster cannot require yet.
	panicRetryQueue                   // Due timers whose commands have panicked in a dry run.
	keyExpiryQueue                    // The timers that forget the keys of CallOnce.
	queueCount
)

// A scheduledTimer is a replicated timer with this server's own deadline for it. Its times are on
// the monotonic clock, counted from the creation of the server's schedule.
type scheduledTimer struct {
	name  string
	timer *timer

	notBefore   time.Duration // No wall clock makes the timer fire before this time.
	delayEndsBy time.Duration // By this time the full delay has certainly passed.
	dueAt       time.Duration // The queue's sort key. The timer never fires before this time.

	usesWallClock bool // The wall clock picks the time between notBefore and delayEndsBy.
	queue         queueID
	heapIndex     int32 // The position in the queue, or notQueued.
}

// notQueued is the heapIndex of a timer that the leader has removed from its queue to fire it.
const notQueued = -1

// newScheduledTimer computes the bounds of this server's deadline for a replicated timer, and
// chooses the timer's queue. now is the time on the monotonic clock. arrived says when the server
// received the log entry that set the timer, if that is known.
func newScheduledTimer(name string, t *timer, now time.Duration, arrived arrival) *scheduledTimer {
	delay := min(t.Delay, maxTimerDelay)
	// A timer from a snapshot or a replay may be old already. The server therefore waits only for
	// alwaysMeasuredDelay on its monotonic clock, and trusts the wall clock for the rest.
	scheduled := &scheduledTimer{name: name, timer: t, notBefore: now + min(delay, alwaysMeasuredDelay), delayEndsBy: now + delay}
	// With a known arrival, the whole delay counts from then, and no wall clock can shorten it.
	if arrived.isRecorded {
		scheduled.notBefore = max(scheduled.notBefore, min(now, arrived.arrivedBy)+delay)
		scheduled.delayEndsBy = scheduled.notBefore
	}
	scheduled.usesWallClock = scheduled.notBefore < scheduled.delayEndsBy
	isFromSnapshotOrReplay := !arrived.isRecorded && !arrived.followsRecordedEntry
	switch {
	// The timer deletes an expired idempotency key of CallOnce.
	case strings.HasPrefix(name, keyExpiryPrefix):
		scheduled.queue = keyExpiryQueue
	case scheduled.usesWallClock || isFromSnapshotOrReplay:
		scheduled.queue = replayedTimerQueue
	case delay > alwaysMeasuredDelay:
		scheduled.queue = longTimerQueue
	default:
		scheduled.queue = shortTimerQueue
	}
	return scheduled
}

// computeDueAt sets st.dueAt, the monotonic time by which the timer's queue is sorted, from the
// timer's wall-clock deadline. wallClockAtZero is the wall-clock time at the monotonic time 0.
//
// dueAt may be earlier than st.notBefore, before which the timer must not fire. The timer then
// holds up the rest of its queue, which keeps the timers in order.
func (st *scheduledTimer) computeDueAt(wallClockAtZero time.Time) {
	switch deadline := st.timer.wallClockDeadline().Sub(wallClockAtZero); {
	// The timer was due already, and the leader has postponed it. Its dueAt stays.
	case st.queue == versionWaitQueue || st.queue == panicRetryQueue:
	// The wall clock is more than maxClockSkew behind, which is too far to wait for.
	case deadline > st.delayEndsBy+maxClockSkew:
		st.dueAt = st.delayEndsBy
	// Timers from a snapshot or a replay keep the order of their deadlines. So do long timers,
	// unless that would delay others by more than maxArrivalJitter.
	case st.queue == replayedTimerQueue || st.queue == longTimerQueue && deadline >= st.notBefore-maxArrivalJitter:
		st.dueAt = deadline
	default:
		st.dueAt = max(deadline, st.notBefore)
	}
}

// A clockReading holds the values of a server's monotonic clock and wall clock at one moment.
// Monotonic times count from the creation of the server's schedule of timers.
type clockReading struct {
	now             time.Duration // The monotonic time.
	wallClockAtZero time.Time     // The wall-clock time at the monotonic time 0.
	wallClockLag    time.Duration // How far the wall clock fell back since deadlines were set.
}

// earliestFireTime returns the monotonic time from which the timer may fire, once it is first in
// its queue. If the wall clock has fallen behind since st.dueAt was computed, the timer waits up to
// that much longer for its wall-clock deadline.
func (st *scheduledTimer) earliestFireTime(clocks clockReading) time.Duration {
	wallDeadline := st.timer.wallClockDeadline().Sub(clocks.wallClockAtZero)
	dueAtAfterLag := min(wallDeadline, st.dueAt+clocks.wallClockLag)
	return max(st.notBefore, st.dueAt, dueAtAfterLag)
}

// firesBefore reports whether st fires before other. The deadlines on this server's monotonic clock
// decide. Ties go by the replicated wall-clock deadline, then by the log index that has set the
// timer, and then by name.
func (st *scheduledTimer) firesBefore(other *scheduledTimer) bool {
	if st.dueAt != other.dueAt {
		return st.dueAt < other.dueAt
	}
	// Timers that one entry has set with the same delay have the same wall-clock deadline.
	if st.timer.Set == other.timer.Set && st.timer.Delay == other.timer.Delay {
		return st.name < other.name
	}
	return cmp.Or(st.timer.wallClockDeadline().Compare(other.timer.wallClockDeadline()), cmp.Compare(st.timer.Set, other.timer.Set)) < 0
}

// A timerHeap is a heap of scheduled timers, with the earliest deadline on top.
type timerHeap []*scheduledTimer

func (q timerHeap) Len() int { return len(q) }

func (q timerHeap) Less(i, j int) bool { return q[i].firesBefore(q[j]) }

// Swap exchanges two timers, and updates their heap indexes.
func (q timerHeap) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].heapIndex, q[j].heapIndex = int32(i), int32(j)
}

// Push appends a timer for package heap, and sets its heap index.
func (q *timerHeap) Push(x any) {
	x.(*scheduledTimer).heapIndex = int32(len(*q))
	*q = append(*q, x.(*scheduledTimer))
}

// Pop removes the last timer for package heap, and marks it as not queued.
func (q *timerHeap) Pop() any {
	last := len(*q) - 1
	popped := (*q)[last]
	(*q)[last], *q, popped.heapIndex = nil, (*q)[:last], notQueued
	return popped
}
