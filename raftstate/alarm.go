package raftstate

import (
	"cmp"
	"strings"
	"time"
)

// This file decides when a server considers a timer due. Local times are durations on the server's
// monotonic clock.
//
// A timer (Tx.After) is replicated, and each server derives an alarm from it: its own deadline for
// the timer. A server that has seen the timer's log entry arrive measures the full delay itself.
// Any other server has inherited the timer, from a snapshot or a replay, and needs wall clocks:
// measuring anew would let restarts postpone the timer for ever.

const (
	// distrustedDelay is the part of a timer's delay that a server always measures on its monotonic
	// clock, whatever the wall clocks show.
	distrustedDelay = time.Minute

	// maxSkew is how long a timer waits beyond its delay for the wall clock to reach its deadline.
	// Without that wait, a job for 01:00 could see 00:59:59, and plan itself for 01:00 again.
	maxSkew = 5 * time.Second

	// maxJitter is how long a long timer waits for one that has an earlier deadline, but whose
	// entry was slower to arrive.
	maxJitter = time.Second

	// never is a delay of 146 years. Sums with it do not overflow.
	never = time.Duration(1 << 62)
)

// A lane identifies one of the queues in which a server keeps its alarms, the local deadlines of
// timers. An alarm that cannot fire yet delays only the later alarms of its own queue.
type lane uint8

const (
	shortLane     lane = iota // Timers of up to distrustedDelay that are newer than the start.
	longLane                  // Longer timers, whose entries were seen to arrive.
	inheritedLane             // Other timers, as from a snapshot or a replay.
	versionLane               // Due timers whose version the cluster cannot require yet.
	panicLane                 // Due timers whose commands have panicked in a dry run.
	keyLane                   // The timers that forget the keys of CallOnce.
	laneCount
)

// An alarm is one server's deadline for a replicated timer. Its times are local: durations on the
// server's monotonic clock. The server keeps its alarms in several sorted queues, called lanes.
type alarm struct {
	name  string
	timer *timer

	earliest time.Duration // No wall clock makes the alarm go off before this time.
	elapsed  time.Duration // By this time the full delay has certainly passed.
	due      time.Duration // The lane is sorted by this time; the alarm never goes off before it.

	trustsClock bool // The wall clock decides between earliest and elapsed.
	lane        lane
	place       int32 // The position in the lane, or taken.
}

// taken is the place of an alarm that is in no lane, because the leader is firing it.
const taken = -1

// newAlarm returns this server's deadline for a replicated timer of which it learns at the local
// time now, and chooses the queue (the lane) for it. entry says whether the server has received the
// timer's log entry soon after its creation, and by when.
func newAlarm(name string, t *timer, now time.Duration, entry arrival) *alarm {
	delay := min(t.Delay, never)
	// A timer from a snapshot or a replay may be old already. So the server measures at most
	// distrustedDelay itself (earliest), and trusts the wall clock from then until the full delay
	// has certainly passed (elapsed).
	a := &alarm{name: name, timer: t, earliest: now + min(delay, distrustedDelay), elapsed: now + delay}
	// The full delay can be counted from the entry's arrival, so no wall clock can shorten it.
	if entry.isSeen {
		a.earliest = max(a.earliest, min(now, entry.by)+delay)
		a.elapsed = a.earliest
	}
	a.trustsClock = a.earliest < a.elapsed
	switch {
	// The timer forgets a key of CallOnce.
	case strings.HasPrefix(name, oncePrefix):
		a.lane = keyLane
	// The timer depends on the wall clock, or is from a snapshot or a replay: this server has seen
	// neither its entry (isSeen) nor an earlier one (isMissed) arrive soon after its creation.
	case a.trustsClock || !entry.isSeen && !entry.isMissed:
		a.lane = inheritedLane
	case delay > distrustedDelay:
		a.lane = longLane
	default:
		a.lane = shortLane
	}
	return a
}

// plan converts the timer's wall-clock deadline to a.due, the monotonic time by which the alarm is
// sorted in its queue (lane). zero is what the wall clock showed at the monotonic time 0. An alarm
// that is sorted before it may fire (a.earliest) holds up those behind it, which keeps their order.
func (a *alarm) plan(zero time.Time) {
	switch deadline := a.timer.deadline().Sub(zero); {
	// These queues hold timers that were due, and that the leader has postponed.
	case a.lane == versionLane || a.lane == panicLane: // The alarm has gone off already.
	// The wall clock is more than maxSkew behind, too far to wait for. So the timer is due at
	// a.elapsed, when its delay has certainly passed.
	case deadline > a.elapsed+maxSkew:
		a.due = a.elapsed
	// Timers from a snapshot or a replay keep the order of their deadlines. So do long timers,
	// unless that would delay others by more than maxJitter.
	case a.lane == inheritedLane || a.lane == longLane && deadline >= a.earliest-maxJitter:
		a.due = deadline
	default:
		a.due = max(deadline, a.earliest)
	}
}

// A reading holds the values of a server's monotonic clock and wall clock at one moment. now is the
// local time: the monotonic time since the schedule of timers was created.
type reading struct {
	now  time.Duration
	zero time.Time     // What the wall clock would have shown at the local time 0.
	lag  time.Duration // How much the wall clock has fallen behind since deadlines were computed.
}

// goesOffAt returns the time on the monotonic clock from which the alarm's timer may fire, provided
// that no other alarm is ahead of it in its queue. If the wall clock has fallen behind since a.due
// was computed, the timer waits up to that much longer for its wall-clock deadline. The result is
// never before a.earliest, which no wall clock can move.
func (a *alarm) goesOffAt(r reading) time.Duration {
	return max(a.earliest, a.due, min(a.timer.deadline().Sub(r.zero), a.due+r.lag))
}

// precedes reports whether the timer of a fires before that of b. The deadlines on this server's
// monotonic clock decide. Ties go by the replicated wall-clock deadline, then by the log index that
// has set the timer, and then by name.
func (a *alarm) precedes(b *alarm) bool {
	if a.due != b.due {
		return a.due < b.due
	}
	if a.timer.Set == b.timer.Set && a.timer.Delay == b.timer.Delay {
		return a.name < b.name
	}
	return cmp.Or(a.timer.deadline().Compare(b.timer.deadline()), cmp.Compare(a.timer.Set, b.timer.Set)) < 0
}

// An alarmQueue is a heap of the local deadlines of timers, with the earliest on top.
type alarmQueue []*alarm

func (q alarmQueue) Len() int { return len(q) }

func (q alarmQueue) Less(i, j int) bool { return q[i].precedes(q[j]) }

// Swap exchanges two alarms, and updates the position in the heap that each of them records.
func (q alarmQueue) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].place, q[j].place = int32(i), int32(j)
}

// Push appends an alarm for package heap, and records its position in the alarm.
func (q *alarmQueue) Push(x any) {
	x.(*alarm).place = int32(len(*q))
	*q = append(*q, x.(*alarm))
}

// Pop removes the last alarm for package heap, and marks it as being in no queue (taken).
func (q *alarmQueue) Pop() any {
	last := len(*q) - 1
	popped := (*q)[last]
	(*q)[last], *q, popped.place = nil, (*q)[:last], taken
	return popped
}
