package raftstate

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
)

// This file proposes the entries of due timers. Only the leader does so. It proposes them in
// batches. Each queue of timers has its own quota in a batch, so that a backlog in one queue delays
// no other.

const (
	// These are a batch's quotas: for each queue of Tx.After's timers, and for CallOnce's keys.
	timersPerBatch      = 256
	keyExpiriesPerBatch = 1024

	// After a failure the leader pauses, and doubles the pause with each further failure.
	minRetryPause = 10 * time.Millisecond
	maxRetryPause = 5 * time.Second

	// panicRetryInterval is the time between the dry runs of a timer whose command panics.
	panicRetryInterval = time.Minute

	// versionRetryInterval is the time between the checks of a timer that waits for its version.
	versionRetryInterval = 250 * time.Millisecond
)

// A timerProposer proposes the log entries of a Replica's due timers while the Replica leads.
type timerProposer[S any] struct {
	*Replica[S]
	caughtUpTerm uint64 // The last term in which this leader has applied all earlier entries.

	isRetryingVersion atomic.Bool // The goroutine retryRequireVersion is running.
}

// startTimers makes the node report when it receives log entries, from which the delays of timers
// are measured, and installs the handler that fires due timers.
func (r *Replica[S]) startTimers() {
	private.WatchAppends(r.Node.Raft, r.recordArrivals)
	r.fsm.schedule.setDueHandler((&timerProposer[S]{Replica: r}).handleDue)
}

// recordArrivals records when the node has appended entries to its log, because the delays of their
// timers count from then. The entries from the index firstUncommitted on are not committed yet.
func (r *Replica[S]) recordArrivals(entries []*raft.Log, firstUncommitted uint64) {
	s := r.fsm.schedule
	s.arrivals.recordAppend(entries, firstUncommitted, r.Node.AppliedIndex(), time.Since(s.epoch))
}

// handleDue is called by the schedule when a timer may be due. It fires the due timers, or stops
// the schedule if the node has shut down.
func (p *timerProposer[S]) handleDue() {
	if p.Node.State() == raft.Shutdown {
		p.fsm.schedule.setDueHandler(nil)
	} else if p.hasDueTimer() {
		p.fireDueTimers()
	}
}

// hasDueTimer reports whether the deadline of any timer has passed on this server.
func (p *timerProposer[S]) hasDueTimer() bool {
	_, isDue := p.fsm.schedule.checkDue()
	return isDue
}

// fireDueTimers proposes the log entries of due timers, batch by batch, until no timer is due.
// After a failed batch it pauses, each time twice as long up to maxRetryPause. On a follower it
// only waits, either for the leader's entries or for the leadership. If the node stops,
// fireDueTimers removes the handler of due timers, and returns.
func (p *timerProposer[S]) fireDueTimers() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	leaders := p.Node.WatchLeader(ctx)
	for pause := minRetryPause; p.hasDueTimer(); {
		changed, retry := p.fsm.schedule.changed, (<-chan time.Time)(nil)
		if p.Node.State() == raft.Leader {
			err := p.fireOneBatch(ctx)
			if err == nil {
				pause = minRetryPause
				continue
			}
			if pause == maxRetryPause { // Shorter failures are normal while the leader changes.
				p.fsm.logger.Warn("timers are due, but cannot fire", "error", err)
			}
			changed, retry, pause = nil, time.After(pause), min(2*pause, maxRetryPause)
		}
		select {
		case <-changed:
		case <-retry:
		case _, isRunning := <-leaders:
			if !isRunning {
				p.fsm.schedule.setDueHandler(nil)
				return
			}
		}
	}
}

