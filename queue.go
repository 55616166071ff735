package raft

import (
	"container/list"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/pacing"
)

// This file is the queue of proposals. Callers put their proposals into it from any goroutine, and
// the main loop takes them in batches. Once the queue is full, callers block.

// proposalQueue holds proposals until the main loop takes them. Its size is bounded in bytes, and
// on a leader with a slow FSM also in proposals (pacing.Overload). While the queue is full,
// callers block until there is space or their timeout expires. They are admitted in arrival order,
// so none starves under load. The main loop is woken only when enough proposals have accumulated.
// It takes them all together, which avoids a channel operation for each proposal.
//
// Arrival order would be unfair to the callers of a follower, which sends its next batch only when
// the last one is appended. So the servers alternate, both to enter a full queue and to leave a
// long one.
type proposalQueue struct {
	wake func() // wakes the main loop when enough proposals are queued

	copier commandCopier

	mu    sync.Mutex
	items []*logFuture
	bytes int

	// withdrawn is how many of the items are no longer queued, and merely keep their places.
	withdrawn int

	// share is this Raft group's share of the memory budget of all groups on the host (R40).
	share pacing.Share

	enough  int       // how many proposals trigger wake
	closed  error     // if not nil, all new proposals fail with this error
	waiting list.List // callers blocked on the full queue (*waitingProposal), in arrival order
	quota   quota

	lastBatch int // how many proposals the main loop took last

	forwarded []*waitingBatch // the batches blocked on the full queue, at most one for each server
	admitted  int             // who was admitted last: 0 for a local caller, i+1 for forwarded[i]

	isMixed     bool // items may hold forwarded commands
	hasAdvanced bool // they went first when the queue was last too long for one batch
}

// A waitingBatch is the part of a forwarded batch that has yet to enter the queue.
type waitingBatch struct {
	from    ServerID
	futures []*logFuture
	over    chan error // gets nil when all are queued, or else the error for those that are left
}

// quota limits the number of queued proposals. The zero value is no limit.
type quota struct {
	applied *atomic.Uint64 // the FSM's applied index
	since   uint64         // the applied index at which room was determined
	room    int
}

// isUsedBy reports whether so many queued proposals use up the quota. The quota grows with each
// applied entry, so a caller need not wait for the leader's next step.
func (q *quota) isUsedBy(queued int) bool {
	return q.applied != nil && queued >= q.room && queued >= q.room+int(q.applied.Load()-q.since)
}

// A waitingProposal is a proposal whose caller is blocked on a full queue.
type waitingProposal struct {
	future *logFuture
	over   chan struct{} // closed when the proposal has been queued or failed
	place  *list.Element // element of proposalQueue.waiting; nil once removed
}

// queueBytes is how many bytes of proposals may be queued before callers block.
const queueBytes = 32 << 20

func newProposalQueue(wake func()) *proposalQueue { return &proposalQueue{wake: wake, enough: 1} }

// put queues the proposal f for the main loop, or completes f with an error. It blocks while the
// queue is full. A positive timeout limits that wait.
func (q *proposalQueue) put(f *logFuture, timeout time.Duration) {
	w, err := q.tryPut(f)
	if err != nil {
		f.respond(err)
		return
	}
	if w == nil {
		return
	}
	var expired <-chan time.Time
	if timeout > 0 {
		t := time.NewTimer(timeout)
		defer t.Stop()
		expired = t.C
	}
	select {
	case <-w.over:
	case <-expired:
		if q.leave(w) {
			f.respond(ErrEnqueueTimeout)
		}
	}
}

// putUntil queues the proposal f, blocking while the queue is full. If done is closed first,
// putUntil gives up, and the caller must complete f itself.
func (q *proposalQueue) putUntil(done <-chan struct{}, f *logFuture) {
	w, err := q.tryPut(f)
	if err != nil {
		f.respond(err)
	}
	if w == nil {
		return
	}
	select {
	case <-w.over:
	case <-done:
		q.leave(w)
	}
}

var errBatchReplaced = errors.New("the server has forwarded another batch meanwhile")

