package raftstate

import (
	"cmp"
	"container/heap"
	"math"
	"sync"
	"time"
	"weak"
)

// alarms is one server's schedule of the replicated timers, on its own monotonic clock. Every
// server keeps the schedule, so that a change of the leader delays no timer. The schedule has a
// goroutine only while a timer is due.
type alarms struct {
	epoch   time.Time
	changed chan struct{} // The channel gets a token when the schedule changes.

	mu        sync.Mutex
	queue     alarmQueue
	byName    map[string]*alarm
	clock     *time.Timer
	ring      func() // The handler of due timers; nil before the node runs and after it stops.
	isRinging bool
}

// An alarm is the local deadline of a timer.
type alarm struct {
	name  string
	timer *timer
	due   time.Duration // The time since the epoch.
	place int           // The position in the queue.
}

// distrustedDelay is the part of a timer's delay for which a server does not trust wall clocks.
const distrustedDelay = time.Minute

// wait returns how long a server waits for a timer of which it learns at the time now. Waiting for
// the whole delay would let restarts postpone a long timer for ever. Waiting until At plus Delay
// would let a wrong clock end a lease early.
func (t *timer) wait(now time.Time) time.Duration {
	return min(t.Delay, max(t.At.Add(t.Delay).Sub(now), distrustedDelay))
}

func newAlarms() *alarms {
	return &alarms{epoch: time.Now(), changed: make(chan struct{}, 1), byName: map[string]*alarm{}}
}

// setRing sets the function that is called when a timer is due, or stops the clock if ring is nil.
// Calls of ring do not overlap, and each should last until no timer is due.
func (a *alarms) setRing(ring func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ring = ring
	a.arm()
}

// change follows the changes that one entry has made to the timers.
func (a *alarms) change(changes []timerChange) {
	if len(changes) == 0 {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	now := time.Now()
	for _, c := range changes {
		if old := a.byName[c.name]; old != nil {
			heap.Remove(&a.queue, old.place)
			delete(a.byName, c.name)
		}
		if c.timer != nil {
			a.add(c.name, c.timer, now)
		}
	}
	a.arm()
}

// reset replaces the schedule with the timers of a snapshot.
func (a *alarms) reset(timers Map[string, timer]) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.queue, a.byName = nil, make(map[string]*alarm, timers.Len())
	now := time.Now()
	for name, t := range timers.tree.All {
		a.add(name, t, now)
	}
	a.arm()
}

func (a *alarms) add(name string, t *timer, now time.Time) {
	elapsed := now.Sub(a.epoch)
	added := &alarm{name: name, timer: t, due: elapsed + min(t.wait(now), math.MaxInt64-elapsed)}
	a.byName[name] = added
	heap.Push(&a.queue, added)
}

// due returns the first timers that are due, in order, but no more than limit. They stay in the
// schedule until their entries are applied.
func (a *alarms) due(limit int) (due []*alarm) {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := time.Since(a.epoch)
	for len(due) < limit && len(a.queue) > 0 && a.queue[0].due <= now {
		due = append(due, heap.Pop(&a.queue).(*alarm))
	}
	for _, popped := range due {
		heap.Push(&a.queue, popped)
	}
	return due
}

// postpone makes a due alarm due again after the delay d, unless its timer is over.
func (a *alarms) postpone(due *alarm, d time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.byName[due.name] == due {
		due.due = time.Since(a.epoch) + d
		heap.Fix(&a.queue, due.place)
	}
}

// arm sets the clock to the first alarm, or tells a running call of ring to look again. The caller
// holds the lock.
func (a *alarms) arm() {
	switch {
	case a.isRinging:
		select {
		case a.changed <- struct{}{}:
		default:
		}
	case a.ring == nil || len(a.queue) == 0:
		if a.clock != nil {
			a.clock.Stop()
		}
	case a.clock != nil:
		a.clock.Reset(a.queue[0].due - time.Since(a.epoch))
	default:
		self := weak.Make(a) // A distant timer must not keep the state of a stopped node in memory.
		a.clock = time.AfterFunc(a.queue[0].due-time.Since(a.epoch), func() {
			if a := self.Value(); a != nil {
				a.goOff()
			}
		})
	}
}

// goOff calls ring, and then sets the clock again.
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
	a.arm()
}

// An alarmQueue is a heap with the earliest alarm on top. Alarms with the same local deadline, such
// as the overdue ones of a snapshot, are in the order of their replicated deadlines.
type alarmQueue []*alarm

func (q alarmQueue) Len() int { return len(q) }

func (q alarmQueue) Less(i, j int) bool {
	if q[i].due != q[j].due {
		return q[i].due < q[j].due
	}
	a, b := q[i].timer, q[j].timer
	if a.Set == b.Set && a.Delay == b.Delay {
		return q[i].name < q[j].name
	}
	return cmp.Or(a.At.Add(a.Delay).Compare(b.At.Add(b.Delay)), cmp.Compare(a.Set, b.Set)) < 0
}

func (q alarmQueue) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].place, q[j].place = i, j
}

func (q *alarmQueue) Push(x any) {
	x.(*alarm).place = len(*q)
	*q = append(*q, x.(*alarm))
}

func (q *alarmQueue) Pop() any {
	last := len(*q) - 1
	popped := (*q)[last]
	(*q)[last], *q = nil, (*q)[:last]
	return popped
}
