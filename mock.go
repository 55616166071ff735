package raft

import (
	"bytes"
	"io"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft/internal/snapdir"
)

// This file has those of hashicorp/raft's test helpers that need no package testing. Programs use
// the mocks outside their tests too, mostly as the FSM of a tool that only reads a server's stores.

// MockFSM is an [FSM] that keeps a list of the commands that it has applied. Its zero value is
// ready to use, and the embedded mutex guards the list. Its snapshots have the format of
// hashicorp/raft's MockFSM. The clusters of package rafttest need that package's own MockFSM.
type MockFSM struct {
	sync.Mutex
	commands [][]byte
}

// Apply adds the command to the list, and returns the length of the list as an int.
func (m *MockFSM) Apply(log *Log) any {
	m.Lock()
	defer m.Unlock()
	return m.add(log)
}

// add appends a copy of the entry's command to the list, and returns the length of the list. The
// caller must hold the mutex.
func (m *MockFSM) add(log *Log) int {
	m.commands = append(m.commands, bytes.Clone(log.Data))
	return len(m.commands)
}

// Logs returns the applied commands, oldest first. The caller must not modify their bytes.
func (m *MockFSM) Logs() [][]byte {
	m.Lock()
	defer m.Unlock()
	return slices.Clone(m.commands)
}

// Snapshot returns a [MockSnapshot] of the commands that have been applied.
func (m *MockFSM) Snapshot() (FSMSnapshot, error) { return &MockSnapshot{m.Logs()}, nil }

// Restore replaces the commands by those of a [MockSnapshot], and closes the reader. After an error
// the commands are unchanged.
func (m *MockFSM) Restore(snapshot io.ReadCloser) error {
	defer snapshot.Close()
	var commands [][]byte
	if err := codec.NewDecoder(snapshot, new(codec.MsgpackHandle)).Decode(&commands); err != nil {
		return err
	}
	m.Lock()
	defer m.Unlock()
	m.commands = commands
	return nil
}

// MockSnapshot is the state of a [MockFSM] at the time of its Snapshot. The zero value has no
// commands.
type MockSnapshot struct {
	commands [][]byte
}

// Persist writes the commands as a MessagePack array, and closes the sink. After a write error it
// cancels the sink.
func (s *MockSnapshot) Persist(sink SnapshotSink) error {
	if err := codec.NewEncoder(sink, new(codec.MsgpackHandle)).Encode(s.commands); err != nil {
		_ = sink.Cancel() // the write error is the one to report
		return err
	}
	return sink.Close()
}

// Release does nothing, because the snapshot holds only memory.
func (s *MockSnapshot) Release() {}

// MockFSMConfigStore makes the FSM that it wraps a [ConfigurationStore].
type MockFSMConfigStore struct {
	FSM
}

// StoreConfiguration drops the configuration, since no method could return it. Package rafttest has
// a MockFSMConfigStore whose configurations its clusters compare.
func (m *MockFSMConfigStore) StoreConfiguration(uint64, Configuration) {}

// WrappingFSM is an FSM that wraps another. The clusters of package rafttest unwrap such an FSM to
// find their mock.
type WrappingFSM interface {
	Underlying() FSM
}

// MockMonotonicLogStore is a [MonotonicLogStore] in memory. The zero value is an empty store. The
// type of the same name in package rafttest also refuses the writes that such a store may refuse.
type MockMonotonicLogStore struct {
	entries InmemStore
}

// IsMonotonic returns true, so that a node leaves no gap between the store's entries.
func (m *MockMonotonicLogStore) IsMonotonic() bool { return true }

// FirstIndex is like [InmemStore.FirstIndex].
func (m *MockMonotonicLogStore) FirstIndex() (uint64, error) { return m.entries.FirstIndex() }

// LastIndex is like [InmemStore.LastIndex].
func (m *MockMonotonicLogStore) LastIndex() (uint64, error) { return m.entries.LastIndex() }

// GetLog is like [InmemStore.GetLog].
func (m *MockMonotonicLogStore) GetLog(index uint64, log *Log) error {
	return m.entries.GetLog(index, log)
}

// StoreLog is like [InmemStore.StoreLog].
func (m *MockMonotonicLogStore) StoreLog(log *Log) error { return m.entries.StoreLog(log) }

// StoreLogs is like [InmemStore.StoreLogs].
func (m *MockMonotonicLogStore) StoreLogs(logs []*Log) error { return m.entries.StoreLogs(logs) }

// DeleteRange is like [InmemStore.DeleteRange].
func (m *MockMonotonicLogStore) DeleteRange(min, max uint64) error {
	return m.entries.DeleteRange(min, max)
}

// FileSnapTest returns a new temporary directory, which the caller must remove, and a store that
// keeps three snapshots there. The store logs to the test, and an error fails the test. Pass a
// *testing.T: the parameter is an interface only so that programs do not link package testing.
func FileSnapTest(t interface {
	Cleanup(func())
	Fatalf(format string, args ...any)
	Logf(format string, args ...any)
}) (string, *FileSnapshotStore) {
	dir, err := os.MkdirTemp("", "raft")
	if err != nil {
		t.Fatalf("failed to create a directory: %v", err)
	}
	output := &testOutput{logf: t.Logf}
	t.Cleanup(output.end)
	// The store reserves no disk space, since many tests leave the directory behind.
	store, err := openFileSnapshotStore(snapdir.Files(dir), dir, 3, hclog.New(&hclog.LoggerOptions{Output: output}))
	if err != nil {
		t.Fatalf("failed to open the snapshot store: %v", err)
	}
	return dir, store
}

// testOutput writes to a test's log, but not after the end of the test, which would panic.
type testOutput struct {
	mu   sync.Mutex
	logf func(format string, args ...any) // nil once the test has ended
}

func (o *testOutput) Write(line []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.logf != nil {
		o.logf("%s", strings.TrimSuffix(string(line), "\n"))
	}
	return len(line), nil
}

func (o *testOutput) end() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.logf = nil
}
