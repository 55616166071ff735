package rafttest

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// This file checks an FSM that applies commands while a snapshot is open, as it does on a server.

const sharedMemoryCause = "The snapshot probably shares memory with the live state. Snapshot must copy all that Apply changes in place, " +
	"including what pointers, maps and slices refer to. If SnapshotAndRestore fails too, mend that first."

func (m *fsmProbe) checkMoment() {
	fsm, want := m.newFSM(), m.newFSM()
	m.apply(fsm, m.log(1, 200))
	m.apply(want, m.log(1, 200))
	later := slices.Concat(m.log(2, 200), m.log(3, 500))
	handle := m.handle(fsm)
	snapshot, _ := m.snapshotBeside(fsm, handle, later, func(a *applier) []byte {
		a.applyAndWait(200)
		a.start(500) // concurrently with Persist, for the race detector
		return m.persist(handle)
	})
	if diff := m.snapshotApart(m.restored(snapshot), want); diff != "" {
		m.fatalf("%s%s", diff, m.encodingHint())
	}
	m.reportIfRepeatable(m.momentsApart)
}

// momentsApart takes many snapshots, because one may be followed by no command that reveals a
// mistake. It describes the first difference from an FSM that takes none, or returns "".
func (m *fsmProbe) momentsApart() string {
	const moments, commands = 20, 20
	const lostCause = "Apply probably drops or refuses commands while a snapshot is open. It may wait instead."
	fsm, want := m.newFSM(), m.newFSM()
	for log := range slices.Chunk(m.log(1, moments*commands), commands) {
		handle, err := fsm.Snapshot()
		if err != nil { // for example, of an empty state; other checks report that
			m.apply(fsm, log)
			m.apply(want, log)
			continue
		}
		snapshot, results := m.snapshotBeside(fsm, handle, log, func(a *applier) []byte {
			a.applyAndWait(commands / 2)
			sink := &pausingSink{memorySink: memorySink{room: -1}, pause: sync.OnceFunc(func() { a.applyAndWait(commands / 2) })}
			m.must(handle.Persist(sink), "Persist")
			return sink.Bytes()
		})
		if restored := m.newFSM(); tryRestore(restored, snapshot) {
			if diff := m.snapshotApart(restored, want); diff != "" {
				return diff
			}
		}
		if diff := cmp.Or(resultsApart(log, results, m.apply(want, log)), m.statesApart(fsm, want)); diff != "" {
			return "with an open snapshot and without one, " + diff + "\n" + lostCause
		}
	}
	return ""
}

// snapshotApart describes how an FSM that has restored a snapshot differs from want, or returns "".
func (m *fsmProbe) snapshotApart(restored, want raft.FSM) string {
	if diff := m.statesApart(restored, want); diff != "" {
		return "in a snapshot that was persisted after later commands, and at the call of Snapshot, " + diff + "\n" + sharedMemoryCause
	}
	return ""
}

// snapshotBeside lets persist write an open snapshot of fsm while an applier works through the log,
// and releases it. It returns the snapshot and the results of the whole log.
func (m *fsmProbe) snapshotBeside(fsm raft.FSM, handle raft.FSMSnapshot, log []*raft.Log, persist func(*applier) []byte) (snapshot []byte, results []any) {
	a := m.newApplier(fsm, log)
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

func (m *fsmProbe) newApplier(fsm raft.FSM, log []*raft.Log) *applier {
	a := &applier{m: m, log: log, queue: make(chan *raft.Log, len(log)), applied: make(chan any, len(log))}
	m.spawn(func() {
		defer close(a.applied)
		for e := range a.queue {
			a.applied <- m.applyOne(fsm, e)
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
		if a.m.hasWaited {
			patience /= 10
		}
		select {
		case result, ok := <-a.applied:
			if !ok {
				return
			}
			a.results = append(a.results, result)
		case <-time.After(patience):
			a.m.hasWaited = true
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