// putForwarded queues the commands that a server has forwarded, or completes them with an error. It
// blocks while the queue is full.
func (q *proposalQueue) putForwarded(from ServerID, futures []*logFuture) {
	b := &waitingBatch{from, futures, make(chan error, 1)}
	q.lineUp(b)
	if err := <-b.over; err != nil {
		for _, f := range b.futures {
			f.respond(err)
		}
	}
}

// lineUp lets a forwarded batch wait for the queue. It replaces an earlier batch of the same
// server, whose callers have given up.
func (q *proposalQueue) lineUp(b *waitingBatch) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed != nil {
		b.over <- q.closed
		return
	}
	if i := slices.IndexFunc(q.forwarded, func(o *waitingBatch) bool { return o.from == b.from }); i >= 0 {
		q.endWait(i, errBatchReplaced)
	}
	q.forwarded = append(q.forwarded, b)
	q.admit()
	if len(b.futures) > 0 && !q.isFull() {
		q.wake() // as in tryPut
	}
}

// endWait removes the i-th waiting batch, and reports err to its putForwarded.
func (q *proposalQueue) endWait(i int, err error) {
	q.forwarded[i].over <- err
	q.forwarded = slices.Delete(q.forwarded, i, i+1)
}

// tryPut queues the proposal f and returns nil if the queue has capacity and no earlier caller is
// waiting. Otherwise it adds f to the waiting list and returns the new waitingProposal.
func (q *proposalQueue) tryPut(f *logFuture) (*waitingProposal, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed != nil {
		return nil, q.closed
	}
	q.admit()
	if !q.admitsMore() || q.waiting.Len() > 0 {
		w := &waitingProposal{future: f, over: make(chan struct{})}
		w.place = q.waiting.PushBack(w)
		if q.waiting.Len() == 1 && !q.isFull() {
			q.wake() // the quota is used up, so the leader should not wait for a larger batch
		}
		return w, nil
	}
	q.add(f)
	hasWoken, expectsMore := q.count() == q.enough, q.count() < q.lastBatch
	if hasWoken && expectsMore {
		letReadyCallersGoFirst()
	}
	return nil, nil
}

// letReadyCallersGoFirst keeps the goroutine that was just woken from overtaking those that are
// ready to run. The callers of a batch get their results together, but Go runs the goroutine that
// became ready last before all others. The main loop would thus take the first caller's next
// proposal as a batch of its own. An empty goroutine takes that place.
//
// The main loop then runs after this processor's ready goroutines, callers or not, unless another
// processor is idle. With runtime.Gosched it would also wait for all that have been preempted, which
// takes whole time slices in a busy process.
func letReadyCallersGoFirst() { go func() {}() }

// count returns the number of queued proposals. The caller holds q.mu.
func (q *proposalQueue) count() int { return len(q.items) - q.withdrawn }

func (q *proposalQueue) isFull() bool { return q.bytes >= queueBytes || q.share.IsFull() }

// admitsMore reports whether the queue has both the memory and the quota for another proposal.
func (q *proposalQueue) admitsMore() bool { return !q.isFull() && !q.quota.isUsedBy(q.count()) }

func (q *proposalQueue) add(f *logFuture) {
	q.items, f.isQueued = append(q.items, f), true
	q.bytes += logSize(f.log)
	q.share.Hold(q.bytes)
	q.signal()
}

// admit moves waiting proposals into the queue, the oldest of each server in rotation, until the
// queue is full or none is left.
func (q *proposalQueue) admit() {
	for q.waiting.Len()+len(q.forwarded) > 0 && q.admitsMore() {
		q.admitted++
		if q.admitted <= len(q.forwarded) {
			b := q.forwarded[q.admitted-1]
			q.add(b.futures[0])
			q.isMixed = true
			b.futures = b.futures[1:]
			if len(b.futures) == 0 {
				q.endWait(q.admitted-1, nil)
			}
			continue
		}
		q.admitted = 0
		if q.waiting.Len() > 0 {
			w := q.waiting.Front().Value.(*waitingProposal)
			q.release(w)
			q.add(w.future)
			close(w.over)
		}
	}
}

// leave withdraws a proposal that is blocked on the full queue, and reports whether it was still
// waiting. The FSM may have made room since the last step, so the proposal first gets a last
// chance.
func (q *proposalQueue) leave(w *waitingProposal) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.admit()
	if w.place == nil {
		return false
	}
	q.release(w)
	return true
}

