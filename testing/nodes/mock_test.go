package raft

import (
	"io"
	"strings"
	"testing"
)

// mockSnapshotBytes is what hashicorp/raft's MockFSM writes for the commands "a" and "bc".
const mockSnapshotBytes = "\x92\xa1a\xa2bc"

func TestMockFSMHasTheSnapshotsOfHashicorpRaft(t *testing.T) {
	var fsm MockFSM
	must(t, fsm.Restore(io.NopCloser(strings.NewReader("\x91\xa1a"))))
	if err := fsm.Restore(io.NopCloser(strings.NewReader(mockSnapshotBytes[:4]))); err == nil {
		t.Error("a truncated snapshot was restored")
	}
	if count := fsm.Apply(&Log{Data: []byte("bc")}); count != 2 {
		t.Errorf("Apply returns %v, want 2", count)
	}
	snapshot, err := fsm.Snapshot()
	must(t, err)
	fsm.Apply(&Log{Data: []byte("after the snapshot")})

	store := NewInmemSnapshotStore()
	sink, err := store.Create(SnapshotVersionMax, 2, 1, Configuration{}, 0, nil)
	must(t, err)
	must(t, snapshot.Persist(sink))
	_, state, err := store.Open(sink.ID())
	must(t, err)
	if got, err := io.ReadAll(state); string(got) != mockSnapshotBytes || err != nil {
		t.Errorf("the snapshot is %q, %v, want %q", got, err, mockSnapshotBytes)
	}
}
