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

// This file proposes the entries of due timers. Only the leader does so. It works in rounds, and
// each lane has its own share of a round, so that a backlog in one lane holds up no other.

const (
	// A round has up to fireBatch timers of each share, and up to keyBatch keys.
	fireBatch = 256
	keyBatch  = 1024

	// After a failure the leader pauses, and doubles the pause with each further failure.
	firstFirePause = 10 * time.Millisecond
	lastFirePause  = 5 * time.Second

	// panicPause is the time between the trials of a timer whose command panics.
	panicPause = time.Minute
)

// A firer fires the timers of a Replica.
type firer[S any] struct {
	*Replica[S]
	caughtUpIn uint64 // The last term in which the schedule had the timers of all earlier terms.

	refusal  error       // The reason why the cluster could not require the state's version.
	isAsking atomic.Bool // A goroutine is asking for that version again.
}

// startTimers connects the schedule to the running node.
func (r *Replica[S]) startTimers() {
	private.WatchAppends(r.Node.Raft, r.noteAppended)
	r.fsm.alarms.setRing((&firer[S]{Replica: r}).ring)
}

func (r *Replica[S]) noteAppended(entries []*raft.Log, firstNew uint64) {
	a := r.fsm.alarms
	a.arrivals.note(entries, firstNew, r.Node.AppliedIndex(), time.Since(a.epoch))
}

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
	r := round[S]{
		firer:      f,
		panicked:   map[*commandType]bool{},
		errVersion: sync.OnceValue(func() error { return f.requireVersion(ctx) }),
		catchUp:    sync.OnceValue(func() error { return f.Node.WaitApplied(ctx, f.Node.CommitIndex()) }),
	}
	r.reading, _ = f.fsm.alarms.look()
	private.AwaitStep(f.Node.Raft) // No entry of the round gets a time before the reading.
	if err = r.proposeTimers(); err == nil {
		r.proposeKeys()
	}
	for _, future := range r.futures {
		err = cmp.Or(err, future.Error())
	}
	f.fsm.alarms.putBack(r.alarms)
	return err
}

// requireVersion has the cluster require the state's version, which it may not do yet after the
// restore of a backup. A silent server delays the answer, so after one refusal the question is
// repeated in the background.
func (f *firer[S]) requireVersion(ctx context.Context) error {
	version := f.fsm.current.Load().Version
	if f.refusal == nil || f.Node.Status().RequiredVersion >= version {
		err := f.Node.RequireVersion(ctx, version)
		if f.refusal = nil; !errors.Is(err, raft.ErrOldVersion) {
			return err
		}
		f.refusal = err
		f.fsm.logger.Warn("timers are due, but cannot fire", "error", err)
	} else if f.isAsking.CompareAndSwap(false, true) {
		go func() {
			defer f.isAsking.Store(false)
			if err := f.Node.RequireVersion(context.Background(), version); errors.Is(err, raft.ErrOldVersion) {
				f.fsm.logger.Warn("timers are due, but cannot fire", "error", err)
			}
		}()
	}
	return f.refusal
}

// A round is the set of timers whose entries are in flight together.
type round[S any] struct {
	*firer[S]
	reading
	errVersion, catchUp func() error // Each runs at most once in a round.

	used     [laneCount]int // The used part of each share.
	alarms   []*alarm       // All alarms that were taken.
	futures  []raft.ApplyFuture
	panicked map[*commandType]bool // The commands whose panics were logged.
}

// share returns the used part of a lane's share. Short and long timers have one together, so that
// they fire in order.
func (r *round[S]) share(l lane) *int {
	if l == shortLane {
		l = longLane
	}
	return &r.used[l]
}

func (r *round[S]) take(isOpen func(lane) bool) *alarm {
	a := r.fsm.alarms.take(r.reading, isOpen)
	if a != nil {
		r.alarms = append(r.alarms, a)
	}
	return a
}

func (r *round[S]) propose(a *alarm, data []byte) {
	*r.share(a.lane)++
	r.futures = append(r.futures, r.Node.Apply(data, 0))
}

func (r *round[S]) proposeKeys() {
	isOpen := func(l lane) bool { return l == keyLane && *r.share(l) < keyBatch }
	for a := r.take(isOpen); a != nil; a = r.take(isOpen) {
		r.propose(a, r.fsm.machine.timerEntry(a.name, a.timer))
	}
}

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
			a.lane, a.earliest = versionLane, r.now+lastFirePause
			*r.share(versionLane) = fireBatch
			continue
		}
		if failure := r.tryTimer(e); failure != nil {
			r.holdBack(a, e.command, failure)
			continue
		}
		r.propose(a, data)
	}
	return nil
}

// tryTimer runs a timer's command on a copy of the state.
func (r *round[S]) tryTimer(e *entry) *panicError {
	if e.command == forgetKey {
		return nil
	}
	failure := r.tryOnce(e.command, e.input, "")
	if failure != nil && len(r.panicked) == 0 && r.catchUp() == nil {
		return r.tryOnce(e.command, e.input, "") // The panic may be due to an outdated state.
	}
	return failure
}

// holdBack decides when a timer is tried again whose command has panicked in its trial.
//
// The earlier timers of the round may avert the panic, so the timer gets another trial after them.
// Its lane waits for that, and so stays in order. But once a panic has proved real, more are likely,
// and a round trip for each would hold the lane up.
func (r *round[S]) holdBack(a *alarm, command *commandType, failure *panicError) {
	switch {
	case a.lane == panicLane:
		*r.share(panicLane)++
	case len(r.futures) == 0:
	case len(r.panicked) == 0:
		*r.share(a.lane) = fireBatch
		return
	default:
		a.lane = panicLane
		return
	}
	a.lane, a.due = panicLane, r.now+panicPause
	if !r.panicked[command] {
		r.panicked[command] = true
		r.fsm.logger.Error("a command has panicked in its trial, and was not proposed", "error", failure, "stack", string(failure.stack))
	}
}
