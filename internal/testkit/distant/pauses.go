package distant

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// This file measures how long the slowest client waits during a routine event, at a round trip of a
// millisecond.

// Routine describes a cluster of three servers, each of which has a steady client.
type Routine struct {
	Setup Setup
	Sync  time.Duration // the duration of a sync
	TLS   bool
	Call  func(context.Context, *Machine) error // makes one call of a client
}

// Propose is the call of a client that writes.
func Propose(ctx context.Context, m *Machine) error {
	_, _, err := m.node.Load().Propose(ctx, []byte("command"))
	return err
}

// ReadIndex is the call of a client that reads.
func ReadIndex(ctx context.Context, m *Machine) error {
	_, err := m.node.Load().ReadIndex(ctx)
	return err
}

// An Event happens to the cluster of a [Routine]. Its argument is the leader.
type Event func(*routine, *Machine)

// These are the routine events.
var (
	Kill           Event = (*routine).kill
	PowerLoss      Event = (*routine).losePower
	GracefulStop   Event = (*routine).stopGracefully
	Transfer       Event = (*routine).transferFrom
	RollingRestart Event = (*routine).restartInTurn
	Removal        Event = (*routine).remove

	RemovalAfterTransfer Event = func(r *routine, leader *Machine) {
		r.transferFrom(leader)
		r.remove(leader)
	}
)

// A pause is the worst that the clients have met during an event. A client counts until its own
// server leaves.
type pause struct {
	longest time.Duration // the longest time for which a client has tried without a success
	failure error         // the first error of a call
}

// Check fails the test if the longest pause exceeds limit, or if a call fails although none may. A
// split vote costs a timeout, so the event gets more than one attempt to stay within the limit.
func (r Routine) Check(t *testing.T, event Event, limit time.Duration, mayFail bool) {
	attempts := 2
	if limit > time.Second {
		attempts = 5 // votes are split far more often after a timeout
	}
	for range attempts {
		worst := r.play(t, event)
		t.Logf("the longest pause is %v", worst.longest.Round(ms))
		if worst.failure != nil && !mayFail {
			t.Fatalf("a call has failed: %v", worst.failure)
		}
		if worst.longest <= limit {
			return
		}
	}
	t.Errorf("the limit is %v", limit)
}

// routine is one run of an event.
type routine struct {
	*life
	call   func(context.Context, *Machine) error
	shifts map[*Machine]*shift // of the servers that take calls

	mu    sync.Mutex
	worst pause
}

// A shift is the time for which a server takes calls.
type shift struct {
	ctx     context.Context
	cancel  context.CancelFunc // ends the calls that are under way
	isOver  atomic.Bool        // no further call begins
	clients sync.WaitGroup
}

func (r Routine) play(t *testing.T, event Event) pause {
	run := &routine{call: r.Call, shifts: map[*Machine]*shift{}}
	Healthy{RoundTrip: ms, Timeouts: 1, TLS: r.TLS, Sync: r.Sync}.run(t, r.Setup, func(l *life) {
		run.life = l
		for _, m := range l.machines[:len(Founders)] {
			l.start(m)
		}
		time.Sleep(20*time.Second + rand.N(time.Second)) // hosts balance their leaders meanwhile
		defer run.finishCalls()
		for _, m := range l.machines[:len(Founders)] {
			run.beginShift(m)
		}
		leader := run.leadingMachine()
		run.awaitBusyMoment()
		event(run, leader)
		time.Sleep(100 * ms)
	})
	return run.worst
}

func (r *routine) leadingMachine() *Machine {
	r.await("there is a leader", func(_ string, node *raft.Raft) bool { return node.State() == raft.Leader })
	id, _ := r.leader()
	return r.machines[slices.Index(Founders, id)]
}

// beginShift waits until a server serves, and gives it a steady client.
func (r *routine) beginShift(m *Machine) {
	s := new(shift)
	s.ctx, s.cancel = context.WithTimeout(r.t.Context(), stepTime)
	r.shifts[m] = s
	r.must(r.call(s.ctx, m))
	s.clients.Go(func() {
		for !s.isOver.Load() {
			r.callUntilSuccess(s.ctx, m)
			time.Sleep(rand.N(20 * ms))
		}
	})
}

// dismissClients ends the calls on a server that is about to leave. It takes no time.
func (r *routine) dismissClients(m *Machine) {
	r.shifts[m].isOver.Store(true)
	r.shifts[m].cancel()
}

// finishCalls waits for the calls that are under way.
func (r *routine) finishCalls() {
	for _, s := range r.shifts {
		s.isOver.Store(true)
		s.clients.Wait()
		s.cancel()
	}
}

// awaitBusyMoment returns when a further call has just begun on each server, so that the event
// always meets one that is under way.
func (r *routine) awaitBusyMoment() {
	time.Sleep(100*ms + rand.N(20*ms))
	for m, s := range r.shifts {
		s.clients.Go(func() { r.callUntilSuccess(s.ctx, m) })
	}
	time.Sleep(r.RoundTrip / 4)
}

// callUntilSuccess repeats a call until it succeeds or ctx ends, and records the pause.
func (r *routine) callUntilSuccess(ctx context.Context, m *Machine) {
	for began := time.Now(); ctx.Err() == nil; time.Sleep(ms) {
		err := r.call(ctx, m)
		if errors.Is(ctx.Err(), context.Canceled) {
			return
		}
		r.mu.Lock()
		r.worst = pause{max(r.worst.longest, time.Since(began)), cmp.Or(r.worst.failure, err)}
		r.mu.Unlock()
		if err == nil {
			return
		}
	}
}

func (r *routine) kill(m *Machine) {
	r.dismissClients(m)
	m.Kill(func() {}) // The stores keep all that the server writes.
	r.shifts[m].clients.Wait()
	m.node.Store(nil)
}

func (r *routine) losePower(m *Machine) {
	for _, other := range Founders {
		r.network.Cut(m.ID, other)
		r.network.Cut(other, m.ID)
	}
	r.kill(m)
}

func (r *routine) stopGracefully(m *Machine) {
	r.dismissClients(m)
	r.must(m.Close(context.Background()))
	r.must(m.Port.Close())
	r.shifts[m].clients.Wait()
	m.node.Store(nil)
}

func (r *routine) transferFrom(m *Machine) { r.must(m.node.Load().LeadershipTransfer().Error()) }

func (r *routine) restartInTurn(*Machine) {
	for _, m := range r.machines[:len(Founders)] {
		r.stopGracefully(m)
		r.start(m)
		r.beginShift(m)
		r.awaitBusyMoment()
	}
}

// remove removes a server, which keeps running.
func (r *routine) remove(m *Machine) {
	r.dismissClients(m)
	r.must(r.leadingMachine().node.Load().RemoveServer(raft.ServerID(m.ID), 0, 0).Error())
}
