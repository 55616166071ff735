package pacing

import (
	"container/list"
	"context"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxWork is how long a call should wait for the FSM at most, however patient its caller is.
	maxWork = 2 * time.Second

	// That limit leaves each server a share of the FSM, however long the others' backlog is, and
	// enough calls to fill the FSM's batches.
	leastShare   = maxWork / 8
	leastBatches = 4

	// A call passes only if it has this multiple of the time that the FSM needs to reach it.
	margin = 1.25

	// rivals is how many servers are taken to fill the room before the FSM at the same moment.
	rivals = 3
)

// Gate holds back one server's calls of Propose while its FSM is overloaded. Each call waits for
// that FSM, so the gate needs no word from the leader. Any goroutine may use it.
//
// The gate stands open until a call has missed its deadline behind the FSM, or the FSM is maxWork
// behind. An estimate alone would also fail healthy loads, so the first burst passes whole.
//
// From then on, calls pass in order while the FSM has less than maxWork. One that it would not reach
// in time steps aside, and passes only if there turns out to be time after all. The work is the
// present backlog at the FSM's full speed, and a batch counts as full. The calls' own latency would be
// no measure: it includes the network and half-empty batches, so a gate that went by it would keep
// itself closed. The gate opens again when no call has suffered or been held for maxWork.
type Gate struct {
	Indexes func() (applied, last uint64) // of the FSM and the log
	Batch   int                           // the most commands that the FSM takes at once

	isBypassed atomic.Bool

	mu        sync.Mutex
	speed     speed
	troubleAt time.Time // zero while the gate is open

	inside    int    // the calls that have passed and keep their places
	abandoned int    // those of them whose callers have gone
	expected  uint64 // the log's last index once the calls inside are in it

	line  list.List // of *waiter, the oldest first
	aside list.List // the newest first, since it has the most time left
}

// A waiter is a call that is held back.
type waiter struct {
	deadline time.Time // zero if there is none
	passed   chan struct{}
	in       *list.List // nil once the call has passed
	element  *list.Element
}

// BeginChunk records that the FSM begins to apply so many entries.
func (g *Gate) BeginChunk(entries int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.speed.begin(time.Now(), max(entries, g.Batch))
}

// EndChunk records that the FSM is done with those entries.
func (g *Gate) EndChunk() {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	g.speed.end(now)
	if applied, last := g.Indexes(); float64(above(applied, last))*g.speed.average() > maxWork.Seconds() {
		g.troubleAt = now
	}
	g.admit()
}

// Bypass lets all calls pass while isOn is true, for a server that refuses them anyway.
func (g *Gate) Bypass(isOn bool) {
	if g.isBypassed.Load() != isOn {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.isBypassed.Store(isOn)
		g.admit()
	}
}

// Enter waits until a call may pass, and returns false if ctx is done or stopping is closed first.
// A call that has passed must end with Leave or Abandon.
func (g *Gate) Enter(ctx context.Context, stopping <-chan struct{}) bool {
	w := g.arrive(ctx)
	if w == nil {
		return true
	}
	select {
	case <-w.passed:
		return true
	case <-ctx.Done():
	case <-stopping:
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if w.in == nil {
		g.inside--
	} else {
		w.in.Remove(w.element)
	}
	g.troubleAt = time.Now()
	g.admit()
	return false
}

// arrive lets a call pass, or returns its waiter.
func (g *Gate) arrive(ctx context.Context) *waiter {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.troubleAt.IsZero() && g.abandoned+g.line.Len()+g.aside.Len() == 0 && time.Since(g.troubleAt) > maxWork {
		g.troubleAt = time.Time{}
	}
	if g.troubleAt.IsZero() {
		g.inside++
		return nil
	}
	now := time.Now()
	deadline, _ := ctx.Deadline()
	if work := g.work(now); g.line.Len() == 0 && g.hasRoom(work) && g.isInTime(work, now, deadline) {
		g.pass()
		return nil
	}
	w := &waiter{deadline: deadline, passed: make(chan struct{}), in: &g.line}
	w.element = g.line.PushBack(w)
	g.admit()
	return w
}

func (g *Gate) pass() {
	g.inside++
	g.expected++
}

// Leave ends a call, unless it is abandoned.
func (g *Gate) Leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.inside--
	g.admit()
}

// Abandon ends a call whose caller has given up while the FSM was behind. The command keeps its
// place until release is called, which should be when the FSM has got past it.
func (g *Gate) Abandon(hasMissedDeadline bool) (release func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.abandoned++
	if hasMissedDeadline {
		g.troubleAt = time.Now()
	}
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.inside, g.abandoned = g.inside-1, g.abandoned-1
		if hasMissedDeadline {
			g.troubleAt = time.Now()
		}
		g.admit()
	}
}

// work returns the seconds that the FSM needs before it reaches one more call, with a margin. The
// calls that are not in the log yet count for the other servers too, which see the same room.
func (g *Gate) work(now time.Time) float64 {
	applied, last := g.Indexes()
	unlogged := min(above(last, g.expected), g.inside)
	g.expected = last + uint64(unlogged)
	return margin * float64(max(g.inside, above(applied, last)+rivals*unlogged)) * g.speed.cost(now)
}

// hasRoom reports whether maxWork allows one more call.
func (g *Gate) hasRoom(work float64) bool {
	lacksShare := g.inside < leastBatches*g.Batch || float64(g.inside)*g.speed.average() < leastShare.Seconds()
	return g.isBypassed.Load() || lacksShare || work <= maxWork.Seconds()
}

// isInTime reports whether a call would meet its deadline. It may try if no other has a place.
func (g *Gate) isInTime(work float64, now, deadline time.Time) bool {
	return g.isBypassed.Load() || deadline.IsZero() || g.inside == 0 || work <= deadline.Sub(now).Seconds()
}

// admit lets waiting calls pass while there is room: first the line, then those that stepped aside.
func (g *Gate) admit() {
	if g.line.Len()+g.aside.Len() == 0 {
		return
	}
	now := time.Now()
	for work := g.work(now); g.line.Len()+g.aside.Len() > 0 && g.hasRoom(work); work = g.work(now) {
		next := g.line.Front()
		if next == nil {
			next = g.aside.Front()
		}
		switch w := next.Value.(*waiter); {
		case g.isInTime(work, now, w.deadline):
			w.in.Remove(next)
			w.in, g.troubleAt = nil, now
			g.pass()
			close(w.passed)
		case w.in == &g.line:
			g.line.Remove(next)
			w.in, w.element = &g.aside, g.aside.PushFront(w)
		default:
			return
		}
	}
}
