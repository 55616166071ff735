package nodes

import (
	"io"
	"os"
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

// countedLog is a test that counts the lines of its log.
type countedLog struct {
	*testing.T
	lines int
}

func (c *countedLog) Logf(string, ...any) { c.lines++ }

// The store of FileSnapTest keeps three snapshots. It outlives its test, but no longer logs to it.
func TestFileSnapTest(t *testing.T) {
	var (
		dir   string
		store *raft.FileSnapshotStore
		owner countedLog
	)
	_, trans := raft.NewInmemTransport("a")
	take := func(index uint64) {
		sink, err := store.Create(raft.SnapshotVersionMax, index, 1, raft.Configuration{}, 0, trans)
		if err == nil {
			err = sink.Close()
		}
		if err != nil {
			t.Error(err)
		}
	}
	t.Run("owner", func(t *testing.T) {
		owner.T = t
		dir, store = raft.FileSnapTest(&owner)
		take(1)
	})
	defer os.RemoveAll(dir)
	logged := owner.lines
	for i := range uint64(4) {
		take(2 + i)
	}
	if logged == 0 || owner.lines != logged {
		t.Errorf("the store has logged %d lines during its test, and %d afterwards", logged, owner.lines-logged)
	}
	if listed, err := store.List(); len(listed) != 3 || err != nil {
		t.Errorf("the store lists %d snapshots, %v, want 3", len(listed), err)
	}
}
