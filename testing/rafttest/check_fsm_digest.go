package rafttest

import (
	"bytes"
	"context"
	"fmt"
	"reflect"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/conformance"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// This file checks that the digests of two ComparableFSMs are equal if and only if their states
// are equal.

// digestChecks are the checks that apply only to a ComparableFSM.
var digestChecks = []conformance.Check[*fsmProbe]{
	{
		Name:      "DigestOfCopies",
		Contract:  "FSMs that have applied the same commands have the same scheme and sum, regardless of timing and batching",
		Otherwise: "healthy servers are reported as diverged",
		Run:       (*fsmProbe).checkDigestOfCopies,
	},
	{
		Name:      "DigestAfterRestore",
		Contract:  "an FSM that restores another FSM's snapshot has the same digest, regardless of its previous state and log position",
		Otherwise: "a server that was restarted or got a snapshot is reported as diverged",
		Run: func(m *fsmProbe) {
			used := m.newFSM()
			m.apply(used, m.log(3, 100))
			for _, size := range []int{300, 1, 0} {
				original, fresh := m.newFSM(), m.newFSM()
				m.apply(original, m.log(1, size))
				snapshot, want := m.snapshot(original), m.digest(original)
				m.apply(original, m.log(2, 20))
				for _, copied := range []raft.FSM{fresh, used} {
					m.restore(copied, snapshot)
					m.sameDigest(fmt.Sprintf("restored from a snapshot after %d commands", size), m.digest(copied), want)
					m.apply(copied, m.log(2, 20))
					m.sameDigest("after Restore and more commands", m.digest(copied), m.digest(original))
				}
			}
		},
	},
	{
		Name:      "DigestIsOfItsMoment",
		Contract:  "sum returns the digest of the state as of the call of Digest, even if commands are applied before or during sum",
		Otherwise: "servers under load are reported as diverged",
		Run:       (*fsmProbe).checkDigestMoment,
	},
	{
		Name:      "DigestFollowsTheState",
		Contract:  "under one scheme, different states have different sums and equal states have equal sums",
		Otherwise: "a server that has diverged counts as equal, or is never compared",
		Run:       (*fsmProbe).checkDigestFollows,
	},
	{
		Name:      "DigestChangesNothing",
		Contract:  "Digest and sum leave the state as it was, and sum releases the captured state even if its context is cancelled",
		Otherwise: "a comparison makes servers differ, or the next Restore hangs",
		Run: func(m *fsmProbe) {
			with, without := m.newFSM(), m.newFSM()
			cancelled, cancel := context.WithCancel(context.Background())
			cancel()
			for i := range uint64(5) {
				log := m.log(i, 40)
				m.sameResults("with digests between the commands, and without", log, m.apply(with, log), m.apply(without, log))
				m.digest(with)
				_, sum := m.capture(with)
				// The result of a canceled digest is ignored, as it is on a real node.
				_, _ = sum(cancelled)
			}
			m.sameState("the state", m.state(with), m.state(without))
			m.restore(with, m.snapshot(without))
			m.sameDigest("after cancelled digests and a Restore", m.digest(with), m.digest(without))
		},
	},
}

// fsmDigest is a computed digest of an FSM's state: the scheme that Digest returns, and the hash
// from its sum function.
type fsmDigest struct{ scheme, sum string }

func (d fsmDigest) String() string { return fmt.Sprintf("%.32x of the scheme %q", d.sum, d.scheme) }

func (m *fsmProbe) capture(fsm raft.FSM) (string, func(context.Context) ([]byte, error)) {
	digesting, _ := asComparable(fsm)
	scheme, sum := digesting.Digest()
	if sum == nil {
		m.Fatalf("Digest returns no function")
	}
	return scheme, sum
}

func (m *fsmProbe) compute(scheme string, sum func(context.Context) ([]byte, error)) fsmDigest {
	result, err := sum(context.Background())
	m.Must(err, "the sum of Digest")
	return fsmDigest{scheme, string(result)}
}

func (m *fsmProbe) digest(fsm raft.FSM) fsmDigest { return m.compute(m.capture(fsm)) }

func (m *fsmProbe) sameDigest(when string, got, want fsmDigest) {
	if got != want {
		m.Errorf("the digest %s is %v, want %v", when, got, want)
	}
}

func (m *fsmProbe) checkDigestOfCopies() {
	original, log := m.newFSM(), m.log(1, 300)
	m.apply(original, log)
	want := m.digest(original)
	m.sameDigest("at a second call", m.digest(original), want)
	m.later(muchLater, func() {
		copied := m.newFSM()
		m.apply(copied, log)
		m.sameDigest("of a copy at another time", m.digest(copied), want)
	})
	if batching, ok := m.newFSM().(raft.BatchingFSM); ok {
		m.applyBatch(batching, log[:7])
		m.applyBatch(batching, log[7:64])
		m.apply(batching, log[64:])
		m.sameDigest("after batches", m.digest(batching), want)
	}
}

func (m *fsmProbe) checkDigestMoment() {
	fsm := m.newFSM()
	m.apply(fsm, m.log(1, 200))
	want := m.digest(fsm)
	scheme, sum := m.capture(fsm)
	before, meanwhile := m.log(2, 50), m.log(3, 300)
	isAhead := make(chan struct{})
	done := m.Spawn(func() {
		m.apply(fsm, before)
		close(isAhead)
		m.apply(fsm, meanwhile)
	})
	defer func() { <-done }()
	select {
	case <-isAhead:
	case <-time.After(time.Second):
		// Apply may block until sum has run, for example while sum holds a bbolt read transaction.
	}
	m.sameDigest("that was computed after later commands", m.compute(scheme, sum), want)
}

// checkDigestFollows checks that digests differ exactly when states differ. Two FSMs start from the
// same state and apply different commands at the same index. Their snapshots can then differ only
// in the commands' effects, not in a stored log index or entry count.
func (m *fsmProbe) checkDigestFollows() {
	a, b := m.newFSM(), m.newFSM()
	others := m.log(2, 100)
	for i, e := range m.log(1, len(others)) {
		snapshot, other := m.snapshot(a), sim.OwnEntry(e)
		other.Data = bytes.Clone(others[i].Data)
		m.restore(a, snapshot)
		m.restore(b, snapshot)
		m.applyOne(a, e)
		m.applyOne(b, other)
		x, y := m.digest(a), m.digest(b)
		commands := fmt.Sprintf("the commands %s and %s", conformance.Shorten(e.Data), conformance.Shorten(other.Data))
		switch isSame := reflect.DeepEqual(m.state(a), m.state(b)); {
		case x.scheme != y.scheme:
			m.Fatalf("%s lead to the schemes %q and %q", commands, x.scheme, y.scheme)
		case isSame && x != y:
			m.Fatalf("%s lead to one state, but to the digests %v and %v", commands, x, y)
		case !isSame && x == y:
			m.Fatalf("%s lead to different states, but both to the digest %v; if the states differ only in their encoding, use FSMState", commands, x)
		}
	}
}
