package endure_test

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

// This file plays the history of a row, and checks the times in it.

const (
	// writesWithin is the longest time without a successful write, where a quorum is healthy.
	writesWithin = 2 * time.Minute

	// readyWithin is how long a server may take to catch up. The manual states only that a leader
	// retries a snapshot within ten minutes, but these states are small.
	readyWithin = 2 * time.Minute

	// wellWithin is how long a condition may last once all servers are ready. The manual states this
	// time for disk_slow, and none that is longer. It runs from an idle group's last write.
	wellWithin = 5 * time.Minute
)

func play(t *testing.T, row row) {
	r := &run{T: t, row: row, network: simnet.New()}
	r.fault = &fault{row: row, network: r.network, ended: make(chan struct{})}
	r.meter.begin()
	defer r.finish()
	r.found()
	r.beginFault()
	r.endure()
	if r.form == failover {
		r.failOver()
	}
	r.step("the fault ends")
	r.fault.end()
	r.awaitRecovery()
	r.checkStates()
}

// found starts the voters, and runs the load until a new server would need a snapshot.
func (r *run) found() {
	for _, id := range voters {
		r.must(r.addServer(id).start())
	}
	r.await("a compacted log", time.Now(), writesWithin+2*betweenSnapshots, r.each(func(s *server) error {
		if index := s.Raft.Status().SnapshotIndex; index < 3*shortCount/2 {
			return fmt.Errorf("the snapshot of %s ends at %d", s.ID, index)
		}
		return nil
	}))
}

func (r *run) beginFault() {
	first := r.awaitLeader()
	begun := make(chan struct{})
	begin := sync.OnceFunc(func() {
		r.faulty.fault.Store(r.fault)
		r.fault.begin(r.faulty.ID, slices.DeleteFunc(slices.Clone(voters), func(id string) bool { return id == r.faulty.ID }))
		close(begun)
	})
	switch r.victim {
	case leader:
		r.faulty = first
		begin()
	case voter:
		r.faulty = r.votersBut(first)[0]
		begin()
	case nonvoter:
		r.faulty = r.addServer(nonvoterID)
		r.faulty.beforeRestore = begin
		r.must(first.Raft.AddNonvoter(nonvoterID, nonvoterID, 0, 0).Error())
		r.must(r.faulty.start())
	}
	r.await("the fault of "+r.faulty.ID, time.Now(), readyWithin, func() error {
		select {
		case <-begun:
			return nil
		default:
			return errors.New("the non-voter has got no snapshot")
		}
	})
}

// endure lets the fault last. Unless it began on the leader, the clients must hardly notice it.
func (r *run) endure() {
	before := r.clients.progress()
	r.keepWriting(*lasting)
	due, succeeded := int(*lasting/interval), len(r.clients.progress().acknowledged)-len(before.acknowledged)
	if r.victim != leader && succeeded < due*99/100 {
		r.Errorf("only %d of %d writes have succeeded beside a faulty follower", succeeded, due)
	}
}

// keepWriting keeps up the load for a time, in which writes must go on succeeding.
func (r *run) keepWriting(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); r.tick() {
		if time.Since(r.clients.progress().lastSuccess) > writesWithin {
			r.Fatalf("no write has succeeded for %v: %v", writesWithin, r.describeLeader())
		}
	}
}

// failOver kills the leader, and starts it again.
func (r *run) failOver() {
	old := r.awaitLeader()
	switch {
	case r.faulty == old || !r.faulty.isVoter():
		r.kill(old)
		r.awaitWrite("a write without " + old.ID)
	case !r.slowsLog():
		r.failOverToVictim(old)
	default: // no quorum is healthy, so nothing is due
		r.kill(old)
		for range writesWithin / interval {
			r.tick()
		}
	}
	r.step(old.ID + " starts again")
	r.must(old.start())
	r.awaitWrite("a write after the restart")
	r.keepWriting(betweenSnapshots)
}

func (r *run) kill(s *server) {
	r.Helper()
	r.step(s.ID + " is killed")
	s.kill()
}

// failOverToVictim kills the leader when only the victim has its last entry, so that the victim wins.
func (r *run) failOverToVictim(old *server) {
	elected := make(chan raft.Observation, 1)
	observer := raft.NewObserver(elected, false, func(o *raft.Observation) bool { return o.Data == any(raft.Leader) })
	r.faulty.Raft.RegisterObserver(observer)
	defer r.faulty.Raft.DeregisterObserver(observer)
	mend := r.network.Cut(old.ID, r.votersBut(old, r.faulty)[0].ID)
	defer mend() // not before the election, because that delivers the entry
	r.clients.send(old.Raft, 0)
	time.Sleep(10 * simnet.Latency) // in virtual time, the victim has surely stored it by then
	r.kill(old)
	r.awaitWrite("a write without " + old.ID)
	if len(elected) == 0 {
		r.Fatal("the victim has not won the election, so the run has exercised too little")
	}
}

// awaitRecovery waits until the fault has left nothing behind.
func (r *run) awaitRecovery() {
	ended := time.Now()
	r.tick() // lets the work finish that has piled up, which could remove a snapshot
	r.must(r.each((*server).checkHasBase)())
	r.awaitWrite("a write after the fault")
	r.await("all are ready", ended, readyWithin, r.each((*server).checkReady))
	r.await("no condition is left", time.Now(), wellWithin, r.each((*server).checkConditions))
	r.await("all logs are short", ended, readyWithin+2*betweenSnapshots, r.each(r.checkLogIsShort))
	r.measure()
}

// checkStates checks that all servers have the same state, with each acknowledged write once.
func (r *run) checkStates() {
	time.Sleep(enqueueTimeout)
	done := r.clients.progress()
	if done.waiting > 0 {
		r.Errorf("%d calls have not returned", done.waiting)
	}
	r.must(r.each((*server).checkReady)())
	state := r.servers[0].state.list()
	for _, s := range r.servers[1:] {
		if !slices.Equal(s.state.list(), state) {
			r.Errorf("the states of %s and %s differ", r.servers[0].ID, s.ID)
		}
	}
	if slices.Sort(state); len(slices.Compact(slices.Clone(state))) < len(state) {
		r.Error("a command was applied twice")
	}
	for _, number := range done.acknowledged {
		if _, ok := slices.BinarySearch(state, number); !ok {
			r.Fatalf("the acknowledged write %d is lost", number)
		}
	}
	r.Logf("%d of %d writes have succeeded", len(done.acknowledged), done.proposed)
}
