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

	// averagedCalls is about how many calls the server's share of the FSM rests on.
	averagedCalls = 32
)

// Gate holds back one server's calls of Propose while its FSM is overloaded. Each call waits for
// that FSM, so the gate needs no word from the leader. Any goroutine may use it.
//
// The gate stands open until a call has missed its deadline behind the FSM, or has found maxWork
// before it. An estimate alone would also fail healthy loads, so the first burst passes whole.
//
// From then on, calls pass in order while the FSM has less than maxWork. One that it would not reach
// in time steps aside, and passes only if there turns out to be time after all. The work is the calls
// in flight, and as many of other servers as have come with the recent ones, at the FSM's full speed.
// The calls' own latency would be no measure: it includes the network and half-empty batches, so a
// gate that went by it would keep itself closed. The gate opens again when no call has suffered or
// been held for maxWork.
type Gate struct {
	Applied *atomic.Uint64 // the FSM's applied index
	Batch   int            // the most commands that the FSM takes at once

	isBypassed atomic.Bool

	mu        sync.Mutex
	speed     speed
	troubleAt time.Time // zero while the gate is open

	inside    int // the calls that have passed and keep their places
	abandoned int // those of them whose callers have gone
	recent    sums

	line  list.List // of *waiter, the oldest first
	aside list.List // the newest first, since it has the most time left
}

// sums describe the recent calls, each weighted by how recent it is.
type sums struct {
	calls   float64
	places  float64 // how many calls were inside when a call had passed
	applied float64 // how many entries the FSM then applied until the call ended
}

// A Pass records the moment at which a call has passed the gate.
type Pass struct {
	applied uint64
	place   int
}

// A waiter is a call that is held back.
type waiter struct {
	deadline time.Time // zero if there is none
	passed   chan Pass
	in       *list.List
	element  *list.Element
}

// BeginChunk records that the FSM begins to apply so many entries.
func (g *Gate) BeginChunk(entries int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.speed.begin(time.Now(), entries)
}

// EndChunk records that the FSM is done with those entries.
func (g *Gate) EndChunk() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.speed.end(time.Now())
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
// A call that has passed must end with Succeed, Fail or Abandon.
func (g *Gate) Enter(ctx context.Context, stopping <-chan struct{}) (Pass, bool) {
	pass, w := g.arrive(ctx)
	if w == nil {
		return pass, true
	}
	select {
	case pass := <-w.passed:
		return pass, true
	case <-ctx.Done():
	case <-stopping:
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(w.passed) > 0 {
		g.inside--
	} else {
		w.in.Remove(w.element)
	}
	g.noteTrouble()
	g.admit()
	return Pass{}, false
}

// arrive lets a call pass, or returns its waiter.
func (g *Gate) arrive(ctx context.Context) (Pass, *waiter) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.troubleAt.IsZero() {
		return g.pass(), nil
	}
	now := time.Now()
	if g.abandoned+g.line.Len()+g.aside.Len() == 0 && now.Sub(g.troubleAt) > maxWork {
		g.troubleAt = time.Time{}
		return g.pass(), nil
	}
	deadline, _ := ctx.Deadline()
	if cost := g.speed.cost(now, g.Batch); g.line.Len() == 0 && g.hasRoom(cost) && g.isInTime(cost, now, deadline) {
		return g.pass(), nil
	}
	w := &waiter{deadline: deadline, passed: make(chan Pass, 1), in: &g.line}
	w.element = g.line.PushBack(w)
	g.admit()
	return Pass{}, w
}

func (g *Gate) pass() Pass {
	g.inside++
	return Pass{g.Applied.Load(), g.inside}
}

func (g *Gate) noteTrouble() {
	if g.troubleAt.IsZero() {
		g.speed.quickest = 0 // the FSM may have turned slow
	}
	g.troubleAt = time.Now()
}

// record adds a call whose entry is at most at index to the recent ones. It reports whether the call
// had more than maxWork before it.
func (g *Gate) record(p Pass, index uint64) bool {
	const kept = 1 - 1.0/averagedCalls
	r, entries := g.recent, float64(above(p.applied, index))
	g.recent = sums{kept*r.calls + 1, kept*r.places + float64(p.place), kept*r.applied + entries}
	return entries*g.speed.costIn(g.speed.average, g.Batch) > maxWork.Seconds()
}

// Succeed ends a call whose command the FSM has applied.
func (g *Gate) Succeed(p Pass) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.record(p, g.Applied.Load()) {
		g.noteTrouble()
	}
	g.inside--
	g.admit()
}

// Fail ends a call whose failure says nothing about the FSM.
func (g *Gate) Fail() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.inside--
	g.admit()
}

// Abandon ends a call whose caller has given up while the FSM was behind the commit index. The
// command keeps its place until release is called, which should be when the FSM has reached that index.
func (g *Gate) Abandon(p Pass, commit uint64, hasMissedDeadline bool) (release func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	isTrouble := g.record(p, commit) || hasMissedDeadline
	if isTrouble {
		g.noteTrouble()
	}
	g.abandoned++
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.inside, g.abandoned = g.inside-1, g.abandoned-1
		if isTrouble {
			g.noteTrouble()
		}
		g.admit()
	}
}

// ahead returns how many entries the FSM would apply before the next call, with a margin.
func (g *Gate) ahead() float64 {
	ofAllServers := 1.0
	if g.recent.applied > g.recent.places {
		ofAllServers = g.recent.applied / g.recent.places
	}
	return margin * ofAllServers * float64(g.inside)
}

// hasRoom reports whether maxWork allows one more call, if a command costs so many seconds.
func (g *Gate) hasRoom(cost float64) bool {
	lacksShare := g.inside < leastBatches*g.Batch || float64(g.inside)*cost < leastShare.Seconds()
	return g.isBypassed.Load() || lacksShare || g.ahead()*cost <= maxWork.Seconds()
}

// isInTime reports whether a call would meet its deadline. Even if few of this server's calls are
// inside, it waits for as many entries as the recent ones did. A lone call finds out if that holds.
func (g *Gate) isInTime(cost float64, now, deadline time.Time) bool {
	usual := g.recent.applied / max(g.recent.calls, 1)
	return g.isBypassed.Load() || deadline.IsZero() || g.inside == 0 || max(g.ahead(), usual)*cost <= deadline.Sub(now).Seconds()
}

// admit lets waiting calls pass while there is room: first the line, then those that stepped aside.
func (g *Gate) admit() {
	if g.line.Len()+g.aside.Len() == 0 {
		return
	}
	now := time.Now()
	for cost := g.speed.cost(now, g.Batch); g.line.Len()+g.aside.Len() > 0 && g.hasRoom(cost); {
		next := g.line.Front()
		if next == nil {
			next = g.aside.Front()
		}
		switch w := next.Value.(*waiter); {
		case g.isInTime(cost, now, w.deadline):
			w.in.Remove(next)
			w.passed <- g.pass()
			g.troubleAt = now
		case w.in == &g.line:
			g.line.Remove(next)
			w.in, w.element = &g.aside, g.aside.PushFront(w)
		default:
			return
		}
	}
}
