package raft

import (
	"testing"
	"time"
)

// The log ends at 5@2. A snapshot's ID is its last entry, and the leader of that term has sent it.
func TestFSMWorkRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		var base entryID
		var commit uint64
		w := &fsmWork{stepInputs: in, continueLog: func(id entryID, _ string, _ configEntry) { base = id }}
		log, results := logWithTerms(t, "1 1 2 2 2"), map[entryID]*future{}
		var running *restoreJob
		job := func(id entryID) *restoreJob {
			results[id] = newFuture()
			return &restoreJob{id: id, sentIn: id.term, done: results[id].respond}
		}
		finish := func(e fsmDoneEvent) { e.restore = running; w.finish(); w.finishRestore(e); running.done(e.err) }
		failToOpen := func() (bool, bool) { w.finish(); return w.reopen(running, unopenedError{errInjected}) }
		run := func(isPaused bool) string {
			w.resumeApplying()
			task := w.next(commit, isPaused)
			if w.begin(task, 0); task == restoreTask {
				running = w.restore
			}
			return map[fsmTask]string{applyTask: "apply", snapshotTask: "snapshot", durableTask: "LastDurable", restoreTask: "restore"}[task]
		}
		return phrases{
			"commit _":            func(index uint64) { commit = index },
			"want LastDurable":    w.wantDurable,
			"finish":              w.finish,
			"want a snapshot":     w.wantSnapshot,
			"close _ as _":        func(id entryID, kind string) { w.beginClosing(closingSnapshot{id, kind == "irremovable"}) },
			"closed _ as _":       func(id entryID, kind string) { w.endClosing(closingSnapshot{id, kind == "irremovable"}) },
			"receive _":           func(id entryID) { w.queueRestore(job(id)) },
			"it is irremovable":   func() { w.restore.staysListed = true },
			"run":                 func() string { return run(false) },
			"run paused":          func() string { return run(true) },
			"range":               func() (uint64, uint64) { r := w.nextRange(new(raftLog), commit, 0, false); return r.lo, r.hi },
			"succeed":             func() { finish(fsmDoneEvent{}) },
			"fail":                func() { finish(fsmDoneEvent{err: errInjected}) },
			"fail, undone":        func() { finish(fsmDoneEvent{err: errInjected, undone: true}) },
			"fail to open":        failToOpen, // whether the restore is pending, and stalled
			"fail to open last":   func() (bool, bool) { running.reopens = maxReopens; return failToOpen() },
			"go back to _":        func(id entryID) { w.goBackTo(job(id), running, func(*restoreJob) bool { return true }) },
			"base is refused":     w.noteBaseRefused,
			"retry is outdated":   func() bool { return w.retryIfDue(log) != nil },
			"fail to read past _": func(applied uint64) bool { return w.retryRead(applied, false) },
			"hang at _":           w.checkHang, // whether the FSM has moved, and for how long it has hung
			"deadline":            func() time.Time { return w.deadline(time.Time{}) },
			"result of _":         func(id entryID) *future { return results[id] },
			"unknown":             w.isStateUnknown,
			"announces Restores":  func() bool { return w.restoreCapability() == Restores },
			"pending end":         w.pendingSnapshotEnd,
			"_ is needless":       w.restoresPast,
			"new base":            func() entryID { return base },
		}
	}, []rule{
		{"a restore comes first, then a snapshot, then entries",
			"commit 12; want a snapshot; receive 9@2; run = restore; succeed; run = snapshot; run = apply; range = 10 12; run = none"},
		{"a pause stops only entries", "commit 5; run paused = none; want a snapshot; run paused = snapshot"},
		{"ranges are short until the FSM has proved fast, and then have at most maxApplyRange entries",
			`commit 3; run; range = 1 3; finish; commit 2000; run; range = 4 67; finish;
			run; range = 68 1091; finish; run; range = 1092 2000`},
		{"a slow range makes them short again", "commit 2000; run; range; finish; run; range = 65 1088; wait 1s; finish; run; range = 1089 1152"},
		{"a call of LastDurable that fails slowly leaves the FSM to the entries",
			`commit 5; want LastDurable; run = LastDurable; wait 15s; want LastDurable; finish; wait 24m; want LastDurable; run = apply;
			finish; wait 1m; want LastDurable; run = LastDurable`},
		{"only an irremovable snapshot stops the FSM while it is closed",
			"commit 5; close 8@2 as removable; run = apply; close 9@2 as irremovable; run = none; closed 9@2 as irremovable; run = apply"},
		{"the newest snapshot on its way counts as part of the log",
			`announces Restores = false; close 9@2 as removable; close 8@2 as removable; announces Restores = true;
			receive 7@2; pending end = 9@2; receive 6@3; pending end = 6@3`},
		{"a newer snapshot supersedes a restore that has not begun", "receive 8@2; receive 9@2; result of 8@2 = superseded"},
		{"a newer snapshot waits for a running restore", "receive 8@2; run; receive 9@2; succeed; result of 8@2 = ok; run = restore"},
		{"a snapshot that waits behind one is superseded in turn",
			"receive 7@2; run; receive 8@2; receive 9@2; result of 8@2 = superseded; result of 7@2 = pending"},
		{"a pending restore makes older snapshots needless",
			"9@2 is needless = false; receive 9@2; 9@2 is needless = true; 10@2 is needless = false"},

		{"nothing is applied after a failed restore, until one succeeds",
			"commit 12; receive 9@2; run; fail; run = none; go back to 3@2; run = restore; succeed; run = apply; range = 4 12"},
		{"a restore that is undone leaves the state known", "receive 9@2; run; fail, undone; unknown = false"},
		{"if the base fails too, the refused snapshot is tried again",
			`receive 9@2; run; fail; go back to 3@2; run; fail; go back to 3@2; deadline = 5s; retry is outdated; run = none;
			wait 5s; retry is outdated = false; run = restore; succeed; new base = 9@2`},
		{"a refusal of the base after that snapshot is reported once",
			"receive 9@2; run; fail; base is refused = false; go back to 3@2; run; fail; base is refused = true; base is refused = false"},
		{"a base that fails alone is tried again",
			"receive 3@2; run; fail; go back to 3@2; wait 5s; retry is outdated; run = restore; pending end = 3@2"},
		{"a snapshot is not retried over a later leader's entries",
			"receive 9@1; run; fail; go back to 2@1; run; fail; go back to 2@1; wait 5s; retry is outdated = true; run = none"},

		{"a snapshot is opened again after growing pauses",
			`commit 12; receive 9@2; run; fail to open = true false; deadline = 10ms; run = none;
			wait 10ms; retry is outdated; run = restore; fail to open; deadline = 20ms`},
		{"the restore of a removable snapshot fails in the end", "receive 9@2; run; fail to open last = false false"},
		{"that of an irremovable one stalls, and gives way to the leader's next",
			`receive 9@2; it is irremovable; announces Restores = true; run; fail to open last = true true; unknown = true; deadline = 5s;
			announces Restores = false; 9@2 is needless = false; 8@3 is needless = false; 8@2 is needless = true`},
		{"while it runs again, a stalled restore gives way only to the same snapshot",
			`receive 9@2; it is irremovable; run; fail to open last; wait 5s; retry is outdated;
			run = restore; 8@3 is needless = true; 9@2 is needless = false`},
		{"a call for a snapshot waits for a snapshot that is opened again", "receive 9@2; run; fail to open; want a snapshot; run = none"},
		{"a call for a snapshot does not wait for a stalled restore",
			"receive 9@2; it is irremovable; run; fail to open last; want a snapshot; run = snapshot"},

		{"a failed read is repeated after a pause",
			"commit 5; range; fail to read past 2 = true; run = none; wait 100ms; run = apply; range = 3 5"},
		{"reads may fail for ten seconds",
			"fail to read past 2; wait 9s; fail to read past 2 = true; wait 1s; fail to read past 2 = false"},
		{"a restore forgives the failed reads", "fail to read past 2; wait 10s; receive 9@2; run; succeed; fail to read past 9 = true"},
		{"the FSM hangs after ten seconds without progress",
			"commit 5; run; deadline = 10s; wait 9s; hang at 1 = true 0s; wait 9s; hang at 1 = false 0s; wait 1s; hang at 1 = false 10s"},
		{"a restore has no time limit", "deadline = never; receive 9@2; run; deadline = never; wait 1h; hang at 0 = false 0s"},
	})
}

// The reads of a remote store may take long to fail.
func TestLogIsWithheldUntilTheFSMMovesOn(t *testing.T) {
	w := &fsmWork{stepInputs: &stepInputs{now: time.Now()}}
	for i, step := range []struct {
		after      time.Duration
		applied    uint64
		isRefused  bool
		isWithheld bool
	}{
		{0, 5, true, false},
		{time.Minute, 5, false, false},
		{0, 6, true, false},
		{15 * time.Second, 6, true, true},
		{14 * time.Second, 6, false, true},
		{0, 7, false, false},
	} {
		if w.now = w.now.Add(step.after); step.isRefused {
			w.retryRead(step.applied, true)
		}
		if w.isLogWithheld(step.applied) != step.isWithheld {
			t.Errorf("step %d: want withheld = %t", i, step.isWithheld)
		}
	}
}
