package pacing

import (
	"container/heap"
	"context"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// Right after a miss, the backlog counts a little more than it is, and a server's own calls
	// count more still. That leaves room for the servers that have fewer calls in it.
	margin    = 1.1
	ownMargin = 0.25

	// A miss is forgotten in the course of so many times a call's patience.
	memory = 40

	// maxWaste limits the FSM's work on one server's commands whose callers have gone.
	maxWaste = 2 * time.Second
)

// Gate holds back those of one server's calls of Propose that its FSM would reach too late. Each
// call waits for that FSM, so the gate needs no word from other servers. Any goroutine may use it.
//
// An estimate alone would also fail healthy loads. So it concerns a call only if one of about as
// much patience, or more, has passed and missed its deadline behind the FSM. The call then waits
// until the backlog, at the FSM's full speed, fits into the time that it has left. The backlog
// counts less and less until the next miss, so the gate can't keep itself closed.
//
// A cancellation can't be foreseen, so all calls also wait while there is more than maxWaste.
type Gate struct {
	Indexes func() (applied, last uint64) // of the FSM and the log
	Batch   int                           // the most commands that the FSM takes at once

	isBypassed atomic.Bool

	mu       sync.Mutex
	speed    speed
	missedAt [64]time.Time // by the class of patience
	waiting  waiters
	isOff    bool
	emptied  chan struct{} // gets a value once a closed gate has no caller inside; nil until Close

	inside    int    // the calls that have passed and keep their places
	abandoned int    // those of them whose callers have gone
	expected  uint64 // the log's last index once the calls that were let in are in it
}

// classOf puts patiences together that are within a factor of two.
func classOf(patience time.Duration) int { return bits.Len64(uint64(patience)) }

// BeginChunk records that the FSM begins to apply so many entries. A batch counts as full.
func (g *Gate) BeginChunk(entries int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.speed.begin(time.Now(), max(entries, g.Batch))
}

// EndChunk records that the FSM is done with those entries.
func (g *Gate) EndChunk() { g.change(func() { g.speed.end(time.Now()) }) }

// Bypass lets all calls pass while isOn is true, for a server that refuses them anyway.
func (g *Gate) Bypass(isOn bool) {
	if g.isBypassed.Load() != isOn {
		g.change(func() { g.isBypassed.Store(isOn) })
	}
}

// TurnOff lets the waiting calls pass, and all later ones.
func (g *Gate) TurnOff() { g.change(func() { g.isOff = true }) }

// Close lets no further call pass. The channel gets a value once those inside have ended.
func (g *Gate) Close() <-chan struct{} {
	emptied := make(chan struct{}, 1)
	g.change(func() { g.emptied = emptied })
	return emptied
}

type exemptKey struct{}

// Exempt returns a context whose call no gate holds back.
func Exempt(ctx context.Context) context.Context { return context.WithValue(ctx, exemptKey{}, true) }

// Enter waits until a call may pass, and fails after Close, or if ctx is done or stopping is closed
// first. A call that has passed must end with Leave or Abandon. patience is the time that it had
// until its deadline.
func (g *Gate) Enter(ctx context.Context, stopping <-chan struct{}) (patience time.Duration, ok bool) {
	now, patience := time.Now(), Longest
	if deadline, ok := ctx.Deadline(); ok {
		patience = Bounded(max(deadline.Sub(now), 1))
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.emptied != nil {
		return 0, false
	}
	if g.isOff || g.abandoned == 0 && g.weight(now, patience) == 0 || ctx.Value(exemptKey{}) != nil {
		g.inside++
		return patience, true
	}
	w := &waiter{patience: patience, deadline: now.Add(patience), passed: make(chan struct{})}
	heap.Push(&g.waiting, w)
	g.admit()
	g.mu.Unlock()
	select {
	case <-w.passed:
	case <-ctx.Done():
	case <-stopping:
	}
	g.mu.Lock()
	if ok = w.place < 0; !ok {
		heap.Remove(&g.waiting, w.place)
	}
	return patience, ok
}

// Leave ends a call, unless it is abandoned.
func (g *Gate) Leave() { g.change(func() { g.inside-- }) }

// Abandon ends a call whose caller has given up while the FSM was behind. missed is its patience,
// or 0 if it was cancelled. The command keeps its place until release is called, which should be
// when the FSM has got past it.
func (g *Gate) Abandon(missed time.Duration) (release func()) {
	g.change(func() {
		g.abandoned++
		for class, now := classOf(missed), time.Now(); class > 0; class-- {
			g.missedAt[class] = now
		}
	})
	return func() { g.change(func() { g.inside, g.abandoned = g.inside-1, g.abandoned-1 }) }
}

// change calls f under the lock, and admits the calls for which that has made room.
func (g *Gate) change(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	f()
	g.admit()
}

// admit lets waiting calls pass, beginning with the one that has the most time left.
func (g *Gate) admit() {
	if g.emptied != nil && g.inside == g.abandoned && len(g.emptied) == 0 {
		g.emptied <- struct{}{}
	}
	for g.emptied == nil && len(g.waiting) > 0 && g.mayPass(g.waiting[0]) {
		close(heap.Pop(&g.waiting).(*waiter).passed)
		g.inside++
		g.expected++
	}
}

// weight returns how much the backlog counts for a call: 1 right after a miss, and 0 in the end.
func (g *Gate) weight(now time.Time, patience time.Duration) float64 {
	missedAt := g.missedAt[classOf(patience)]
	if missedAt.IsZero() {
		return 0
	}
	return max(0, 1-now.Sub(missedAt).Seconds()/(memory*patience.Seconds()))
}

// mayPass reports whether a call would meet its deadline. It may try if no other has a place.
func (g *Gate) mayPass(w *waiter) bool {
	applied, last := g.Indexes()
	unlogged := min(above(last, g.expected), g.inside)
	g.expected = last + uint64(unlogged)
	now := time.Now()
	ahead := margin*float64(max(g.inside, above(applied, last)+unlogged)) + ownMargin*float64(g.inside)
	isInTime := g.weight(now, w.patience)*ahead*g.speed.cost(now) <= w.deadline.Sub(now).Seconds()
	isWasteful := float64(g.abandoned)*g.speed.cost(now) > maxWaste.Seconds()
	return isInTime && !isWasteful || g.inside == 0 || g.isOff || g.isBypassed.Load()
}

// A waiter is a call that is held back.
type waiter struct {
	patience time.Duration
	deadline time.Time
	passed   chan struct{}
	place    int // in the heap, or -1 once the call has passed
}

// waiters is a heap with the latest deadline on top.
type waiters []*waiter

func (h waiters) Len() int           { return len(h) }
func (h waiters) Less(i, j int) bool { return h[i].deadline.After(h[j].deadline) }
func (h waiters) Swap(i, j int)      { h[i], h[j], h[i].place, h[j].place = h[j], h[i], j, i }
func (h *waiters) Push(w any)        { w.(*waiter).place, *h = len(*h), append(*h, w.(*waiter)) }

func (h *waiters) Pop() any {
	last := len(*h) - 1
	w := (*h)[last]
	w.place, *h = -1, slices.Delete(*h, last, last+1)
	return w
}
