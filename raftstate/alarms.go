package raftstate

import (
	"container/heap"
	"sync"
	"time"
	"weak"
)

// alarms is one server's schedule of the replicated timers. It has an alarm, a deadline on the
// monotonic clock (a local time), for each timer. Every server keeps the schedule, so that a
// change of the leader delays no timer. The schedule has a goroutine only while a timer is due.
type alarms struct {
	epoch    time.Time                     // The local time 0.
	wall     func(now time.Time) time.Time // The wall clock, without a monotonic reading.
	changed  chan struct{}                 // The channel gets a token when the schedule changes.
	arrivals arrivals                      // The times at which recent log entries were received.

	mu        sync.Mutex
	lanes     [laneCount]alarmQueue // One sorted queue for each class of timers.
	byName    map[string]*alarm
	zero      time.Time   // The wall clock at the local time 0, as all deadlines assume it.
	trusting  int         // The number of alarms that a jump of the wall clock can make due.
	clock     *time.Timer // The Go timer for the next alarm.
	ring      func()      // The handler of due timers; nil before the node runs and after it stops.
	isRinging bool        // A call of ring is running.
}

const (
	// maxDrift is how far the wall clock may move against the local time before all alarms are
	// planned anew.
	maxDrift = 100 * time.Millisecond

	// clockCheck is how soon a schedule notices that the wall clock was set forward.
	clockCheck = 5 * time.Second
)

// newAlarms returns an empty schedule of timers, whose monotonic times count from now.
func newAlarms() *alarms {
	return &alarms{epoch: time.Now(), wall: time.Time.UTC, changed: make(chan struct{}, 1), byName: map[string]*alarm{}}
}

// setRing sets the function that is called when a timer may be due. A nil ring stops those calls.
// Calls of ring do not overlap, and each should last until no timer is due.
func (a *alarms) setRing(ring func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ring = ring
	// Start or stop the Go timer for the next deadline.
	a.arm(a.read())
}

// change updates the schedule for the timers that the log entry at index has set or cancelled. It
// then resets the Go timer that waits for the next deadline.
func (a *alarms) change(index uint64, changes []timerChange) {
	if len(changes) == 0 {
		return
	}
	// A delay counts from the time at which this server has received the entry, if that is known.
	entry := a.arrivals.of(index)
	a.mu.Lock()
	defer a.mu.Unlock()
	r := a.read()
	for _, c := range changes {
		if old := a.byName[c.name]; old != nil {
			a.remove(old)
		}
		if c.timer != nil {
			a.add(newAlarm(c.name, c.timer, r.now, entry))
		}
	}
	a.arm(r)
}

// reset replaces this server's schedule with the timers of a snapshot, and resets the Go timer that
// waits for the next deadline. The server has not seen these timers' log entries arrive, and so
// cannot count their delays from then.
func (a *alarms) reset(timers Map[string, timer]) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.lanes, a.byName, a.trusting = [laneCount]alarmQueue{}, make(map[string]*alarm, timers.Len()), 0
	now := a.read().now
	for name, t := range timers.tree.All {
		a.add(newAlarm(name, t, now, arrival{}))
	}
	a.arm(a.read())
}

// add puts a new alarm, the local deadline of a timer, into the schedule. The caller holds the
// lock.
func (a *alarms) add(added *alarm) {
	a.byName[added.name] = added
	// While any alarm depends on the wall clock, the schedule checks that clock regularly.
	if added.trustsClock {
		a.trusting++
	}
	a.enqueue(added)
}

// enqueue computes an alarm's local deadline, and inserts the alarm into its queue. The caller
// holds the lock.
func (a *alarms) enqueue(added *alarm) {
	added.plan(a.zero)
	heap.Push(&a.lanes[added.lane], added)
}

// remove deletes an alarm, the local deadline of a timer, from the schedule and from the count of
// the alarms that depend on the wall clock. The caller holds the lock.
func (a *alarms) remove(old *alarm) {
	delete(a.byName, old.name)
	if old.trustsClock {
		a.trusting--
	}
	// An alarm that the leader has taken out to fire it is in no queue.
	if old.place != taken {
		heap.Remove(&a.lanes[old.lane], int(old.place))
	}
}

