package raft

import "testing"

func TestCompactionRules(t *testing.T) {
	checkRules(t, func(*stepInputs) phrases {
		var c compaction
		futures := map[uint64]*snapshotFuture{}
		return phrases{
			"await _": func(upTo uint64) {
				futures[upTo] = new(snapshotFuture)
				futures[upTo].init()
				c.await(nil, storedSnapshot{calls: []*snapshotCall{{futures[upTo]}}, upTo: upTo})
			},
			"delete through _": func(upTo uint64) { c.finish(nil, compactedEvent{upTo: upTo}) },
			"fail through _":   func(upTo uint64) { c.finish(nil, compactedEvent{upTo, &StoreError{"delete", upTo, errInjected}}) },
			"future _":         func(upTo uint64) *future { return &futures[upTo].future },
			"error":            func() error { return c.err },
			"retry":            c.takeRetry,
		}
	}, []rule{
		{"a snapshot's future waits for its own compaction",
			"await 5; await 9; delete through 4; future 5 = pending; delete through 5; future 5 = ok; future 9 = pending"},
		{"a future does not wait for entries that are gone", "delete through 9; delete through 3; await 5; future 5 = ok"},
		{"a failed deletion does not fail the snapshot", "await 5; fail through 5; future 5 = ok"},
		{"each failure is retried once", "delete through 3; retry = false; fail through 5; retry = true; retry = false"},
		{"the error lasts until a deletion succeeds", "fail through 5; retry; error = injected; delete through 5; error = ok"},
	})
}

// The log is compacted up to 10, and its snapshot ends at 100. TestPinnedLogIsBounded tests
// pinBudget.
func TestLogPinsRules(t *testing.T) {
	checkRules(t, func(*stepInputs) phrases {
		var pins logPins
		log := &raftLog{lastCompacted: entryID{10, 1}, snapshotEnd: entryID{100, 1}, last: entryID{500, 1}}
		peers := map[string]*peer{"b": {}, "c": {}}
		return phrases{
			"pin _":                func(id string) { pins.add(peers[id], log) },
			"unpin _":              func(id string) { pins.remove(peers[id]) },
			"snapshot at _":        func(index uint64) { log.snapshotEnd.index = index },
			"compact to _":         func(index uint64) { pins.noteCompaction(index, log) },
			"limit":                func() uint64 { return pins.limit(log, 0, false) },
			"limit on a full disk": func() uint64 { return pins.limit(log, 0, true) },
		}
	}, []rule{
		{"compaction pauses until the last pinned peer has caught up",
			"limit = 100; pin b; pin c; unpin b; limit = 10; unpin c; limit = 100"},
		{"a full disk keeps only the entries after the first peer's snapshot", "pin b; snapshot at 200; pin c; limit on a full disk = 100"},
		{"the pause begins anew once entries after that snapshot go",
			"pin b; snapshot at 200; compact to 100; limit on a full disk = 100; compact to 101; limit on a full disk = 200"},
	})
}