// remove frees the memory of a proposal whose caller has withdrawn it, if it is still queued.
// Without a leader or with a blocked FSM, the main loop might not take it for a long time. The
// gaps are closed once they make up half of the queue, so that each costs constant time.
func (q *proposalQueue) remove(f *logFuture) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !f.isQueued || q.closed != nil {
		return
	}
	q.bytes -= logSize(f.log)
	f.isQueued, f.log.Data = false, nil
	q.withdrawn++
	if q.withdrawn >= q.count() {
		q.closeGaps()
	}
	q.share.Hold(q.bytes)
	q.admit()
}

// closeGaps drops the items that are no longer queued.
func (q *proposalQueue) closeGaps() {
	q.items, q.withdrawn = slices.DeleteFunc(q.items, func(f *logFuture) bool { return !f.isQueued }), 0
}

// release removes a proposal from the waiting list. It must run in constant time, because hundreds
// of thousands of callers may be blocked on the full queue.
func (q *proposalQueue) release(w *waitingProposal) {
	q.waiting.Remove(w.place)
	w.place = nil
}

// never is an unreachable proposal count, used as a threshold to keep proposals from waking the
// main loop.
const never = pacing.Never

// wakeAt sets how many proposals must be queued to wake the main loop. The main loop is woken
// earlier if the proposals reach maxBatchBytes in total. If the argument equals the constant
// `never`, proposals do not wake the main loop at all.
func (q *proposalQueue) wakeAt(enough int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.enough = enough
	q.signal()
}

// signal wakes the main loop if enough proposals are queued.
func (q *proposalQueue) signal() {
	if q.has(q.enough) {
		q.wake()
	}
}

// has reports whether the given number of proposals is queued, or enough bytes to fill a batch. The
// bytes do not count if enough is never.
func (q *proposalQueue) has(enough int) bool {
	return q.count() >= enough || (enough != never && q.bytes >= maxBatchBytes)
}

// len returns the number of queued proposals.
func (q *proposalQueue) len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.count()
}

// size returns the bytes of the queued proposals.
func (q *proposalQueue) size() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.bytes
}

// take dequeues and returns the oldest proposals, up to maxBytes in total. It always takes at least
// one proposal, unless the queue is not ready. The queue is ready once it holds `enough` proposals
// or maxBatchBytes bytes; until then take returns nil.
func (q *proposalQueue) take(enough, maxBytes int) []*logFuture {
	return q.takeAtMost(enough, math.MaxInt, maxBytes)
}

// takeAtMost is like take, and also limits the number of proposals.
func (q *proposalQueue) takeAtMost(enough, maxCount, maxBytes int) []*logFuture {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.dequeue(enough, maxCount, maxBytes)
}

// takeFitting dequeues and returns the oldest proposals, up to maxBytes in total. Unlike take, it
// returns none if the oldest alone is larger.
func (q *proposalQueue) takeFitting(maxBytes int) []*logFuture {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closeGaps()
	if len(q.items) == 0 || logSize(q.items[0].log) > maxBytes {
		return nil
	}
	return q.dequeue(1, math.MaxInt, maxBytes)
}

// takeWithin is like take, for a leader that appends the proposals. From now on, the queue admits
// only as many as limit allows. applied is the FSM's applied index.
func (q *proposalQueue) takeWithin(limit *pacing.Overload, applied *atomic.Uint64, enough, maxBytes int) []*logFuture {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.quota = quota{applied, limit.Applied(), limit.Room(q.count())}
	q.admit()
	if q.isMixed && q.has(enough) && q.bytes > maxBytes {
		q.hasAdvanced = !q.hasAdvanced
		q.advance(q.hasAdvanced)
	}
	return q.dequeue(enough, math.MaxInt, maxBytes)
}

// advance moves either the forwarded or the local proposals to the front of the queue. Each of the
// two kinds keeps its order.
func (q *proposalQueue) advance(forwarded bool) {
	var others []*logFuture
	local := slices.DeleteFunc(q.items, func(f *logFuture) bool {
		if f.forwardedBatch != nil {
			others = append(others, f)
		}
		return f.forwardedBatch != nil
	})
	q.isMixed = len(others) > 0
	if forwarded {
		q.items = slices.Insert(local, 0, others...)
	} else {
		q.items = append(local, others...)
	}
}