// read reads the monotonic clock and the wall clock. If they have moved apart by more than
// maxDrift, as when the wall clock is set, read first recomputes the local deadlines of all timers,
// and sorts their queues again. The caller holds the lock.
func (a *alarms) read() reading {
	t := time.Now()
	now := t.Sub(a.epoch)
	// zero is the wall-clock time of the schedule's creation. It moves only if the clocks diverge.
	zero := a.wall(t).Add(-now)
	if zero.Sub(a.zero).Abs() > maxDrift {
		a.zero = zero
		for l := range a.lanes {
			for _, planned := range a.lanes[l] {
				planned.plan(zero)
			}
			heap.Init(&a.lanes[l])
		}
	}
	// The last value is how far the wall clock has fallen behind since the deadlines were computed.
	return reading{now, zero, max(a.zero.Sub(zero), 0)}
}

// anyLane is the filter that accepts every queue of timers.
func anyLane(lane) bool { return true }

// first returns the alarm of the timer that fires next, and its time on the monotonic clock, given
// the clock values r. It looks only at the queues (lanes) for which isOpen is true, and returns nil
// if those are empty. The caller holds the lock.
func (a *alarms) first(r reading, isOpen func(lane) bool) (first *alarm, at time.Duration) {
	for l, queue := range a.lanes {
		if len(queue) == 0 || !isOpen(lane(l)) {
			continue
		}
		if t := queue[0].goesOffAt(r); first == nil || t < at || t == at && queue[0].precedes(first) {
			first, at = queue[0], t
		}
	}
	return first, at
}

// look reads the clocks, and reports whether a timer is due.
func (a *alarms) look() (r reading, isDue bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	r = a.read()
	first, at := a.first(r, anyLane)
	return r, first != nil && at <= r.now
}

// take removes and returns the next alarm that was due at the reading r, among the queues for which
// isOpen is true. It returns nil if none was due. The caller may change the alarm, and must pass it
// to putBack.
func (a *alarms) take(r reading, isOpen func(lane) bool) *alarm {
	a.mu.Lock()
	defer a.mu.Unlock()
	if first, at := a.first(r, isOpen); first != nil && at <= r.now {
		return heap.Pop(&a.lanes[first.lane]).(*alarm)
	}
	return nil
}

// putBack returns alarms that take has removed to their queues, unless their timers have since
// fired, or were cancelled or replaced.
func (a *alarms) putBack(returned []*alarm) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, r := range returned {
		if a.byName[r.name] == r {
			a.enqueue(r)
		}
	}
}

// arm sets the Go timer a.clock to the time of the next alarm. While the handler a.ring runs, arm
// only tells it that the schedule has changed. The caller holds the lock.
func (a *alarms) arm(r reading) {
	if a.isRinging {
		select {
		case a.changed <- struct{}{}:
		default:
		}
		return
	}
	first, at := a.first(r, anyLane)
	wait := at - r.now
	// If any alarm depends on the wall clock, wake up in time to notice that it was set forward.
	if a.trusting > 0 {
		wait = min(wait, clockCheck)
	}
	switch {
	case a.ring == nil || first == nil:
		if a.clock != nil {
			a.clock.Stop()
		}
	case a.clock != nil:
		a.clock.Reset(wait)
	default:
		self := weak.Make(a) // The clock must not keep the state of a stopped node in memory.
		a.clock = time.AfterFunc(wait, func() {
			if a := self.Value(); a != nil {
				a.goOff()
			}
		})
	}
}

// goOff runs when the Go timer a.clock expires. It calls the handler of due timers, unless that
// runs already, and then sets a.clock to the next alarm.
func (a *alarms) goOff() {
	a.mu.Lock()
	ring := a.ring
	if ring == nil || a.isRinging {
		a.mu.Unlock()
		return
	}
	a.isRinging = true
	a.mu.Unlock()

	ring()

	a.mu.Lock()
	defer a.mu.Unlock()
	a.isRinging = false
	a.arm(a.read())
}
