package raft

import (
	"testing"
	"time"
)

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

// The log is compacted up to 10, its snapshot ends at 100, and it ends at 500. Each entry has 1 MiB.
// TestPinnedLogIsBounded tests pinBudget.
func TestLogPinsRules(t *testing.T) {
	checkRules(t, func(*stepInputs) phrases {
		var pins logPins
		log := &raftLog{lastCompacted: entryID{10, 1}, snapshotEnd: entryID{100, 1}}
		grow := func(last uint64) {
			for ; log.last.index < last; log.last.index++ {
				log.sizes.Add(log.last.index+1, 1<<20)
			}
		}
		grow(500)
		peers := map[string]*peer{"b": {}, "c": {}}
		return phrases{
			"pin _":                func(id string) { peers[id].install.begin(new(outgoingSnapshot)); pins.add(peers[id], log) },
			"_ is still restoring": func(id string) { pins.add(peers[id], log) },
			"_ seconds of silence": func(s uint64) { pins.dropSilent(time.Time{}.Add(time.Duration(s) * time.Second)) },
			"send b _ MiB": func(size uint64) {
				out := new(outgoingSnapshot)
				out.data.Store(&outgoingData{size: int64(size) << 20, index: log.snapshotEnd.index})
				peers["b"].install.begin(out)
				pins.add(peers["b"], log)
			},
			"b has _":              func(index uint64) { peers["b"].install.end(); peers["b"].progress.Match = index },
			"unpin _":              func(id string) { pins.remove(peers[id]) },
			"grow to _":            grow,
			"snapshot at _":        func(index uint64) { log.snapshotEnd.index = index },
			"compact to _":         func(index uint64) { log.lastCompacted.index = index; log.sizes.DropThrough(index) },
			"limit":                func() uint64 { return pins.limit(log, 0, false, false) },
			"limit on a free disk": func() uint64 { return pins.limit(log, 0, true, false) },
			"limit on a full disk": func() uint64 { return pins.limit(log, 0, true, true) },
		}
	}, []rule{
		{"compaction pauses until the last pinned peer has caught up",
			"limit = 100; pin b; snapshot at 200; limit = 10; pin c; snapshot at 300; unpin c; limit = 10; unpin b; limit = 300"},
		{"peers that take turns do not hold the start of the log", "pin b; snapshot at 200; pin c; snapshot at 300; unpin b; limit = 200"},
		{"a peer with an earlier leader's snapshot may need the whole log", "pin b; c is still restoring; snapshot at 200; unpin b; limit = 10"},
		{"a peer that has its snapshot and falls silent holds the log for two minutes",
			"send b 50 MiB; snapshot at 400; 999 seconds of silence; limit = 10; b has 200; 119 seconds of silence; limit = 200; 120 seconds of silence; limit = 400"},
		{"a full disk keeps only the entries after the first peer's snapshot", "pin b; snapshot at 200; pin c; limit on a full disk = 100"},
		{"the pause is over once entries after that snapshot go",
			"pin b; snapshot at 200; compact to 100; limit on a full disk = 100; compact to 101; limit on a full disk = 200"},
		{"a peer may lack 512 MiB and the size of its snapshot",
			"send b 50 MiB; snapshot at 400; grow to 662; limit = 10; grow to 663; limit = 400"},
		{"that bound is only for a leader that does not know its free space", "send b 50 MiB; grow to 2000; limit on a free disk = 10"},
		{"only what a peer still lacks counts, and the entries that it has may go",
			"send b 50 MiB; grow to 2000; snapshot at 1900; b has 1438; limit = 1438; grow to 2001; limit = 1900"},
		{"the entries of a peer count only once it has the snapshot", "b has 300; send b 50 MiB; snapshot at 400; limit = 10"},
	})
}
