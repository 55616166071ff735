package overload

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

	// A call passes only if it has this multiple of the time that it is expected to take.
	margin = 1.25

	// averagedCalls is about how many calls the expectation rests on.
	averagedCalls = 32

	// A call's time counts up to this multiple of the time for which the FSM has worked meanwhile.
	// The rest went to the network or an election, which holding calls back would not shorten.
	idleFactor = 4
)

// Gate holds back one server's calls of Propose while its FSM is overloaded. Each call waits for
// that FSM, so the gate needs no word from the leader. Any goroutine may use it.
//
// The gate stands open until a call has really suffered: its caller has given up, or has waited for
// maxWork, while the FSM was busy. An estimate alone would also fail healthy loads, since commands
// differ in cost and a batch may cost no more than one command. So the first burst passes whole.
//
// From then on, the gate limits the calls in flight, as a delay-based congestion window does. It
// expects a call to take as long for each call ahead of it as the recent ones did. Calls pass in
// order while that is within maxWork. One that would miss its deadline steps aside, and passes only
// if there turns out to be time after all. The gate opens again when no call has suffered or been
// held for maxWork.
type Gate struct {
	Applied *atomic.Uint64 // the FSM's applied index
	Batch   int            // the most commands that the FSM takes at once

	isBypassed atomic.Bool

	mu           sync.Mutex
	worked       time.Duration // the FSM's time for all the tasks that have ended
	workingSince time.Time     // zero while the FSM is idle

	inside    int // the calls that have passed and keep their places
	abandoned int // those of them whose callers have gone
	recent    sums
	troubleAt time.Time

	line  list.List // of *waiter, the oldest first
	aside list.List // the newest first, since it has the most time left
}

// sums describe the recent calls, each weighted by how recent it is.
type sums struct {
	calls   float64
	places  float64 // how many calls were inside when a call had passed
	took    float64 // how long it was inside, in seconds
	applied float64 // how many entries the FSM applied in that time
}

// A Pass records the moment at which a call has passed the gate.
type Pass struct {
	at      time.Time
	worked  time.Duration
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

// Work records that the FSM has begun a task.
func (g *Gate) Work(now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.workingSince = now
}

// Rest records that the FSM has ended its task, after the given time.
func (g *Gate) Rest(took time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.worked, g.workingSince = g.worked+took, time.Time{}
}

func (g *Gate) workedUntil(now time.Time) time.Duration {
	if g.workingSince.IsZero() {
		return g.worked
	}
	return g.worked + max(now.Sub(g.workingSince), 0)
}

// Bypass lets all calls pass while isOn is true, for a server that refuses them anyway.
func (g *Gate) Bypass(isOn bool) {
	if g.isBypassed.Load() != isOn {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.isBypassed.Store(isOn)
		g.admit(time.Now())
	}
}

// Enter waits until a call may pass, and returns false if ctx is done or stopping is closed first.
// A call that has passed must end with Succeed, Fail or Abandon.
func (g *Gate) Enter(ctx context.Context, stopping <-chan struct{}) (Pass, bool) {
	deadline, _ := ctx.Deadline()
	pass, w := g.arrive(time.Now(), deadline)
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
	g.troubleAt = time.Now()
	g.admit(g.troubleAt)
	return Pass{}, false
}

// arrive lets a call pass, or returns its waiter.
func (g *Gate) arrive(now, deadline time.Time) (Pass, *waiter) {
	g.mu.Lock()
	defer g.mu.Unlock()
	isOpen := g.abandoned+g.line.Len()+g.aside.Len() == 0 && now.Sub(g.troubleAt) > maxWork
	if isOpen || g.line.Len() == 0 && g.hasRoom() && g.isInTime(now, deadline) {
		return g.pass(now), nil
	}
	w := &waiter{deadline: deadline, passed: make(chan Pass, 1), in: &g.line}
	w.element = g.line.PushBack(w)
	g.admit(now)
	return Pass{}, w
}

func (g *Gate) pass(now time.Time) Pass {
	g.inside++
	// Abandoned commands may have been applied already, and would make this call look quick.
	return Pass{now, g.workedUntil(now), g.Applied.Load(), g.inside - g.abandoned}
}

// Succeed ends a call whose command the FSM has applied.
func (g *Gate) Succeed(p Pass) {
	now := time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	if worked := g.record(now, p); worked > maxWork {
		g.troubleAt = now
	}
	g.inside--
	g.admit(now)
}

// Fail ends a call whose failure says nothing about the FSM.
func (g *Gate) Fail() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.inside--
	g.admit(time.Now())
}

// Abandon ends a call whose caller has given up while the FSM was behind. The command keeps its
// place until release is called, which should be when the FSM has got past it.
func (g *Gate) Abandon(p Pass) (release func()) {
	now := time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	// The call would have taken longer, so it can only show that calls are slower than expected.
	if now.Sub(p.at).Seconds()*g.recent.places >= float64(p.place)*g.recent.took {
		g.record(now, p)
	}
	g.abandoned++
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.inside, g.abandoned, g.troubleAt = g.inside-1, g.abandoned-1, time.Now()
		g.admit(g.troubleAt)
	}
}

// record adds a call to the recent ones, and returns how long the FSM has worked during the call.
func (g *Gate) record(now time.Time, p Pass) (worked time.Duration) {
	const kept = 1 - 1.0/averagedCalls
	worked = max(g.workedUntil(now)-p.worked, 0)
	g.recent = sums{
		calls:   kept*g.recent.calls + 1,
		places:  kept*g.recent.places + float64(p.place),
		took:    kept*g.recent.took + min(now.Sub(p.at), idleFactor*worked).Seconds(),
		applied: kept*g.recent.applied + float64(above(p.applied, g.Applied.Load())),
	}
	return worked
}

// fits reports whether the calls inside are expected to end within a time.
func (g *Gate) fits(d time.Duration) bool {
	return margin*float64(g.inside)*g.recent.took <= d.Seconds()*g.recent.places
}

func (g *Gate) hasRoom() bool {
	lacksShare := float64(g.inside)*g.recent.took < leastShare.Seconds()*g.recent.applied
	return g.isBypassed.Load() || g.fits(maxWork) || lacksShare || g.inside < leastBatches*g.Batch
}

// isInTime reports whether a call would meet its deadline. It needs as long as the recent ones at
// least, because the calls of other servers are ahead of it too. A lone call finds out if that holds.
func (g *Gate) isInTime(now, deadline time.Time) bool {
	left := deadline.Sub(now)
	return deadline.IsZero() || g.inside == 0 || g.isBypassed.Load() || g.fits(left) && g.recent.took <= left.Seconds()*g.recent.calls
}

// admit lets waiting calls pass while there is room: first the line, then those that stepped aside.
func (g *Gate) admit(now time.Time) {
	for g.line.Len()+g.aside.Len() > 0 && g.hasRoom() {
		next := g.line.Front()
		if next == nil {
			next = g.aside.Front()
		}
		switch w := next.Value.(*waiter); {
		case g.isInTime(now, w.deadline):
			w.in.Remove(next)
			w.passed <- g.pass(now)
			g.troubleAt = now
		case w.in == &g.line:
			g.line.Remove(next)
			w.in, w.element = &g.aside, g.aside.PushFront(w)
		default:
			return
		}
	}
}
