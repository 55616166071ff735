package raftstate

import (
	"cmp"
	"context"
	"time"

	"github.com/hashicorp/raft"
)

// This file proposes the entries of due timers. Only the leader does so.

const (
	// fireBatch is the number of timers whose entries are in flight at once.
	fireBatch = 256

	// After a failure the leader pauses, and doubles the pause with each further failure.
	firstFirePause = 10 * time.Millisecond
	lastFirePause  = 5 * time.Second

	// panicPause is the time between the trials of a timer whose command panics.
	panicPause = time.Minute
)

// fireTimers returns when no timer is due, or the node has stopped. On a follower it only waits,
// either for the leader's entries or for the leadership.
func (r *Replica[S]) fireTimers() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	alarms, leaders := r.fsm.alarms, r.Node.WatchLeader(ctx)
	for pause := firstFirePause; len(alarms.due(1)) > 0; {
		changed, retry := alarms.changed, (<-chan time.Time)(nil)
		if r.Node.State() == raft.Leader {
			err := r.fire(ctx, alarms.due(fireBatch))
			if err == nil {
				pause = firstFirePause
				continue
			}
			if pause == lastFirePause { // Shorter failures are normal while the leader changes.
				r.fsm.logger.Warn("timers are due, but cannot fire", "error", err)
			}
			changed, retry, pause = nil, time.After(pause), min(2*pause, lastFirePause)
		}
		select {
		case <-changed:
		case <-retry:
		case _, isRunning := <-leaders:
			if !isRunning {
				alarms.setRing(nil)
				return
			}
		}
	}
}

// fire proposes the entries of timers, waits until they are applied, and returns the first error.
// It postpones a timer that cannot be proposed, so that the others are not held up.
func (r *Replica[S]) fire(ctx context.Context, due []*alarm) (err error) {
	// A restored backup can have timers of a version that the cluster does not require yet.
	errVersion := r.Node.RequireVersion(ctx, r.fsm.current.Load().Version)
	var futures []raft.ApplyFuture
	postponed := 0
	for _, a := range due {
		data := r.fsm.machine.timerEntry(a.name, a.timer)
		// Tx.After has encoded the command, or Restore has checked it.
		e, _ := r.fsm.machine.parse(data)
		if errVersion != nil && e.command.version > 0 {
			postponed++
			r.fsm.alarms.postpone(a, lastFirePause)
			continue
		}
		if e.command != forgetKey && r.tryOnce(e.command, e.input, "") != nil {
			if len(futures) > 0 {
				break // The earlier timers may avert the panic, so the next batch tries again.
			}
			if r.try(ctx, e.command, e.input, "") != nil {
				r.fsm.alarms.postpone(a, panicPause)
				continue
			}
		}
		futures = append(futures, r.Node.Apply(data, 0))
	}
	if postponed > 0 {
		r.fsm.logger.Warn("timers are due, but cannot fire", "error", errVersion)
	}
	for _, future := range futures {
		err = cmp.Or(err, future.Error())
	}
	return err
}
