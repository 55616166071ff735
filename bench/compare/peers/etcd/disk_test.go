package main

import (
	"path/filepath"
	"testing"

	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
)

// Entries are in the WAL before their response is delivered. Appends that arrive together share a
// flush, and a change of only the commit index needs no flush.
func TestDisk(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "node")
	var saved []*raftpb.Entry // The WAL had these entries when the last response was delivered.
	d, err := createDisk(dir, beginning(1), func(...*raftpb.Message) { _, saved = readWAL(t, dir) })
	if err != nil {
		t.Fatal(err)
	}
	defer d.close()
	for i, step := range []struct {
		appends []*raftpb.Message
		last    uint64 // The WAL and the memory must end at this index after the step.
		flushes uint64 // This is the total number of flushes after the step.
	}{
		{[]*raftpb.Message{appendOf(2, 2)}, 2, 1},
		{[]*raftpb.Message{appendOf(2, 3, 4), appendOf(2, 5)}, 5, 2},
		{[]*raftpb.Message{{Term: new(uint64(2)), Vote: new(uint64(1)), Commit: new(uint64(2))}}, 5, 2},
		{[]*raftpb.Message{appendOf(3, 3)}, 3, 3}, // This entry replaces all entries after index 2.
	} {
		if err := d.handle(step.appends); err != nil {
			t.Fatal(err)
		}
		inMemory, err := d.memory.LastIndex()
		if err != nil {
			t.Fatal(err)
		}
		if flushes := d.flushes.Load(); last(saved) != step.last || inMemory != step.last || flushes != step.flushes {
			t.Errorf("step %d: the WAL ends at %d and the memory at %d after %d flushes, want the index %d and %d flushes",
				i, last(saved), inMemory, flushes, step.last, step.flushes)
		}
	}
}

// appendOf returns a message that asks the disk to save entries with the given term and indexes.
func appendOf(term uint64, indexes ...uint64) *raftpb.Message {
	m := &raftpb.Message{Term: new(term), Vote: new(uint64(1)), Commit: new(uint64(1))}
	for _, index := range indexes {
		m.Entries = append(m.Entries, &raftpb.Entry{Term: new(term), Index: new(index), Data: make([]byte, 100)})
	}
	return m
}

// readWAL returns the hard state and the entries that the WAL in dir has.
func readWAL(t *testing.T, dir string) (*raftpb.HardState, []*raftpb.Entry) {
	t.Helper()
	at := beginning(1).Metadata
	w, err := wal.OpenForRead(nil, dir, &walpb.Snapshot{Index: at.Index, Term: at.Term})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	_, state, entries, err := w.ReadAll()
	if err != nil {
		t.Fatal(err)
	}
	return state, entries
}
