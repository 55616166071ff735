package rafttest

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// This file checks an FSM that applies commands while a snapshot is open, as it does on a server.
//
// That may leave a harmless trace in the state: bbolt, for one, then uses other pages of its
// file, and a store of versions keeps old ones. So states count only if they equal those of an
// undisturbed FSM, which applies the same log with no snapshot open.

// These formats describe a difference between two FSMs, and name its likely cause.
const (
	sharedMemory = "in a snapshot that was persisted after later commands, and at the call of Snapshot, %s\n" +
		"The snapshot probably shares memory with the live state. Snapshot must copy all that Apply changes in place, " +
		"including what pointers, maps and slices refer to. If SnapshotAndRestore fails too, mend that first."
	lostCommands = "with an open snapshot and without one, %s\n" +
		"Apply probably drops or refuses commands while a snapshot is open. It may wait instead."
)

func (m *fsmProbe) checkMoment() {
	first, before, meanwhile := m.log(1, 200), m.log(2, 200), m.log(3, 500)
	fsm, undisturbed := m.applied(first), m.applied(first)
	snapshot := m.persistLate(m.handle(fsm), func() { m.apply(fsm, before) }, func() { m.apply(fsm, meanwhile) })
	if diff := m.statesApart(m.restored(snapshot), undisturbed); diff != "" {
		m.apply(undisturbed, slices.Concat(before, meanwhile))
		if m.stateOf != nil || m.statesApart(fsm, undisturbed) == "" {
			m.Fatalf(sharedMemory+"%s", diff, m.encodingHint())
		}
	}
	m.reportIfRepeatable(func() string { return m.shortMomentsApart(slices.Concat(first, before)) })
}

// shortMomentsApart keeps many snapshots open for a few commands each, because a common command may
// replace what a snapshot shares before a rare one changes that. It describes the first mistake, or
// returns "". It ends early if the FSM is slow, as it is if Apply waits for each snapshot.
func (m *fsmProbe) shortMomentsApart(log []*raft.Log) string {
	fsm, undisturbed := m.newFSM(), m.newFSM()
	began, hasTrace, shared := time.Now(), false, ""
	for part := range slices.Chunk(log, 5) {
		if m.Failed() || time.Since(began) > 2*time.Second {
			break
		}
		early, isTaken := trySnapshot(undisturbed)
		want := m.serve(undisturbed, part)
		if !isTaken {
			m.serve(fsm, part)
			continue
		}
		late, got := m.serveBesideSnapshot(fsm, part)
		if diff := resultsApart(part, got, want); diff != "" {
			return fmt.Sprintf(lostCommands, diff)
		}
		hasTrace = hasTrace || m.statesApart(fsm, undisturbed) != ""
		if !hasTrace && shared == "" && late != nil && !bytes.Equal(late, early) {
			// The two snapshots may differ only in their encoding.
			open := len(m.made)
			shared = m.statesApart(m.restored(late), m.restored(early))
			m.closeFSMsAfter(open)
		}
	}
	if hasTrace || shared == "" { // a trace may show in the open snapshot before it shows in the state
		return ""
	}
	return fmt.Sprintf(sharedMemory, shared)
}

// serveBesideSnapshot serves a log between Snapshot and Persist. The snapshot is nil if the FSM
// declines it.
func (m *fsmProbe) serveBesideSnapshot(fsm raft.FSM, log []*raft.Log) (snapshot []byte, results []any) {
	handle, err := fsm.Snapshot()
	if err != nil {
		return nil, m.serve(fsm, log)
	}
	snapshot = m.persistLate(handle, func() { results = m.serve(fsm, log) }, func() {})
	return snapshot, results
}

// persistLate persists and releases an open snapshot. It calls one function before Persist, and
// another beside it, for the race detector. They run on a goroutine of their own, because Apply may
// wait for Release.
func (m *fsmProbe) persistLate(handle raft.FSMSnapshot, before, meanwhile func()) []byte {
	// An Apply that makes no progress for this long probably waits. To give up too early only makes
	// the check miss more.
	const patience = 100 * time.Millisecond
	isAhead := make(chan struct{})
	done := m.Spawn(func() {
		before()
		close(isAhead)
		meanwhile()
	})
	defer func() { <-done }()
	defer handle.Release()
	m.AwaitWhileBusy(isAhead, patience)
	snapshot := m.persist(handle)
	m.AwaitWhileBusy(done, patience)
	return snapshot
}

// serve applies a log, entry by entry, with the method that a server would call.
func (m *fsmProbe) serve(fsm raft.FSM, log []*raft.Log) (results []any) {
	batching, ok := fsm.(raft.BatchingFSM)
	if !ok {
		return m.apply(fsm, log)
	}
	for batch := range slices.Chunk(log, 1) {
		results = append(results, m.applyBatch(batching, batch)...)
	}
	return results
}
