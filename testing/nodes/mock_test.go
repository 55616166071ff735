package nodes

import (
	"io"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// mockSnapshotBytes is what hashicorp/raft's MockFSM writes for the commands "a" and "bc".
const mockSnapshotBytes = "\x92\xa1a\xa2bc"

func TestMockFSMHasTheSnapshotsOfHashicorpRaft(t *testing.T) {
	var fsm raft.MockFSM
	if err := fsm.Restore(io.NopCloser(strings.NewReader("\x91\xa1a"))); err != nil {
		t.Fatal(err)
	}
	if err := fsm.Restore(io.NopCloser(strings.NewReader(mockSnapshotBytes[:4]))); err == nil {
		t.Error("a truncated snapshot was restored")
	}
	if count := fsm.Apply(&raft.Log{Data: []byte("bc")}); count != 2 {
		t.Errorf("Apply returns %v, want 2", count)
	}
	snapshot, err := fsm.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	fsm.Apply(&raft.Log{Data: []byte("after the snapshot")})

	store := raft.NewInmemSnapshotStore()
	sink, err := store.Create(raft.SnapshotVersionMax, 2, 1, raft.Configuration{}, 0, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := snapshot.Persist(sink); err != nil {
		t.Fatal(err)
	}
	_, state, err := store.Open(sink.ID())
	if err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(state); string(got) != mockSnapshotBytes || err != nil {
		t.Errorf("the snapshot is %q, %v, want %q", got, err, mockSnapshotBytes)
	}
}
