package compat

import (
	"testing"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft/testing/rafttest"
)

// deviations lists the conformance checks that hashicorp's stores are known to fail. If a
// store passes a listed check, the test fails: remove that check from the list.
func deviations(t *testing.T, store string) []rafttest.CheckOption {
	if store == "raft-boltdb" {
		return []rafttest.CheckOption{
			rafttest.Deviation("ReusedLogKeepsData", "GetLog decodes into the Log's existing Data; this library passes a new Log every time"),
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
	// This deviation is harmless, because this library never reads below FirstIndex.
	keptSegment = "raft-wal still returns the entries of a deleted prefix until their segment is removed"

	// This deviation is harmless, because a leader whose GetLog fails sends the entry at its next
	// attempt.
	closedSegment = "raft-wal may close the segment that GetLog reads from when a prefix is deleted"

	// This deviation matters with raft-wal v0.4.0. After a server has truncated a conflicting
	// suffix, it must not be restarted until a snapshot or a full segment has replaced the
	// truncated segment.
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
