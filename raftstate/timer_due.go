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
// chooses the timer's queue. now is the time on the monotonic clock. arrived has the arrival time
// of the timer's log entry, if the server has received that entry soon after its creation.
func newScheduledTimer(name string, t *timer, now time.Duration, arrived arrival) *scheduledTimer {
	delay := min(t.Delay, maxTimerDelay)
	// A timer from a snapshot or a replay may be old already. So the server measures at most
	// alwaysMeasuredDelay itself, and trusts the wall clock for the rest of the delay.
	st := &scheduledTimer{name: name, timer: t, notBefore: now + min(delay, alwaysMeasuredDelay), delayEndsBy: now + delay}
	// The full delay can be counted from the entry's arrival, so no wall clock can shorten it.
	if arrived.isRecorded {
		st.notBefore = max(st.notBefore, min(now, arrived.arrivedBy)+delay)
		st.delayEndsBy = st.notBefore
	}
	st.usesWallClock = st.notBefore < st.delayEndsBy
	switch {
	// The timer forgets a key of CallOnce.
	case strings.HasPrefix(name, keyExpiryPrefix):
		st.queue = keyExpiryQueue
	// The timer depends on the wall clock, or is from a snapshot or a replay: this server has
	// recorded the arrival of neither its entry nor an earlier one.
	case st.usesWallClock || !arrived.isRecorded && !arrived.hasEarlierRecord:
		st.queue = replayedTimerQueue
	case delay > alwaysMeasuredDelay:
		st.queue = longTimerQueue
	default:
		st.queue = shortTimerQueue
	}
	return st
}

// computeDueAt converts the timer's wall-clock deadline to st.dueAt, the monotonic time by which
// its queue is sorted. wallAtEpoch is the wall-clock time at the monotonic time 0. If dueAt is
// earlier than notBefore, the timer holds up those behind it, which keeps their order.
func (st *scheduledTimer) computeDueAt(wallAtEpoch time.Time) {
	switch deadline := st.timer.deadline().Sub(wallAtEpoch); {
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

// A clockReading holds the values of a server's monotonic clock and wall clock at one moment. The
// epoch is the creation of the server's schedule of timers.
type clockReading struct {
	now          time.Duration // The monotonic time since the epoch.
	wallAtEpoch  time.Time     // The wall-clock time at the epoch, as this reading implies.
	wallClockLag time.Duration // How far the wall clock fell behind since deadlines were computed.
}

// firesAt returns the monotonic time from which the timer may fire, once it is first in its queue.
// If the wall clock has fallen behind since st.dueAt was computed, the timer waits up to that much
// longer for its wall-clock deadline.
func (st *scheduledTimer) firesAt(clocks clockReading) time.Duration {
	wallDeadline := st.timer.deadline().Sub(clocks.wallAtEpoch)
	return max(st.notBefore, st.dueAt, min(wallDeadline, st.dueAt+clocks.wallClockLag))
}

// firesBefore reports whether st fires before other. The deadlines on this server's monotonic clock
// decide. Ties go by the replicated wall-clock deadline, then by the log index that has set the
// timer, and then by name.
func (st *scheduledTimer) firesBefore(other *scheduledTimer) bool {
	if st.dueAt != other.dueAt {
		return st.dueAt < other.dueAt
	}
	if st.timer.Set == other.timer.Set && st.timer.Delay == other.timer.Delay {
		return st.name < other.name
	}
	return cmp.Or(st.timer.deadline().Compare(other.timer.deadline()), cmp.Compare(st.timer.Set, other.timer.Set)) < 0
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
