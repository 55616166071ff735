package compat

import (
	"testing"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft/testing/rafttest"
)

// How the stores of hashicorp/raft's users deviate from the contracts that the
// suites check. A deviation that is gone fails the test: take it off the list.
func deviations(t *testing.T, store string) []rafttest.CheckOption {
	if store == "raft-boltdb" {
		return []rafttest.CheckOption{
			rafttest.Deviation("ReusedLogKeepsData", "GetLog decodes into the Data that the Log has; this library passes a new Log every time"),
		}
	}
	all := []rafttest.CheckOption{
		rafttest.Deviation("DeletePrefix", keptSegment),
		rafttest.Deviation("RandomOperations", keptSegment),
		rafttest.RareDeviation("ReadersBesideAWriter", closedSegment),
	}
	if !isAtLeast(t, wal.Open, "v0.4.2") {
		for _, check := range []string{"DeleteBeyondTheEnds", "ReplaceSuffix", "DeleteSuffix", "DeleteMany"} {
			all = append(all, rafttest.Deviation(check, lostSegment))
		}
	}
	return all
}

const (
	// This library never reads below FirstIndex.
	keptSegment = "raft-wal still returns the deleted entries of a prefix until their segment goes"

	// A leader that meets it sends the entry at the next attempt.
	closedSegment = "raft-wal may close the segment that GetLog reads from when a prefix is deleted"

	// A server that has removed a conflicting suffix must not be restarted with it
	// before a snapshot or a full segment has replaced what is left.
	lostSegment = "v0.4.0 does not seal the segment that it cuts a suffix from, and after a restart can't read the rest of it"
)

func TestStoresConform(t *testing.T) {
	for name, open := range stores {
		t.Run(name+"/LogStore", func(t *testing.T) {
			rafttest.CheckLogStore(t, func(dir string) (raft.LogStore, error) { return open(dir) }, deviations(t, name)...)
		})
		t.Run(name+"/StableStore", func(t *testing.T) {
			rafttest.CheckStableStore(t, func(dir string) (raft.StableStore, error) { return open(dir) })
		})
	}
}
