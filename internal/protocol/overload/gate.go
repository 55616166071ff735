package overload

import (
	"container/heap"
	"container/list"
	"context"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxWork limits the work that the callers of all servers together put before the FSM.
	maxWork = 2 * time.Second

	// A server gets 1/leastShare of the limit, however much others have put there.
	leastShare = 8

	// The limit on work is at least the overhead of so many batches, or none would ever be full.
	leastBatches = 6

	// probingCalls are admitted at a time until they have shown the FSM's speed.
	probingCalls = 64
)

// Gate holds back one server's calls of Propose while its FSM is slow. Each call waits for that FSM,
// so the gate needs no word from the leader. Any goroutine may use it.
//
// Calls pass in the order of their arrival, as long as the backlog is within maxWork, with a reserve
// for the other servers.
//
// A call that the FSM would not reach before its deadline is set aside. It passes only if there
// turns out to be time after all. Once a busy FSM misses deadlines, the reserve counts here too.
// Otherwise each call would pass with no time to spare, and the least delay would fail them all.
type Gate struct {
	indexes func() (applied, last uint64)

	mayHaveWaiters atomic.Bool
	isOpen         atomic.Bool // see SetOpen

	mu       sync.Mutex
	speed    speed
	admitted int       // the calls that have passed, and have not returned
	expected uint64    // the log's last index once those calls are in it
	missedAt time.Time // when a call last returned after its deadline
	idledAt  time.Time // when the FSM last ended a rest that showed no overload
	line     list.List // of *waiter, in the order of arrival
	aside    byDeadline
}

// A waiter is a call that has not passed the gate.
type waiter struct {
	deadline time.Time     // zero if there is none
	passed   chan struct{} // closed when the call is admitted

	inLine *list.Element // nil once the call is set aside
	place  int           // its index in Gate.aside
}

// Init prepares the gate. indexes returns the FSM's applied index and the log's last index. batch is
// the most commands that the FSM takes in one call.
func (g *Gate) Init(indexes func() (applied, last uint64), batch int) {
	g.indexes, g.speed.batch = indexes, batch
}

// Enter waits until a call may pass, and returns true. The caller must then call Leave. Enter
// returns false if ctx is done or stopping is closed first.
func (g *Gate) Enter(ctx context.Context, stopping <-chan struct{}) bool {
	deadline, _ := ctx.Deadline()
	w := g.arrive(deadline)
	if w == nil {
		return true
	}
	select {
	case <-w.passed:
		return true
	case <-ctx.Done():
	case <-stopping:
	}
	g.withdraw(ctx, w)
	return false
}

// arrive admits a call and returns nil, or lines it up.
func (g *Gate) arrive(deadline time.Time) *waiter {
	now := time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	if l := g.load(now); g.line.Len() == 0 && g.hasRoom(l) && g.isInTime(l, deadline) {
		g.count()
		return nil
	}
	w := &waiter{deadline: deadline, passed: make(chan struct{})}
	w.inLine = g.line.PushBack(w)
	g.mayHaveWaiters.Store(true) // before admit reads the backlog, so that no Progress is missed
	g.admit()
	return w
}

func (g *Gate) withdraw(ctx context.Context, w *waiter) {
	g.mu.Lock()
	defer g.mu.Unlock()
	select {
	case <-w.passed:
		g.admitted--
	default:
		g.remove(w)
	}
	g.noteEnd(ctx)
}

// Leave ends a call that has passed. ctx is the one that it has entered with.
func (g *Gate) Leave(ctx context.Context) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.admitted--
	g.noteEnd(ctx)
}

func (g *Gate) noteEnd(ctx context.Context) {
	if ctx.Err() == context.DeadlineExceeded {
		g.missedAt = time.Now()
	}
	g.admit()
}

// BeginChunk records that the FSM begins to apply entries, among which are so many commands.
func (g *Gate) BeginChunk(commands int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	g.speed.begin(now, commands, g.mayHaveWaiters.Load())
	// If the FSM idles and most calls pass, there is no overload. The reserve would make calls miss their
	// deadlines, and so keep itself in force for good.
	if now.Sub(g.speed.ended) > g.speed.perCommand(now) && g.line.Len()+len(g.aside) < g.admitted {
		g.idledAt = now
	}
}

// EndChunk records that the FSM is done with those entries.
func (g *Gate) EndChunk() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.speed.end(time.Now())
	g.admit()
}

// Progress admits the calls for which a shorter backlog has made room.
func (g *Gate) Progress() {
	if g.mayHaveWaiters.Load() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.admit()
	}
}

