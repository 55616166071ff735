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

// A queueID identifies one of the queues in which a server keeps its pending timers. A queue fires
// in order, and its first timer can hold up the rest. For example, a timer from a snapshot waits
// for up to a minute after it was loaded, even if its deadline has passed. Separate queues keep
// such a wait, or a backlog, from delaying timers of another kind.
//
// newScheduledTimer chooses the queue: there is one each for short timers, long timers, timers from
// a snapshot or a replay, and the expiry of CallOnce's keys. The leader moves a due timer to one of
// two further queues if its command panics, or needs a version that some server may lack.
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

	// notBefore is the end of the wait that this server measures itself, so that a wrong wall clock
	// cannot make the timer fire at once.
	notBefore time.Duration

	// delayEndsBy is the latest time at which the timer's delay can end. It is later than notBefore
	// only for a long timer whose age the server does not know, as one from a snapshot.
	delayEndsBy time.Duration

	// dueAt sorts the queue. It is usually the timer's wall-clock deadline, converted to monotonic
	// time, and may be earlier than notBefore. The timer fires only once both times have passed.
	dueAt time.Duration

	usesWallClock bool // The wall clock picks the time between notBefore and delayEndsBy.
	queue         queueID
	heapIndex     int32 // The position in the queue, or notQueued.
}

// notQueued is the heapIndex of a timer that the leader has removed from its queue to fire it.
const notQueued = -1

// newScheduledTimer computes the bounds of this server's deadline for a replicated timer, and
// chooses the timer's queue. now is the time on the monotonic clock. arrived says when the server
// received the log entry that set the timer, if that is known.
//
// A timer that has to wait holds up the rest of its queue. One from a snapshot or a replay may do
// so for a minute, and a long one for a second. Each of these kinds therefore has its own queue,
// and does not delay the short timers that were just set.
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
	// An entry without a known arrival is not from the replay at the server's start if the server
	// has seen an earlier entry arrive. It has only reached the server late.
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

// computeDueAt sets st.dueAt, the monotonic time by which the timer's queue is sorted.
// wallClockAtZero is the wall-clock time at the monotonic time 0.
//
// The timer has a replicated wall-clock deadline, which gives the same order on all servers but
// depends on correct clocks. This server has also measured two bounds of its own: the timer must
// not fire before st.notBefore, and its delay has certainly passed at st.delayEndsBy. dueAt is the
// deadline, unless that is too far outside these bounds.
func (st *scheduledTimer) computeDueAt(wallClockAtZero time.Time) {
	deadline := st.timer.wallClockDeadline().Sub(wallClockAtZero)
	switch {
	// The timer was due already, and the leader has postponed it because its command cannot run
	// yet. Its dueAt stays.
	case st.queue == versionWaitQueue || st.queue == panicRetryQueue:
	// The deadline is well after the end of the delay, so this server's wall clock is behind that
	// of the leader which set the timer. The difference is too large to wait for.
	case deadline > st.delayEndsBy+maxClockSkew:
		st.dueAt = st.delayEndsBy
	// These timers keep the order of their deadlines, even if a deadline is before notBefore. The
	// timer then holds up the rest of its queue until notBefore. That is always accepted for timers
	// from a snapshot or a replay. For other timers of more than a minute it is accepted up to
	// maxArrivalJitter, which allows for a log entry that was slow to reach this server.
	case st.queue == replayedTimerQueue || st.queue == longTimerQueue && deadline >= st.notBefore-maxArrivalJitter:
		st.dueAt = deadline
	default:
		// Any other timer is sorted by the time at which it can fire, and so holds up no other.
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
// its queue. Two times must have passed: st.notBefore, the end of the wait that this server
// measures itself, and st.dueAt, which stands for the timer's wall-clock deadline.
func (st *scheduledTimer) earliestFireTime(clocks clockReading) time.Duration {
	// The dueAt of all timers was converted to monotonic time with one earlier reading of the wall
	// clock, and that clock has since fallen back by wallClockLag. Convert the deadline again with
	// the current reading, and wait for it, but for no more than that lag beyond dueAt.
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
