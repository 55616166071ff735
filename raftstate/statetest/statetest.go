// Package statetest tests a service that is built on package raftstate. [Check] tries its commands
// at random, and [Run] gives a test a cluster in virtual time.
package statetest

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/raftstate"
	"github.com/hashicorp/raft/raftstate/internal/inside"
	"github.com/hashicorp/raft/testing/rafttest"
)

// Check runs random commands of a service, and the timers that they set: first on one state
// machine, and then on a cluster with the faults of [rafttest.Simulate]. It takes about a second,
// and must not be called in a bubble of package testing/synctest.
//
// The function next returns a command, such as Add{}, for a recent state. It must draw its random
// numbers from rng. It is also the place to check the state's invariants, with t.Errorf. Timers
// and leases end in random order, whatever their delays.
//
// Check fails t if
//
//   - a command panics, is not deterministic, or never succeeds;
//   - a command returns a shared error that is not declared with [raftstate.NewRejection];
//   - the servers differ, or a snapshot does not restore the state;
//   - the service breaks the rules for upgrades in the documentation of package raftstate.
//
// For the last check, Check keeps a recording of each version in dir, usually "testdata": the
// fields, and some hundred commands with their effects. The first successful run of a version
// writes v0.json, v1.json and so on, and all later runs must repeat them. Commit these files. Until
// a version is released, delete its file whenever you change its commands or fields on purpose.
//
// A new field in the state or in a result needs a new version, and must stay zero until
// [raftstate.Tx.Version] has reached that version. A released command may change its behaviour from
// a new version on. If a field is already released but is missing from its version's recording,
// Check's message says how to add it there. Check cannot tell a panic that is kept below a version
// from a new one, so next must avoid that case.
//
// Check cannot find
//
//   - a change of a released command that no recorded entry reaches, such as a new validation that
//     all recorded arguments pass, even if next now returns arguments that fail it;
//   - a panic, or a new field that is set too early, in a case that next does not produce
//     before its first command of the new version;
//   - a change since a version whose recording is missing, or was written anew;
//   - a dependence on the machine, such as on its type of CPU, time zone or environment;
//   - mistakes of callers, such as a key of CallOnce that is retried with another command.
func Check[S any](t *testing.T, m *raftstate.Machine[S], dir string, next func(rng *rand.Rand, state S) any) {
	t.Helper()
	s := newService(m, next)
	current, err := s.checkAlone(t, dir)
	if err != nil {
		t.Fatal(err)
	}
	s.simulate(t)
	if t.Failed() {
		return
	}
	if err := current.saveIfNew(dir); err != nil {
		t.Fatal(err)
	}
}

// A service is the raftstate.Machine under test, with the test's generator of random commands.
type service struct {
	inside.Machine
	version uint64
	next    func(*rand.Rand, inside.FSM) any
}

func newService[S any](m *raftstate.Machine[S], next func(*rand.Rand, S) any) *service {
	return &service{inside.Of(m), m.Version(), func(rng *rand.Rand, f inside.FSM) any { return next(rng, f.State().(S)) }}
}

// draw returns a random log entry for the state of f, and the name of its command. The entry fires
// a pending timer, or is a call with the sequence number seq.
func (s *service) draw(rng *rand.Rand, f inside.FSM, seq uint64) (name string, entry []byte, err error) {
	if rng.IntN(5) == 0 {
		if name, entry := f.Timer(int(rng.Int32())); entry != nil {
			return name, entry, nil
		}
	}
	return f.Call(s.next(rng, f), seq)
}

// simulate runs the service on a cluster with faults.
func (s *service) simulate(t *testing.T) {
	t.Helper()
	var (
		mu     sync.Mutex
		latest inside.FSM // The state machine that has got furthest.
		index  uint64     // The last entry that latest has applied.
		calls  uint64
		once   sync.Once
	)
	fail := func(err error) { once.Do(func() { t.Error(err) }) }
	applied := func(f inside.FSM, l *raft.Log, response any) {
		if err := checkResponse(l.Data, response); err != nil {
			fail(err)
		}
		mu.Lock()
		defer mu.Unlock()
		if l.Index > index {
			latest, index = f, l.Index
		}
	}
	latest = s.NewFSM()
	rafttest.Simulate(t, rafttest.SimulateOptions{
		Duration: 30 * time.Second,
		NewFSM:   func() raft.FSM { return watchedFSM{s.NewFSM(), applied} },
		Command: func(rng *rand.Rand, _ int) []byte {
			mu.Lock()
			defer mu.Unlock()
			calls++
			_, entry, err := s.draw(rng, latest, calls)
			if err != nil {
				fail(err)
			}
			return entry
		},
	})
}

// A watchedFSM reports each entry that it has applied.
type watchedFSM struct {
	inside.FSM
	applied func(f inside.FSM, l *raft.Log, response any)
}

func (f watchedFSM) Apply(l *raft.Log) any {
	response := f.FSM.Apply(l)
	f.applied(f.FSM, l, response)
	return response
}

// checkResponse returns an error if the response to an entry would halt a server.
func checkResponse(entry []byte, response any) error {
	if h, ok := response.(*private.Halt); ok {
		return fmt.Errorf("the entry %s halts the server: %w", entry, h.Cause)
	}
	return nil
}
