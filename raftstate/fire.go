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
// batches, called rounds. Each queue of timers (a lane) has its own quota in a round, called its
// share, so that a backlog in one queue delays no other.

const (
	// A round has up to fireBatch timers of each share, and up to keyBatch keys.
	fireBatch = 256
	keyBatch  = 1024

	// After a failure the leader pauses, and doubles the pause with each further failure.
	firstFirePause = 10 * time.Millisecond
	lastFirePause  = 5 * time.Second

	// panicPause is the time between the dry runs of a timer whose command panics.
	panicPause = time.Minute

	// versionPause is the time between the checks of a timer that waits for its version.
	versionPause = 250 * time.Millisecond
)

// A firer proposes the log entries of a Replica's due timers while the Replica leads.
type firer[S any] struct {
	*Replica[S]
	caughtUpIn uint64 // The last term in which this leader has applied all earlier terms' entries.

	isAsking atomic.Bool // A goroutine is asking the cluster to require the state's version.
}

// startTimers makes the node report when it receives log entries, from which the delays of timers
// are measured, and installs the handler that fires due timers.
func (r *Replica[S]) startTimers() {
	private.WatchAppends(r.Node.Raft, r.noteAppended)
	r.fsm.alarms.setRing((&firer[S]{Replica: r}).ring)
}

// noteAppended records when the node has appended entries to its log, because the delays of their
// timers count from then. The entries from the index firstNew on are not committed yet.
func (r *Replica[S]) noteAppended(entries []*raft.Log, firstNew uint64) {
	a := r.fsm.alarms
	a.arrivals.note(entries, firstNew, r.Node.AppliedIndex(), time.Since(a.epoch))
}

// ring is called by the schedule when a timer may be due. It fires the due timers, or stops the
// schedule if the node has shut down.
func (f *firer[S]) ring() {
	if f.Node.State() == raft.Shutdown {
		f.fsm.alarms.setRing(nil)
	} else if f.isDue() {
		f.fireAll()
	}
}

// isDue reports whether the deadline of any timer has passed on this server.
func (f *firer[S]) isDue() bool {
	_, isDue := f.fsm.alarms.look()
	return isDue
}

// fireAll proposes the log entries of due timers, batch by batch, until no timer is due. After a
// failed batch it pauses, each time twice as long up to lastFirePause. On a follower it only waits,
// either for the leader's entries or for the leadership. If the node stops, fireAll removes the
// handler of due timers, and returns.
func (f *firer[S]) fireAll() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	leaders := f.Node.WatchLeader(ctx)
	for pause := firstFirePause; f.isDue(); {
		changed, retry := f.fsm.alarms.changed, (<-chan time.Time)(nil)
		if f.Node.State() == raft.Leader {
			err := f.fireRound(ctx)
			if err == nil {
				pause = firstFirePause
				continue
			}
			if pause == lastFirePause { // Shorter failures are normal while the leader changes.
				f.fsm.logger.Warn("timers are due, but cannot fire", "error", err)
			}
			changed, retry, pause = nil, time.After(pause), min(2*pause, lastFirePause)
		}
		select {
		case <-changed:
		case <-retry:
		case _, isRunning := <-leaders:
			if !isRunning {
				f.fsm.alarms.setRing(nil)
				return
			}
		}
	}
}

// fireRound proposes one batch (a round) of log entries for due timers: first those of Tx.After,
// and then those that forget expired keys of CallOnce. It waits until they are applied, returns the
// timers that are still pending to the schedule, and returns the first error.
func (f *firer[S]) fireRound(ctx context.Context) (err error) {
	if term := f.Node.CurrentTerm(); term != f.caughtUpIn {
		// The rest of the log may have timers with earlier deadlines.
		if _, err := f.Node.ReadIndex(ctx); err != nil {
			return err
		}
		f.caughtUpIn = term
	}
	// The batch checks at most once that all servers support the state's version.
	r := round[S]{firer: f, panicked: map[*commandType]bool{}, errVersion: sync.OnceValue(func() error { return f.requireVersion(ctx) })}
	r.reading, _ = f.fsm.alarms.look()
	// The node stamps an entry with the time at which it began to handle its current event. Wait
	// for the end of that event, which may have begun before the clocks were read.
	private.AwaitStep(f.Node.Raft) // No entry of the round gets a time before the reading.
	if err := f.Node.WaitApplied(ctx, f.Node.Status().CommitIndex); err != nil {
		return err // A dry run on an outdated state could hold a healthy timer back.
	}
	// Dry runs of the timers' commands advance r.after, while r.before stays the applied state.
	r.before = f.fsm.current.Load().image
	r.after = r.before
	if err = r.proposeTimers(); err == nil {
		r.proposeKeys()
	}
	for _, future := range r.futures {
		err = cmp.Or(err, future.Error())
	}
	f.fsm.alarms.putBack(r.alarms)
	return err
}

// requireVersion returns nil once [raft.Raft.RequireVersion] has confirmed that every server
// supports the state's version, and so can apply a timer's command. If the servers have not stored
// that version, as after a restore, an unreachable one could delay the answer. requireVersion then
// leaves the request to the goroutine keepAsking, and returns raft.ErrOldVersion while that runs.
func (f *firer[S]) requireVersion(ctx context.Context) error {
	version := f.fsm.current.Load().Version
	if f.Node.Status().RequiredVersion >= version && !f.isAsking.Load() {
		if err := f.Node.RequireVersion(ctx, version); !errors.Is(err, raft.ErrOldVersion) {
			return err
		}
	}
	if f.isAsking.CompareAndSwap(false, true) {
		go f.keepAsking()
	}
	return raft.ErrOldVersion
}

