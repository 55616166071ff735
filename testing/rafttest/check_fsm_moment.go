package rafttest

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// This file checks an FSM that applies commands while a snapshot is open, as it does on a server.

// These formats describe a difference between two states, and name its likely cause.
const (
	sharedMemory = "in a snapshot that was persisted after later commands, and at the call of Snapshot, %s\n" +
		"The snapshot probably shares memory with the live state. Snapshot must copy all that Apply changes in place, " +
		"including what pointers, maps and slices refer to. If SnapshotAndRestore fails too, mend that first."
	lostCommands = "with an open snapshot and without one, %s\n" +
		"Apply probably drops or refuses commands while a snapshot is open. It may wait instead."
	staleSnapshot = "in an FSM's later snapshot and in the first of another, %s\n" +
		"Snapshot probably keeps something of an earlier snapshot, such as its bytes or a map."
)

func (m *fsmProbe) checkMoment() {
	fsm, want := m.newFSM(), m.newFSM()
	m.apply(fsm, m.log(1, 200))
	m.apply(want, m.log(1, 200))
	later := slices.Concat(m.log(2, 200), m.log(3, 500))
	handle := m.handle(fsm)
	snapshot, _ := m.snapshotBeside(handle, m.newApplier(fsm, later, m.apply), func(a *applier) []byte {
		a.applyAndWait(200)
		a.start(500) // concurrently with Persist, for the race detector
		return m.persist(handle)
	})
	if diff := m.statesApart(m.restored(snapshot), want); diff != "" {
		m.fatalf(sharedMemory+"%s", diff, m.encodingHint())
	}
	m.reportIfRepeatable(m.momentsApart)
}

// momentsApart takes many snapshots, because one may be followed by no command that reveals a
// mistake. It describes the first difference from an FSM that applies nothing meanwhile, or returns "".
func (m *fsmProbe) momentsApart() string {
	fsm, want, log := m.newFSM(), m.newFSM(), m.log(1, 400)
	for part := range slices.Chunk(log, 20) {
		if diff := m.momentApart(fsm, want, part, 10); diff != "" {
			return diff
		}
	}
	if diff := m.laterSnapshotApart(want, log); diff != "" {
		return diff
	}
	return m.shortMomentsApart()
}

// laterSnapshotApart compares the next snapshot of an FSM that has applied a log with another's first.
func (m *fsmProbe) laterSnapshotApart(fsm raft.FSM, log []*raft.Log) string {
	if _, ok := m.deviations["RestoreReplacesAll"]; ok {
		return "" // its snapshots may be incremental
	}
	untouched := m.newFSM()
	m.serve(untouched, log)
	if diff := m.savedStatesApart(fsm, untouched); diff != "" {
		return fmt.Sprintf(staleSnapshot, diff)
	}
	return ""
}

// shortMomentsApart keeps each snapshot open for only two commands, because a common command may
// replace what it shares before a rare one changes that. It ends early if the FSM is slow, or waits.
func (m *fsmProbe) shortMomentsApart() string {
	fsm, want, began, waits := m.newFSM(), m.newFSM(), time.Now(), m.waits
	for part := range slices.Chunk(m.log(2, 600), 2) {
		if diff := m.momentApart(fsm, want, part, 0); diff != "" {
			return diff
		}
		if time.Since(began) > 3*time.Second || m.waits > waits+20 {
			break
		}
	}
	return ""
}

// momentApart applies a log to two FSMs with the same state, of which the first has a snapshot open.
// It gets the given number of commands during Persist, and the others before.
func (m *fsmProbe) momentApart(fsm, want raft.FSM, log []*raft.Log, duringPersist int) string {
	early, ok := trySnapshot(want)
	handle, err := fsm.Snapshot()
	if err != nil { // for example, of an empty state; other checks report that
		m.serve(fsm, log)
		m.serve(want, log)
		return ""
	}
	late, results := m.snapshotBeside(handle, m.newApplier(fsm, log, m.serve), func(a *applier) []byte {
		a.applyAndWait(len(log) - duringPersist)
		sink := &pausingSink{memorySink: memorySink{room: -1}, pause: sync.OnceFunc(func() { a.applyAndWait(duringPersist) })}
		m.must(handle.Persist(sink), "Persist")
		return sink.Bytes()
	})
	if ok {
		if diff := m.snapshotsApart(late, early); diff != "" {
			return fmt.Sprintf(sharedMemory, diff)
		}
	}
	statesApart := m.statesApart
	if m.stateOf == nil {
		statesApart = m.savedStatesApart // which passes over a Snapshot that fails
	}
	if diff := cmp.Or(resultsApart(log, results, m.serve(want, log)), statesApart(fsm, want)); diff != "" {
		return fmt.Sprintf(lostCommands, diff)
	}
	return ""
}

// serve applies a log, entry by entry, with the method that a server would call. It returns the results.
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

// snapshotBeside lets persist write an open snapshot while an applier works through its log, and
// releases it. It returns the snapshot and the results of the whole log.
func (m *fsmProbe) snapshotBeside(handle raft.FSMSnapshot, a *applier, persist func(*applier) []byte) (snapshot []byte, results []any) {
	defer func() { results = a.finish() }()
	defer handle.Release()
	snapshot = persist(a)
	a.wait()
	return snapshot, nil
}

// pausingSink calls pause at each Write.
type pausingSink struct {
	memorySink
	pause func()
}

func (s *pausingSink) Write(b []byte) (int, error) {
	s.pause()
	return s.memorySink.Write(b)
}

// applier applies a log on its own goroutine, because Apply may wait until a snapshot is released.
type applier struct {
	m       *fsmProbe
	log     []*raft.Log
	started int
	queue   chan *raft.Log
	applied chan any // the results, closed at the end
	results []any
}

func (m *fsmProbe) newApplier(fsm raft.FSM, log []*raft.Log, apply func(raft.FSM, []*raft.Log) []any) *applier {
	a := &applier{m: m, log: log, queue: make(chan *raft.Log, len(log)), applied: make(chan any, len(log))}
	m.spawn(func() {
		defer close(a.applied)
		for e := range a.queue {
			a.applied <- apply(fsm, []*raft.Log{e})[0]
		}
	})
	return a
}

// start lets the goroutine apply the next n entries.
func (a *applier) start(n int) {
	for _, e := range a.log[a.started:][:n] {
		a.queue <- e
	}
	a.started += n
}

func (a *applier) applyAndWait(n int) {
	a.start(n)
	a.wait()
}

// wait returns when the started entries are applied, or Apply seems to wait for the snapshot. To
// give up too early only makes the check miss more.
func (a *applier) wait() {
	for len(a.results) < a.started {
		patience := 100 * time.Millisecond
		if a.m.waits > 0 {
			patience /= 10
		}
		select {
		case result, ok := <-a.applied:
			if !ok {
				return
			}
			a.results = append(a.results, result)
		case <-time.After(patience):
			a.m.waits++
			a.m.tolerate()
			return
		}
	}
}

// finish applies the rest of the log, and returns all results.
func (a *applier) finish() []any {
	a.start(len(a.log) - a.started)
	close(a.queue)
	for result := range a.applied {
		a.results = append(a.results, result)
	}
	return a.results
}
