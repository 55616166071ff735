package raft

import "testing"

// Server a is in term 3, and was bootstrapped alone. Its log ends at 5@2, and is durable.
func TestSoleVoterGuardRules(t *testing.T) {
	checkRules(t, func(*stepInputs) phrases {
		log, history := logWithTerms(t, "1 2 2 2 2"), new(historyGuard)
		history.log, history.base = log, newTestBase(log, &history.persistent)
		g := &soleVoterGuard{
			environment: &environment{shared: &shared{localID: "a", logs: NewInmemStore(), snaps: NewInmemSnapshotStore()}},
			hardState:   &hardState{term: 3}, log: log, configs: &configurations{[]configEntry{{1, configOf("a")}}}, historyGuard: history,
		}
		return phrases{
			"members _ at _":       func(c Configuration, index uint64) { g.configs.list = append(g.configs.list, configEntry{index, c}) },
			"last entry _":         func(id entryID) { log.last = id },
			"heartbeat matches _":  func(match uint64) { g.recordLeaderOnAppend(appendPlan{match: match}) },
			"accept entries":       func() { g.recordLeaderOnAppend(appendPlan{match: log.last.index + 1, entries: []*Log{{}}}) },
			"accept snapshot of _": func(c Configuration) { g.recordLeaderOnSnapshot(configEntry{9, c}) },
			"snapshot at _":        func(id entryID) { log.reset(id) },
			"restart from the _ snapshot": func(name string) error {
				base := &SnapshotMeta{ID: name, Index: log.snapshotEnd.index, Term: log.snapshotEnd.term}
				return g.forgetLeaderIfRecovered(base, []*SnapshotMeta{base}, snapshotRecord{base: "same"})
			},
			"entries to keep": g.protectFollowedLeaderRecord,
			"banned":          g.mustNotLeadAlone,
			"record":          func() uint64 { return history.persistent.followedLeader.term },
		}
	}, []rule{
		{"a sole voter that follows a leader must not lead", "banned = false; heartbeat matches 5; record = 3; banned = true"},
		{"a match of the first entries shows nothing", "heartbeat matches 4; record = 0"},
		{"only new entries cast doubt on a configuration that a leader has made",
			"members a at 4; heartbeat matches 5; record = 0; accept entries; record = 3"},
		{"one of several voters needs no record", "members a,b at 4; accept entries; accept snapshot of a,b; record = 0"},
		{"it needs one while a crash could leave it alone", "last entry 6@2; members a,b at 6; accept entries; record = 3"},
		{"it needs one for a snapshot that leaves it alone", "members a,b at 4; accept snapshot of a,b-; record = 3"},
		{"a sole voter needs one for any snapshot", "accept snapshot of a,b; record = 3"},
		{"another voter lifts the ban", "accept entries; members a,b- at 4; banned = true; members a,b at 5; banned = false"},
		{"a leader's configuration lifts it once the log reaches the record's term",
			"accept entries; members a at 4; banned = true; last entry 6@3; banned = false"},
		{"a bootstrap's configuration needs a later term", "accept entries; last entry 6@3; banned = true; last entry 7@4; banned = false"},
		{"compaction keeps a durable entry during the ban",
			"entries to keep = 0; accept entries; entries to keep = 1; last entry 7@2; entries to keep = 3"},
		{"a recovery lifts the ban",
			"accept entries; snapshot at 5@2; entries to keep; restart from the new snapshot = ok; banned = false"},
		{"so does one that reuses the ID for another entry",
			"accept entries; snapshot at 4@2; entries to keep; snapshot at 5@2; restart from the same snapshot = ok; banned = false"},
		{"a leader's configuration is no recovery",
			"accept entries; members a at 4; snapshot at 5@2; restart from the new snapshot = ok; banned = true"},
		{"a known snapshot is no recovery",
			"accept entries; snapshot at 5@2; entries to keep; restart from the same snapshot = ok; banned = true"},
		{"a snapshot that entries follow is no recovery",
			"accept entries; snapshot at 4@2; last entry 5@2; restart from the new snapshot = ok; banned = true"},
	})
}