// keepAsking repeats RequireVersion for the state's version until that succeeds, or this server no
// longer leads.
func (f *firer[S]) keepAsking() {
	defer f.isAsking.Store(false)
	for warnedAt := (time.Time{}); f.Node.State() == raft.Leader; {
		err := f.Node.RequireVersion(context.Background(), f.fsm.current.Load().Version)
		if err == nil {
			return
		}
		if time.Since(warnedAt) >= lastFirePause {
			f.fsm.logger.Warn("timers are due, but cannot fire", "error", err)
			warnedAt = time.Now()
		}
		select {
		case <-time.After(versionPause):
		case <-f.Node.Done():
		}
	}
}

// A round is one batch of due timers, whose entries the leader proposes together.
type round[S any] struct {
	*firer[S]
	// The clock values at the start of the batch decide which timers are due.
	reading
	errVersion func() error // The cached result of requireVersion.

	before, after image[S] // The replicated data without and with the proposed timers.

	used     [laneCount]int // The timers counted against each queue's quota.
	alarms   []*alarm       // All alarms that were removed from the schedule for this batch.
	futures  []raft.ApplyFuture
	panicked map[*commandType]bool // The commands whose panics were logged.
}

// share returns the counter of the timers that this batch has taken from the queue l. Each queue
// has a quota, so that its backlog delays no other. Short and long timers have one counter
// together, so that they fire in order.
func (r *round[S]) share(l lane) *int {
	if l == shortLane {
		l = longLane
	}
	return &r.used[l]
}

// take removes the alarm of the next due timer from the queues for which isOpen is true. It
// remembers the alarm, which returns to the schedule after this batch unless the timer has fired.
// take returns nil if no timer was due when the batch began.
func (r *round[S]) take(isOpen func(lane) bool) *alarm {
	a := r.fsm.alarms.take(r.reading, isOpen)
	if a != nil {
		r.alarms = append(r.alarms, a)
	}
	return a
}

// propose proposes data, the log entry of an alarm's timer, and counts it against the quota of the
// alarm's queue.
func (r *round[S]) propose(a *alarm, data []byte) {
	*r.share(a.lane)++
	r.futures = append(r.futures, r.Node.Apply(data, 0))
}

// proposeKeys proposes the entries that forget expired keys of CallOnce, up to keyBatch of them.
func (r *round[S]) proposeKeys() {
	// keyLane is the queue of those keys' timers, and share counts the batch's entries from it.
	isOpen := func(l lane) bool { return l == keyLane && *r.share(l) < keyBatch }
	for a := r.take(isOpen); a != nil; a = r.take(isOpen) {
		r.propose(a, r.fsm.machine.timerEntry(a.name, a.timer))
	}
}

// proposeTimers proposes the entries of the due timers of Tx.After, up to fireBatch for each
// queue's counter (share). It skips keyLane, the queue for the expiry of CallOnce's keys. A timer
// is postponed if its command panics in a dry run, or needs a version that some server may lack.
func (r *round[S]) proposeTimers() error {
	isOpen := func(l lane) bool { return l != keyLane && *r.share(l) < fireBatch }
	for a := r.take(isOpen); a != nil; a = r.take(isOpen) {
		data := r.fsm.machine.timerEntry(a.name, a.timer)
		// Tx.After has encoded the command, or Restore has checked it.
		e, _ := r.fsm.machine.parse(data)
		// Every server has the commands of version 0.
		if e.command.version > 0 && r.errVersion() != nil {
			if !errors.Is(r.errVersion(), raft.ErrOldVersion) {
				return r.errVersion()
			}
			// Move the timer to the queue of those that wait for a version, and use up that queue's
			// quota, so that this batch takes no more from it.
			a.lane, a.earliest = versionLane, r.now+versionPause
			*r.share(versionLane) = fireBatch
			continue
		}
		if r.dryRunTimer(a, e) {
			r.propose(a, data)
		}
	}
	return nil
}

// dryRunTimer tries a timer's entry, and reports whether the entry may be proposed. If so, its
// changes are kept in r.after, the applied state (r.before) plus this batch's entries so far. A
// timer whose command panics is postponed.
func (r *round[S]) dryRunTimer(a *alarm, e *entry) bool {
	if r.before.Timers.tree.Get(a.name) != a.timer {
		return false // The timer was set or replaced after r.before was read.
	}
	m, next := r.fsm.machine, r.after
	s := step[S]{machine: m, image: &next, entry: e, index: next.Index + 1, time: time.Now()}
	input := copyAny(e.command.input, e.input) // The command may change its input.
	if _, failure := s.apply(); failure != nil {
		r.holdBack(a, e.command, failure)
		return false
	}
	// An earlier timer may yet be cancelled, or fail to be appended. So a timer that would panic
	// without the earlier ones waits for the next round, and its lane stays in order behind it.
	if len(r.futures) > 0 && e.command != forgetKey {
		if _, failure := m.run(&r.before, e.command, input, s.index, s.time); failure != nil {
			// Use up the quota of the timer's queue, so that the batch takes no more from it.
			*r.share(a.lane) = fireBatch
			return false
		}
	}
	r.after = next
	return true
}

// holdBack postpones a timer whose command has panicked in a dry run: the timer moves to the queue
// panicLane, and is due again after panicPause. The panic is logged once per command and batch.
func (r *round[S]) holdBack(a *alarm, command *commandType, failure *panicError) {
	// A timer's first panic counts against no queue's quota (share), so that many panics cannot
	// push the healthy timers behind them into the next batch.
	if a.lane == panicLane {
		*r.share(panicLane)++
	}
	a.lane, a.due = panicLane, r.now+panicPause
	if !r.panicked[command] {
		r.panicked[command] = true
		r.fsm.logger.Error("a command has panicked in its trial, and was not proposed", "error", failure, "stack", string(failure.stack))
	}
}
