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
	caughtUpIn uint64 // The last term in which the schedule had the timers of all earlier terms.

	isAsking atomic.Bool // A goroutine is asking the cluster to require the state's version.
}

// startTimers connects the schedule to the running node.
func (r *Replica[S]) startTimers() {
	private.WatchAppends(r.Node.Raft, r.noteAppended)
	r.fsm.alarms.setRing((&firer[S]{Replica: r}).ring)
}

// noteAppended records the arrival of entries that the node appends to its log. Those from the
// index firstNew on are not committed yet.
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

func (f *firer[S]) isDue() bool {
	_, isDue := f.fsm.alarms.look()
	return isDue
}

// fireAll returns when no timer is due, or the node has stopped. On a follower it only waits,
// either for the leader's entries or for the leadership.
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

// fireRound proposes the entries of due timers, waits until they are applied, and returns the first
// error.
func (f *firer[S]) fireRound(ctx context.Context) (err error) {
	if term := f.Node.CurrentTerm(); term != f.caughtUpIn {
		// The rest of the log may have timers with earlier deadlines.
		if _, err := f.Node.ReadIndex(ctx); err != nil {
			return err
		}
		f.caughtUpIn = term
	}
	r := round[S]{firer: f, panicked: map[*commandType]bool{}, errVersion: sync.OnceValue(func() error { return f.requireVersion(ctx) })}
	r.reading, _ = f.fsm.alarms.look()
	private.AwaitStep(f.Node.Raft) // No entry of the round gets a time before the reading.
	if err := f.Node.WaitApplied(ctx, f.Node.Status().CommitIndex); err != nil {
		return err // A dry run on an outdated state could hold a healthy timer back.
	}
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

// requireVersion has the cluster require the state's version. After the restore of a snapshot the
// servers may not have stored that version. A silent server would then delay the answer, so the
// question goes to the background.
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
	reading
	errVersion func() error // The function asks at most once in a round.

	before, after image[S] // The image without and with the proposed timers of the round.

	used     [laneCount]int // The used part of each share.
	alarms   []*alarm       // All alarms that were taken.
	futures  []raft.ApplyFuture
	panicked map[*commandType]bool // The commands whose panics were logged.
}

// share returns the counter of the timers that the round has taken from the queue l, which is
// limited by a quota. Short and long timers have one counter together, so that they fire in order.
func (r *round[S]) share(l lane) *int {
	if l == shortLane {
		l = longLane
	}
	return &r.used[l]
}

// take removes the next due alarm from the queues for which isOpen is true, and remembers it, so
// that the round puts it back at its end. It returns nil if none is due.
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
	isOpen := func(l lane) bool { return l == keyLane && *r.share(l) < keyBatch }
	for a := r.take(isOpen); a != nil; a = r.take(isOpen) {
		r.propose(a, r.fsm.machine.timerEntry(a.name, a.timer))
	}
}

// proposeTimers proposes the entries of the due timers of Tx.After, up to fireBatch for each quota.
// It postpones a timer whose command panics, or needs a version that the cluster cannot require
// yet.
func (r *round[S]) proposeTimers() error {
	isOpen := func(l lane) bool { return l != keyLane && *r.share(l) < fireBatch }
	for a := r.take(isOpen); a != nil; a = r.take(isOpen) {
		data := r.fsm.machine.timerEntry(a.name, a.timer)
		// Tx.After has encoded the command, or Restore has checked it.
		e, _ := r.fsm.machine.parse(data)
		if e.command.version > 0 && r.errVersion() != nil {
			if !errors.Is(r.errVersion(), raft.ErrOldVersion) {
				return r.errVersion()
			}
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

// dryRunTimer applies a timer's entry to the round's private copy of the state, after the entries
// that the round has proposed so far. It returns true if the entry may be proposed. A timer whose
// command panics is postponed.
func (r *round[S]) dryRunTimer(a *alarm, e *entry) bool {
	if r.before.Timers.tree.Get(a.name) != a.timer {
		return false // The timer is newer than the round.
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
			*r.share(a.lane) = fireBatch
			return false
		}
	}
	r.after = next
	return true
}

// holdBack postpones a timer whose command has panicked by panicPause, and logs the panic once for
// each command in a round. Only a repeated panic counts against a quota, so that no number of
// panics pushes the healthy timers behind them into the next round.
func (r *round[S]) holdBack(a *alarm, command *commandType, failure *panicError) {
	if a.lane == panicLane {
		*r.share(panicLane)++
	}
	a.lane, a.due = panicLane, r.now+panicPause
	if !r.panicked[command] {
		r.panicked[command] = true
		r.fsm.logger.Error("a command has panicked in its trial, and was not proposed", "error", failure, "stack", string(failure.stack))
	}
}
