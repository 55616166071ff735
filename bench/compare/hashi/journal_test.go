package hashi

import (
	"encoding/binary"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/bench/compare/load"
)

// The first snapshot is not counted, and neither are the commands before it or after the last one.
// A restored snapshot counts as bytes in its period.
func TestJournalCountsWholePeriods(t *testing.T) {
	const size = 1<<20 + 1000 // The state is not a multiple of the block from which it is generated.
	f, store := newJournaledFSM(load.NewMachine(), size), raft.NewInmemSnapshotStore()
	apply := func(commands int) {
		for range commands {
			f.Machine.Apply([]byte("x"))
		}
	}
	take := func() string {
		sink, err := store.Create(1, f.Count(), 1, raft.Configuration{}, 0, nil)
		if err != nil {
			t.Fatal(err)
		}
		snapshot, err := f.Snapshot()
		if err == nil {
			err = snapshot.Persist(sink)
		}
		if err != nil {
			t.Fatal(err)
		}
		return sink.ID()
	}
	apply(7)
	take()
	apply(10)
	_, source, err := store.Open(take())
	if err == nil {
		err = f.Restore(source)
	}
	if err != nil {
		t.Fatal(err)
	}
	apply(30)
	take()
	apply(5)

	j, want := f.read(), float64(3*size+2*binary.Size(load.State{}))/40
	if j.periods() != 2 || j.bytesPerCommand() != want {
		t.Errorf("the journal has %d periods and %v bytes for a command, want 2 and %v", j.periods(), j.bytesPerCommand(), want)
	}
	if j.restoredBeyond(16) != 1 || j.restoredBeyond(17) != 0 {
		t.Errorf("the restored snapshots cover %v commands, want one that covers 17", j.Restored)
	}
}
