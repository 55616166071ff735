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
	applyTime, restoreTime time.Duration // how long each call takes
	index                  atomic.Uint64 // of the last command that was applied

	mu    sync.Mutex
	state []string
}

func (m *machine) Apply(entry *raft.Log) any {
	m.applying.pass()
	time.Sleep(m.applyTime)
	defer m.index.Store(entry.Index)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.state = append(m.state, string(entry.Data))
	return nil
}

func (m *machine) Snapshot() (raft.FSMSnapshot, error) {
	return &picture{state: m.commands()}, nil
}

func (m *machine) Restore(snapshot io.ReadCloser) error {
	defer snapshot.Close()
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

// commands returns the state.
func (m *machine) commands() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.state)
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