// fireOneBatch proposes one batch of log entries for due timers: first those of Tx.After, and then
// those that forget expired keys of CallOnce. It waits until they are applied, returns the timers
// that are still pending to the schedule, and returns the first error.
func (p *timerProposer[S]) fireOneBatch(ctx context.Context) (err error) {
	if term := p.Node.CurrentTerm(); term != p.caughtUpTerm {
		// The rest of the log may have timers with earlier deadlines.
		if _, err := p.Node.ReadIndex(ctx); err != nil {
			return err
		}
		p.caughtUpTerm = term
	}
	// The batch checks at most once that all servers support the state's version.
	b := timerBatch[S]{
		timerProposer:      p,
		isPanicLogged:      map[*commandType]bool{},
		requireVersionOnce: sync.OnceValue(func() error { return p.requireVersion(ctx) }),
	}
	b.clockReading, _ = p.fsm.schedule.checkDue()
	// No entry of the batch may get a time before the reading of the clocks. The node stamps an
	// entry with the time at which it began to handle its current event, so wait for the end of
	// that event.
	private.AwaitStep(p.Node.Raft)
	if err := p.Node.WaitApplied(ctx, p.Node.Status().CommitIndex); err != nil {
		return err // A dry run on an outdated state could hold a healthy timer back.
	}
	// The dry runs of the timers' commands start from the applied state.
	b.appliedImage = p.fsm.current.Load().image
	b.dryRunImage = b.appliedImage
	if err = b.proposeTimers(); err == nil {
		b.proposeKeyExpiries()
	}
	for _, future := range b.futures {
		err = cmp.Or(err, future.Error())
	}
	p.fsm.schedule.requeue(b.popped)
	return err
}

// requireVersion returns nil once [raft.Raft.RequireVersion] has confirmed that every server
// supports the state's version, and so can apply a timer's command. If the servers have not stored
// that version, as after a restore, an unreachable one could delay the answer. requireVersion then
// leaves the request to the goroutine retryRequireVersion, and returns raft.ErrOldVersion while
// that runs.
func (p *timerProposer[S]) requireVersion(ctx context.Context) error {
	version := p.fsm.current.Load().Version
	if p.Node.Status().RequiredVersion >= version && !p.isRetryingVersion.Load() {
		if err := p.Node.RequireVersion(ctx, version); !errors.Is(err, raft.ErrOldVersion) {
			return err
		}
	}
	if p.isRetryingVersion.CompareAndSwap(false, true) {
		go p.retryRequireVersion()
	}
	return raft.ErrOldVersion
}

// retryRequireVersion repeats RequireVersion for the state's version until that succeeds, or this
// server no longer leads.
func (p *timerProposer[S]) retryRequireVersion() {
	defer p.isRetryingVersion.Store(false)
	for warnedAt := (time.Time{}); p.Node.State() == raft.Leader; {
		err := p.Node.RequireVersion(context.Background(), p.fsm.current.Load().Version)
		if err == nil {
			return
		}
		if time.Since(warnedAt) >= maxRetryPause {
			p.fsm.logger.Warn("timers are due, but cannot fire", "error", err)
			warnedAt = time.Now()
		}
		select {
		case <-time.After(versionRetryInterval):
		case <-p.Node.Done():
		}
	}
}

// A timerBatch is one batch of due timers, whose entries the leader proposes together.
type timerBatch[S any] struct {
	*timerProposer[S]
	// The clock values at the start of the batch decide which timers are due.
	clockReading
	requireVersionOnce func() error // The cached check that all servers support the version.

	appliedImage image[S] // The replicated data at the start of the batch.
	dryRunImage  image[S] // The same data after the dry runs of the proposed timers.

	quotaUsedByQueue [queueCount]int   // The timers counted against each queue's quota.
	popped           []*scheduledTimer // The timers that this batch has taken from their queues.
	futures          []raft.ApplyFuture
	isPanicLogged    map[*commandType]bool // The commands whose panics were logged.
}

// quotaUsed returns the counter of the timers that this batch has taken from a queue. Each queue
// has a quota, so that its backlog delays no other. Short and long timers have one counter
// together, so that they fire in order.
func (b *timerBatch[S]) quotaUsed(queue queueID) *int {
	if queue == shortTimerQueue {
		queue = longTimerQueue
	}
	return &b.quotaUsedByQueue[queue]
}

// popDue removes the next due timer from the included queues. It remembers the timer, which returns
// to its queue after this batch unless it has fired. popDue returns nil if no timer was due when
// the batch began.
func (b *timerBatch[S]) popDue(includesQueue func(queueID) bool) *scheduledTimer {
	st := b.fsm.schedule.popDue(b.clockReading, includesQueue)
	if st != nil {
		b.popped = append(b.popped, st)
	}
	return st
}