// dequeue removes and returns queued proposals, within the limits that takeAtMost was given. The
// caller holds q.mu.
func (q *proposalQueue) dequeue(enough, maxCount, maxBytes int) []*logFuture {
	if !q.has(enough) {
		return nil
	}
	n, size, end := 0, 0, 0
	for ; end < len(q.items) && n < maxCount; end++ {
		f := q.items[end]
		if !f.isQueued {
			continue
		}
		s := logSize(f.log)
		if n > 0 && size+s > maxBytes {
			break
		}
		size += s
		f.isQueued, q.items[n] = false, f
		n++
	}
	if n == 0 {
		return nil
	}
	q.copier.endBatch()
	q.lastBatch = n
	taken := q.items[:n:n]
	clear(q.items[n:end])
	if end == len(q.items) {
		q.items = nil
	} else {
		q.items = q.items[end:]
	}
	q.withdrawn -= end - n
	q.bytes -= size
	q.quota.room -= n
	q.share.Hold(q.bytes)
	q.admit()
	return taken
}

// takeClaimed dequeues batches of proposals and filters each through claim. It returns the first
// batch that still has proposals, or nil if the queue runs empty. Filtering empties a batch if all
// its callers gave up while there was no leader.
func (q *proposalQueue) takeClaimed(maxCount, maxBytes int, claim func([]*logFuture) []*logFuture) []*logFuture {
	for {
		waiting := q.takeAtMost(1, maxCount, maxBytes)
		if len(waiting) == 0 {
			return nil
		}
		if claimed := claim(waiting); len(claimed) > 0 {
			return claimed
		}
	}
}

// useUpQuota makes further callers wait, until takeWithin or liftQuota is called.
func (q *proposalQueue) useUpQuota(applied *atomic.Uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.quota = quota{applied: applied, since: applied.Load()}
}

// liftQuota ends the limit that takeWithin has set.
func (q *proposalQueue) liftQuota() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.quota = quota{}
	q.admit()
}

// refuse fails all queued proposals with err. Commands that are refused anyway need no quota.
func (q *proposalQueue) refuse(err error) {
	q.liftQuota()
	for _, f := range q.take(1, math.MaxInt) {
		f.respond(err)
	}
}

// failMatching fails those queued and waiting proposals for which refusal returns an error.
func (q *proposalQueue) failMatching(refusal func(*logFuture) error) {
	var refused []*logFuture
	q.mu.Lock()
	for _, f := range q.items {
		if f.isQueued && refusal(f) != nil {
			refused, q.bytes, f.isQueued = append(refused, f), q.bytes-logSize(f.log), false
		}
	}
	q.closeGaps()
	for place := q.waiting.Front(); place != nil; {
		w := place.Value.(*waitingProposal)
		place = place.Next()
		if refusal(w.future) != nil {
			refused = append(refused, w.future)
			q.release(w)
			close(w.over)
		}
	}
	q.share.Hold(q.bytes)
	q.admit()
	q.mu.Unlock()
	for _, f := range refused {
		f.respond(refusal(f))
	}
}

// markBeforeRestore sets precedesRestore for all queued proposals.
func (q *proposalQueue) markBeforeRestore() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, f := range q.items {
		f.precedesRestore = true
	}
}

// close fails all queued, waiting and future proposals with err.
func (q *proposalQueue) close(err error) {
	q.mu.Lock()
	items := q.items
	var waiting []*waitingProposal
	for q.waiting.Len() > 0 {
		w := q.waiting.Front().Value.(*waitingProposal)
		q.release(w)
		waiting = append(waiting, w)
	}
	for len(q.forwarded) > 0 {
		q.endWait(0, err)
	}
	q.items, q.withdrawn, q.bytes, q.closed = nil, 0, 0, err
	q.share.Hold(0)
	q.mu.Unlock()
	for _, f := range items {
		f.respond(err)
	}
	for _, w := range waiting {
		w.future.respond(err)
		close(w.over)
	}
}
