package raft

import "testing"

// The log ends at 10, and is durable.
func TestCommitmentRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		log := &raftLog{last: entryID{10, 1}, durable: 10}
		c := newCommitment(log, in.conf())
		return phrases{
			"as a group":                func() { c = newCommitment(log, &Config{Coordinator: new(Coordinator)}) },
			"with RestoreCommittedLogs": func() { c = newCommitment(log, &Config{RestoreCommittedLogs: true}) },
			"durable to _":              func(index uint64) { log.durable = index; c.expireFirstHeardCommit() },
			"drop the unstored":         func() { log.last.index = log.durable; c.expireFirstHeardCommit() },
			"commit _":                  c.raise,
			"hear _":                    func(index uint64) { c.noteHeardCommit(index); c.raise(index); c.expireFirstHeardCommit() },
			"start from _":              c.raiseByItself,
			"the store has _":           c.protectStoredCommit,
			"abandon after _":           c.abandonAfter,
			"applicable":                c.applicable,
			"protected":                 c.lastProtectedIndex,
			"visible":                   c.visibleCommitIndex,
		}
	}, []rule{
		{"the commit index only grows", "commit 5 = true; commit 5 = false; commit 4 = false; start from 3; visible = 5"},
		{"only durable entries are applied or shown", "durable to 6; commit 8; applicable = 6; visible = 6"},
		{"a group shows entries that are not durable", "as a group; durable to 6; hear 8; applicable = 6; visible = 8"},
		{"an index from before the start is applied, but not shown", "start from 5; applicable = 5; visible = 0"},
		{"RestoreCommittedLogs shows it", "with RestoreCommittedLogs; start from 5; visible = 5"},
		{"a leader's index counts once it reaches the server's own", "hear 0; start from 5; hear 4; visible = 0; hear 5; visible = 5"},
		{"the first heard index waits for its entries, and later ones do not",
			"durable to 6; hear 8; applicable = 0; visible = 0; durable to 8; visible = 8; hear 10; visible = 8"},
		{"a failed write ends that wait", "durable to 6; hear 8; drop the unstored; applicable = 6"},
		{"the stored commit index protects entries without applying them",
			"the store has 7; protected = 7; applicable = 0; commit 9; protected = 9"},
		{"abandoning a history lowers both indexes",
			"the store has 7; commit 9; abandon after 4; protected = 4; abandon after 6; protected = 4"},
	})
}

// The commands 5 and 7, and the membership change 6, are committed.
func TestCommittedCallsRules(t *testing.T) {
	checkRules(t, func(*stepInputs) phrases {
		var c committedCalls
		calls := map[uint64]*logFuture{5: newLogFuture(Log{Index: 5}), 6: newLogFuture(Log{Index: 6}), 7: newLogFuture(Log{Index: 7})}
		c.add(calls[5])
		c.addChange(6, calls[6].respond)
		c.add(calls[7])
		return phrases{
			"take through _":       func(index uint64) int { return len(c.takeThrough(index)) },
			"leave above _":        func(durable uint64) { c.leaveAbove(durable, func(f *logFuture) { f.respond(ErrLeadershipLost) }) },
			"show _ of _":          func(visible, last uint64) { c.answerChanges(visible, last, false) },
			"show _ of _ and hang": func(visible, last uint64) { c.answerChanges(visible, last, true) },
			"shut down":            c.end,
			"call _":               func(index uint64) *future { return &calls[index].future },
		}
	}, []rule{
		{"each future goes to the FSM once, with its entry",
			"take through 4 = 0; take through 5 = 1; take through 9 = 1; call 5 = pending"},
		{"a former leader leaves only the commands that are not durable",
			"leave above 5; call 7 = leadership lost; call 6 = pending; take through 9 = 1"},
		{"a change succeeds once the visible commit index covers it", "show 5 of 6; call 6 = pending; show 6 of 6; call 6 = ok"},
		{"a change fails if its entry has left the log", "show 5 of 5; call 6 = leadership lost"},
		{"a change fails if its write hangs", "show 5 of 7 and hang; call 6 = leadership lost"},
		{"a later hang does not fail it", "show 6 of 7 and hang; call 6 = ok"},
		{"a shutdown fails all calls", "shut down; call 5 = shutdown; call 6 = shutdown; call 7 = shutdown"},
	})
}
