package raft

import "testing"

// The log ends at 5@2, and the FSM has applied nothing.
func TestLogBaseRules(t *testing.T) {
	checkRules(t, func(*stepInputs) phrases {
		b := newTestBase(logWithTerms(t, "1 1 2 2 2"), new(historyRecord))
		return phrases{
			"take _ at _":    func(name string, id entryID) bool { return b.adoptTaken(snapshotTakenEvent{id: id, snapshot: name}) },
			"restore _ at _": func(name string, id entryID) bool { return b.adoptRestored(id, name) },
			"close _ at _":   func(name string, id entryID) { b.recordClosed(snapshotClosedEvent{snapshot: name, id: id}, 0) },
			"fail to close _ at _": func(name string, id entryID) {
				b.recordClosed(snapshotClosedEvent{snapshot: name, id: id, err: errInjected, mayBeListed: true}, 0)
			},
			"refuse _":       b.recordRefused,
			"base":           func() (string, entryID) { return b.id, b.log.snapshotEnd },
			"last":           func() entryID { return b.log.last },
			"store is reset": func() bool { return b.writer.pending.reset != nil },
			"record of _": func(name string) string {
				switch items := b.writer.pending.unrestored.items; {
				case items.has(refusedItem(name)):
					return "refused"
				case items.has(unrestoredItem(name)):
					return "unrestored"
				}
				return ""
			},
		}
	}, []rule{
		{"a server's own snapshot becomes the base, and keeps the log", "take s at 3@2 = true; base = s 3@2; last = 5@2"},
		{"of two snapshots at one index the newer is the base", "take s at 3@2; take t at 3@2 = true; base = t 3@2"},
		{"an overtaken snapshot is not adopted", "restore s at 4@2; take t at 3@2 = false; base = s 4@2"},
		{"a snapshot of another history is not adopted", "take s at 3@1 = false"},
		{"a restore keeps the entries that continue its snapshot",
			"restore s at 3@2 = true; base = s 3@2; last = 5@2; store is reset = false"},
		{"a restore drops a log that lacks its last entry", "restore s at 3@3 = false; base = s 3@3; last = 3@3; store is reset = true"},
		{"a received snapshot is recorded until it is restored",
			"close s at 9@2; record of s = unrestored; restore s at 9@2; record of s = none"},
		{"a snapshot of the FSM ends the record of its failed copy", "fail to close s at 3@2; take s at 3@2; record of s = none"},
		{"only an unrestored snapshot is recorded as refused",
			"close s at 9@2; refuse s; refuse t; record of s = refused; record of t = none"},
		{"a snapshot that fails to close, but may be listed, counts as refused", "fail to close s at 9@2; record of s = refused"},
		{"the base never counts as refused",
			"take s at 3@2; fail to close s at 3@2; record of s = none; close s at 3@2; refuse s; record of s = unrestored"},
	})
}

func newTestBase(log *raftLog, history *historyRecord) *logBase {
	return &logBase{log: log, writer: &writer{pending: new(batch)}, unfinished: new(unfinishedSnapshots), history: history}
}