// SetOpen lets all calls pass for as long as isOpen is true. It is for a server that refuses them
// anyway, so that they need not wait for the FSM to learn that.
func (g *Gate) SetOpen(isOpen bool) {
	if g.isOpen.Load() != isOpen {
		g.isOpen.Store(isOpen)
		g.Progress()
	}
}

// admit lets waiting calls pass while there is room: first the line, then those set aside.
func (g *Gate) admit() {
	if !g.mayHaveWaiters.Load() {
		return
	}
	now := time.Now()
	for l := g.load(now); g.hasRoom(l); l = g.load(now) {
		if front := g.line.Front(); front == nil {
			if len(g.aside) == 0 || !g.isInTime(l, g.aside[0].deadline) {
				break
			}
			g.pass(g.aside[0])
		} else if w := front.Value.(*waiter); g.isInTime(l, w.deadline) {
			g.pass(w)
		} else {
			g.remove(w)
			heap.Push(&g.aside, w)
		}
	}
	g.mayHaveWaiters.Store(g.line.Len()+len(g.aside) > 0)
}

func (g *Gate) pass(w *waiter) {
	g.remove(w)
	g.count()
	close(w.passed)
}

func (g *Gate) remove(w *waiter) {
	if w.inLine == nil {
		heap.Remove(&g.aside, w.place)
		return
	}
	g.line.Remove(w.inLine)
	w.inLine = nil
}

// load is what a call would find before the FSM.
type load struct {
	now  time.Time
	cost time.Duration // of one command

	logged   int // the entries of the log that are not applied
	unlogged int // the admitted calls that are not in the log yet
	own      int // all admitted calls
}

func (g *Gate) load(now time.Time) load {
	applied, last := g.indexes()
	unlogged := min(above(last, g.expected), g.admitted)
	g.expected = last + uint64(unlogged)
	if g.isOpen.Load() {
		return load{now: now}
	}
	return load{now, g.speed.perCommand(now), above(applied, last), unlogged, g.admitted}
}

// ahead returns how many commands a call would wait for.
func (l load) ahead() int { return max(l.logged+l.unlogged, l.own) }

// reserve returns the room that is left to the other servers. It is as much as this server has
// taken, which gives them equal shares. Calls that are not in the log count twice more, because the
// others may be filling the same room at this moment.
func (l load) reserve() int { return l.own + 2*l.unlogged }

// fit returns how many commands the FSM applies in a time.
func (l load) fit(d time.Duration) int { return int(min(max(d, 0)/max(l.cost, 1), maxAllowance)) }

// count records the admission of a call.
func (g *Gate) count() {
	g.admitted++
	g.expected++
}

func (g *Gate) isProbing(l load) bool { return !g.speed.isKnown && l.ahead() < probingCalls }

// hasRoom reports whether the limit on work allows one more call.
func (g *Gate) hasRoom(l load) bool {
	if !g.speed.isMeasured() {
		return l.own < probingCalls
	}
	fitting := l.fit(max(maxWork, leastBatches*g.speed.overhead))
	return l.ahead()+l.reserve() < fitting || l.own <= fitting/leastShare || g.isProbing(l)
}

// isInTime reports whether the FSM would apply one more command before a deadline. An idle FSM
// always gets it, since it may be quicker than the last ones.
func (g *Gate) isInTime(l load, deadline time.Time) bool {
	ahead := l.ahead()
	if l.now.Sub(g.missedAt) < maxWork && l.now.Sub(g.idledAt) > maxWork/2 {
		l.unlogged = min(l.unlogged, l.logged) // or the way to a distant leader would leave the FSM idle
		ahead += l.reserve()
	}
	return deadline.IsZero() || ahead == 0 || ahead < l.fit(deadline.Sub(l.now)) || g.isProbing(l)
}

// byDeadline is a heap whose first waiter has the latest deadline.
type byDeadline []*waiter

func (h byDeadline) Len() int           { return len(h) }
func (h byDeadline) Less(i, j int) bool { return h[i].deadline.After(h[j].deadline) }

func (h byDeadline) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].place, h[j].place = i, j
}

func (h *byDeadline) Push(w any) {
	w.(*waiter).place = len(*h)
	*h = append(*h, w.(*waiter))
}

func (h *byDeadline) Pop() any {
	last := len(*h) - 1
	w := (*h)[last]
	(*h)[last], *h = nil, (*h)[:last]
	return w
}
