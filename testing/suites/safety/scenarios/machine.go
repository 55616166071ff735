package main

import (
	"encoding/json"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// machine is an FSM whose state is the list of commands that it was given.
type machine struct {
	applying               gate          // can block Apply
	restoring              gate          // can block Restore
	applyTime, restoreTime time.Duration // how long each call takes
	index                  atomic.Uint64 // of the last command that was applied

	mu    sync.Mutex
	fail  error // if set, Restore discards the state and returns this error
	state []string
	ever  []string // every applied command; Restore does not change it
}

func (m *machine) Apply(entry *raft.Log) any {
	m.applying.pass()
	time.Sleep(m.applyTime)
	defer m.index.Store(entry.Index)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.state = append(m.state, string(entry.Data))
	m.ever = append(m.ever, string(entry.Data))
	return nil
}

func (m *machine) Snapshot() (raft.FSMSnapshot, error) {
	return &picture{state: m.commands()}, nil
}

func (m *machine) Restore(snapshot io.ReadCloser) error {
	m.restoring.pass()
	defer snapshot.Close()
	if err := m.breaks(); err != nil {
		return err
	}
	var state []string
	if err := json.NewDecoder(snapshot).Decode(&state); err != nil {
		return err
	}
	time.Sleep(m.restoreTime)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.state = state
	return nil
}

// breaks simulates a failed restore. If failRestore has set an error, breaks discards the state and
// returns that error.
func (m *machine) breaks() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.fail != nil {
		m.state = nil
	}
	return m.fail
}

// failRestore makes every later Restore fail with err. A nil err makes Restore work again.
func (m *machine) failRestore(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.fail = err
}

// commands returns the state.
func (m *machine) commands() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.state)
}

// everApplied returns every command that Apply was given.
func (m *machine) everApplied() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.ever)
}

type picture struct {
	state []string
}

func (p *picture) Persist(sink raft.SnapshotSink) error {
	if _, err := sink.Write(encodeState(p.state...)); err != nil {
		_ = sink.Cancel()
		return err
	}
	return sink.Close()
}

func (p *picture) Release() {}

// encodeState returns the snapshot data of an FSM that has applied the given commands.
func encodeState(commands ...string) []byte {
	b, err := json.Marshal(append([]string{}, commands...))
	if err != nil {
		panic(err) // encoding strings cannot fail
	}
	return b
}