// propose proposes data, the log entry that fires a timer, and counts it against the quota of the
// timer's queue.
func (b *timerBatch[S]) propose(st *scheduledTimer, data []byte) {
	*b.quotaUsed(st.queue)++
	b.futures = append(b.futures, b.Node.Apply(data, 0))
}

// proposeKeyExpiries proposes the entries that forget expired keys of CallOnce, up to
// keyExpiriesPerBatch of them.
func (b *timerBatch[S]) proposeKeyExpiries() {
	includesQueue := func(queue queueID) bool {
		return queue == keyExpiryQueue && *b.quotaUsed(queue) < keyExpiriesPerBatch
	}
	for st := b.popDue(includesQueue); st != nil; st = b.popDue(includesQueue) {
		b.propose(st, b.fsm.machine.timerEntry(st.name, st.timer))
	}
}

// proposeTimers proposes the entries of the due timers of Tx.After, until their queues have used up
// their quotas. A timer is postponed if its command panics in a dry run, or needs a version that
// some server may lack.
func (b *timerBatch[S]) proposeTimers() error {
	includesQueue := func(queue queueID) bool {
		return queue != keyExpiryQueue && *b.quotaUsed(queue) < timersPerBatch
	}
	for st := b.popDue(includesQueue); st != nil; st = b.popDue(includesQueue) {
		data := b.fsm.machine.timerEntry(st.name, st.timer)
		// Tx.After has encoded the command, or Restore has checked it.
		e, _ := b.fsm.machine.decodeEntry(data)
		// Every server has the commands of version 0.
		if e.command.version > 0 && b.requireVersionOnce() != nil {
			if !errors.Is(b.requireVersionOnce(), raft.ErrOldVersion) {
				return b.requireVersionOnce()
			}
			// Move the timer to the queue of those that wait for a version, and use up that queue's
			// quota, so that this batch takes no more from it.
			st.queue, st.notBefore = versionWaitQueue, b.now+versionRetryInterval
			*b.quotaUsed(versionWaitQueue) = timersPerBatch
			continue
		}
		if b.dryRunTimer(st, e) {
			b.propose(st, data)
		}
	}
	return nil
}

// dryRunTimer applies a timer's entry to a copy of the replicated data, and reports whether the
// entry may be proposed. If so, b.dryRunImage keeps the changes for the batch's next dry run. A
// timer whose command panics is postponed.
func (b *timerBatch[S]) dryRunTimer(st *scheduledTimer, e *entry) bool {
	if b.appliedImage.Timers.tree.Get(st.name) != st.timer {
		return false // The timer was set or replaced after the batch began.
	}
	m, next := b.fsm.machine, b.dryRunImage
	a := entryApplier[S]{machine: m, image: &next, entry: e, index: next.Index + 1, time: time.Now()}
	input := copyAny(e.command.input, e.input) // The command may change its input.
	if _, failure := a.apply(); failure != nil {
		b.postponeAfterPanic(st, e.command, failure)
		return false
	}
	// An earlier timer may yet be cancelled, or fail to be appended. So a timer that would panic
	// without the earlier ones waits for the next batch, and its queue stays in order behind it.
	if len(b.futures) > 0 && e.command != expireKeyCommand {
		if _, failure := m.runOnCopy(&b.appliedImage, e.command, input, a.index, a.time); failure != nil {
			// Use up the quota of the timer's queue, so that the batch takes no more from it.
			*b.quotaUsed(st.queue) = timersPerBatch
			return false
		}
	}
	b.dryRunImage = next
	return true
}

// postponeAfterPanic moves a timer whose command has panicked in a dry run to the queue for such
// timers, where it is due after panicRetryInterval. The panic is logged once per command and batch.
func (b *timerBatch[S]) postponeAfterPanic(st *scheduledTimer, command *commandType, failure *panicError) {
	// A timer's first panic counts against no queue's quota, so that many panics cannot push the
	// healthy timers behind them into the next batch.
	if st.queue == panicRetryQueue {
		*b.quotaUsed(panicRetryQueue)++
	}
	st.queue, st.dueAt = panicRetryQueue, b.now+panicRetryInterval
	if !b.isPanicLogged[command] {
		b.isPanicLogged[command] = true
		b.fsm.logger.Error("a command has panicked in its trial, and was not proposed", "error", failure, "stack", string(failure.stack))
	}
}
