package raft

import (
	"testing"
	"time"
)

func TestSnapshotScheduleRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		s := &snapshotSchedule{stepInputs: in, log: new(raftLog), base: new(logBase), disk: new(spaceWatch)}
		withLog := func(call func()) func(string) {
			return func(size string) {
				s.log.last.index = map[string]uint64{"short": 1, "long": in.conf().SnapshotThreshold}[size]
				call()
			}
		}
		return phrases{
			"SnapshotInterval is _":         func(d time.Duration) { in.stepConfig.SnapshotInterval = d },
			"the last run was interrupted":  func() { s.retry.load("s", true, false, false) },
			"the last run failed at a cost": func() { s.retry.load("s", false, true, false) },
			"start with a _ log":            withLog(s.start),
			"check a _ log":                 withLog(s.check),
			"the node is a group":           func() { in.stepConfig.Coordinator = new(Coordinator) },
			"apply for _":                   s.noteApplied,
			"the state is taken":            s.noteStateTaken,
			"restore":                       func() { s.noteRestored(0) },
			"replay":                        func() time.Duration { return s.replay },
			"took":                          func() time.Duration { return s.took },
			"a user calls":                  func() { s.enqueue(new(snapshotCall)) },
			"request":                       s.request,
			"request early":                 s.requestEarly,
			"request for peers":             s.requestForPeers,
			"request for space":             func() bool { return s.requestForSpace(true) },
			"request for space, unchanged":  func() bool { return s.requestForSpace(false) },
			"may replace a lost one":        s.mayReplaceLost,
			"the outage ends":               s.forgetOutage,
			"take":                          s.take,
			"put off":                       s.putOff,
			"succeed":                       func() int { return len(s.finish(snapshotTakenEvent{})) }, // the calls served
			"fail":                          func() int { return len(s.finish(snapshotTakenEvent{err: errInjected})) },
			"fail at a cost":                func() { s.finish(snapshotTakenEvent{err: errInjected, isCostly: true}) },
			"wanted":                        s.isWanted,
			"hangs":                         s.hangs,
			"next check":                    func() time.Time { return s.checkAt },
		}
	}, []rule{
		{"the first check comes after one to two SnapshotIntervals", "start with a short log; next check = 3m"},
		{"the first check comes early if the log is already long", "start with a long log; next check = 11.25s"},
		{"the early checks of groups are spread over a SnapshotInterval", "the node is a group; start with a long log; next check = 1m7.5s"},
		{"the first check is not early after a costly failure", "the last run failed at a cost; start with a long log; next check = 3m"},
		{"a snapshot is due once the log has grown", "check a short log; wanted = false; next check = 3m; check a long log; wanted = true"},
		{"a check during a snapshot asks for no other", "take; check a long log; succeed; wanted = false"},
		{"a slow snapshot is followed by a pause as long as it took",
			"take; wait 30s; succeed; check a long log; wanted = false; next check = 30s; wait 30s; check a long log; wanted = true"},
		{"that pause is at most SnapshotInterval", "take; wait 1h; succeed; check a long log; next check = 2m"},
		{"one snapshot serves all reasons so far", "a user calls; a user calls; request; take; succeed = 2; wanted = false"},
		{"a call during a snapshot waits for the next one",
			"take; a user calls; wanted = false; succeed = 0; wanted = true; take; fail = 1"},
		{"a snapshot that is put off is wanted again, with its calls",
			"take; put off; wanted = true; a user calls; take; a user calls; put off; take; succeed = 2"},
		{"a snapshot hangs after ten minutes", "take; wait 10m; hangs = false; wait 1s; hangs = true; succeed; hangs = false"},

		{"a snapshot saves the replay of what was applied before it",
			"apply for 5s; take; apply for 1s; the state is taken; apply for 2s; wait 3s; succeed; replay = 2s; took = 3s"},
		{"a failed snapshot saves none", "apply for 5s; take; the state is taken; wait 3s; fail; replay = 5s; took = 0s"},
		{"a restored snapshot saves all", "apply for 5s; take; the state is taken; restore; apply for 1s; succeed; replay = 1s"},

		{"an interrupted snapshot is replaced soon, whatever the log's size",
			"the last run was interrupted; start with a short log; next check = 1s; wait 1s; check a short log; wanted = true"},
		{"each failed replacement doubles the pause",
			"the last run was interrupted; start with a short log; check a short log; take; fail; next check = 2s"},
		{"a costly failure drops the node's request, and postpones the check",
			"take; request; fail at a cost; wanted = false; next check = 3m"},
		{"no early snapshot follows a costly failure",
			"take; fail at a cost; request early = false; request for peers; request for space = false; wanted = false"},
		{"a costly failure does not hold back a grown log", "take; fail at a cost; check a long log; wanted = true"},
		{"a success allows early snapshots again", "take; fail at a cost; take; succeed; request early = true; wanted = true"},

		{"peers get one snapshot per SnapshotInterval",
			`SnapshotInterval is 10s; request for peers = true; wanted = true; wait 9s;
			request for peers = false; wait 1s; request for peers = true`},
		{"peers wait at most two minutes", "SnapshotInterval is 24h; request for peers; wait 2m; request for peers = true"},
		{"a running snapshot will do for peers", "take; request for peers = false"},
		{"peers may ask again at once after a harmless failure", "request for peers; take; fail; request for peers = true"},

		{"a lost snapshot is replaced at once, but not beside a running one", "may replace a lost one = true; take; wait 1h; may replace a lost one = false"},
		{"damage that returns waits for a SnapshotInterval after the snapshot's end",
			"SnapshotInterval is 30s; take; wait 1m; succeed; wait 29s; may replace a lost one = false; wait 1s; may replace a lost one = true"},
		{"a failed replacement is repeated after two minutes at most",
			"SnapshotInterval is 24h; take; fail; wait 119s; may replace a lost one = false; wait 1s; may replace a lost one = true"},

		{"each attempt to free space doubles the pause",
			`request for space; wanted = true; wait 5s; request for space = true; wait 9s;
			request for space = false; wait 1s; request for space = true`},
		{"an unchanged FSM needs no snapshot to free space", "request for space, unchanged = true; wanted = false"},
		{"a running snapshot will do to free space", "take; request for space = true; succeed; wanted = false"},
		{"a new outage does not inherit the pause",
			"request for space; the outage ends; request for space = true; wait 5s; request for space = true"},
	})
}

func TestPersistRetryRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		var r persistRetry
		return phrases{
			"load flagged":                func() { r.load("s", true, false, true) },
			"load failed":                 func() { r.load("s", false, true, true) },
			"load flagged and failed":     func() { r.load("s", true, true, true) },
			"succeed":                     r.succeed,
			"fail at a cost":              func() { r.failAtACost("s") },
			"receive a complete snapshot": r.gainComplete,
			"search":                      r.beginSearch,
			"find a complete snapshot":    func() bool { return r.endSearch(false) },
			"find nothing":                func() bool { return r.endSearch(true) },
			"holds back":                  r.holdsBack,
			"next attempt":                func() time.Time { return r.nextAttempt(in.now) },
		}
	}, []rule{
		{"without a failure there is nothing to retry", "holds back = false; next attempt = never; search = false"},
		{"an unfinished snapshot is replaced with growing pauses", "load flagged; next attempt = 1s; next attempt = 2s; next attempt = 4s"},
		{"a costly failure holds back, also across a restart", "load failed; holds back = true; next attempt = never"},
		{"a costly failure ends the replacing", "load flagged; fail at a cost; holds back = true; next attempt = never"},
		{"further failures cost nothing if no complete snapshot is left", "load flagged and failed; fail at a cost; next attempt = 1s"},
		{"a received snapshot is something to lose", "load flagged and failed; receive a complete snapshot; holds back = true"},
		{"a received snapshot alone holds nothing back", "receive a complete snapshot; holds back = false"},
		{"one search runs at a time", "fail at a cost; search = true; search = false; find a complete snapshot = false; search = true"},
		{"the retries begin once a search finds nothing to lose", "fail at a cost; search; find nothing = true; next attempt = 1s"},
		{"a success outdates the running search", "fail at a cost; search; succeed; find nothing = false; next attempt = never"},
		{"a success does not allow a second search beside it", "fail at a cost; search; succeed; fail at a cost; search = false"},
	})
}
