package rafttest

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/node/halt"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// This file checks that an FSM behaves after Restore like the one whose snapshot it has restored.

func (m *fsmProbe) checkRestore() {
	for _, size := range []int{0, 1, 300} {
		original := m.newFSM()
		m.apply(original, m.log(1, size))
		copied := m.restored(m.snapshot(original))
		m.sameState(fmt.Sprintf("the state restored from a snapshot after %d commands", size), m.state(copied), m.state(original))
		more := m.log(2, 100)
		m.sameResults("in an FSM restored from a snapshot, and in the one that this was taken of", more, m.apply(copied, more), m.apply(original, more))
		m.sameState("the state after Restore and more commands", m.state(copied), m.state(original))
	}
	if !m.deviations["SnapshotAndRestore"].rare {
		m.reportIfRepeatable(m.retriesAfterRestoreApart)
	}
}

// retriesAfterRestoreApart repeats the commands before a snapshot, as clients do that have got no
// answer. It describes how the restored FSM then differs from the original, or returns "".
func (m *fsmProbe) retriesAfterRestoreApart() string {
	log := m.log(1, 100)
	original := m.applied(log)
	diff := m.retriesApart(original, m.restored(m.snapshot(original)), log)
	if diff == "" {
		return ""
	}
	// The snapshot is not to blame if FSMs differ without one. They may agree by chance.
	for range 10 {
		if m.retriesApart(m.applied(log), m.applied(log), log) != "" {
			return ""
		}
	}
	return "when earlier commands are repeated in a restored FSM and in the original, " + diff +
		"\nThe snapshot probably leaves out the request IDs, or the tickets of raftonce, so that a retry is applied twice." +
		"\nIf your service never proposes a command twice, pass a RareDeviation for SnapshotAndRestore."
}

// applied returns a new FSM that has applied a log.
func (m *fsmProbe) applied(log []*raft.Log) raft.FSM {
	fsm := m.newFSM()
	m.apply(fsm, log)
	return fsm
}

// retriesApart repeats a log in two FSMs that contain it. It describes how they then differ, or
// returns "".
func (m *fsmProbe) retriesApart(original, copied raft.FSM, log []*raft.Log) string {
	log = slices.Clone(log)
	slices.Reverse(log) // an FSM may remember only the latest requests
	// The states are compared often, since a later command may erase a difference.
	for repeated := range slices.Chunk(renumbered(log, log[0].Index+1), 5) {
		want, err := m.tryApply(original, repeated)
		if err != nil || m.refusesState(original) {
			return "" // a service may never propose a command twice
		}
		got, err := m.tryApply(copied, repeated)
		if err != nil {
			return err.Error()
		}
		for i := range got {
			if fmt.Sprint(got[i]) == fmt.Sprint(want[i]) {
				got[i] = want[i] // a remembered result may come back with nil for an empty slice
			}
		}
		diff := resultsApart(repeated, got, want)
		if diff == "" && (m.stateOf == nil || m.statesApart(copied, original) != "") {
			diff = m.savedStatesApart(copied, original)
		}
		if diff != "" {
			return diff
		}
	}
	return ""
}

// refusesState reports whether FSMState, or else a snapshot, fails for an FSM. If so, it has closed
// all FSMs.
func (m *fsmProbe) refusesState(fsm raft.FSM) bool {
	var ok bool
	if m.stateOf == nil {
		_, ok = trySnapshot(fsm)
	} else {
		ok = caught(func() error { m.stateOf(fsm); return nil }) == nil
	}
	if !ok {
		m.abandonFSMs()
	}
	return !ok
}

// tryApply applies a log. After a panic or a Halt it returns an error, and has closed all FSMs.
func (m *fsmProbe) tryApply(fsm raft.FSM, log []*raft.Log) (results []any, err error) {
	for _, e := range log {
		var result any
		err = caught(func() error { result = fsm.Apply(sim.OwnEntry(e)); return nil })
		if h, _ := halt.Find([]any{result}); h != nil {
			err = fmt.Errorf("an FSM halts: %v", h.Cause)
		}
		if err != nil {
			m.abandonFSMs()
			return nil, fmt.Errorf("at the command %s %w", shorten(e.Data), err)
		}
		m.progress.Add(1)
		results = append(results, result)
	}
	return results, nil
}

// abandonFSMs closes the check's FSMs, of which one may be broken, or may still hold its lock.
func (m *fsmProbe) abandonFSMs() {
	for _, fsm := range m.made {
		select {
		case <-m.spawn(func() { _ = caught(func() error { return sim.CloseFSM(fsm) }) }):
		case <-time.After(time.Second):
		}
	}
	m.made = nil
}

func (m *fsmProbe) checkRestoreReplaces() {
	empty, some, full := m.newFSM(), m.newFSM(), m.newFSM()
	m.apply(some, m.log(1, 50))
	m.apply(full, m.log(2, 300))
	for _, source := range []raft.FSM{some, empty, some} {
		m.restore(full, m.snapshot(source))
		m.sameState("the state after Restore into an FSM that had another one", m.state(full), m.state(source))
	}
	if m.deviations["RestoreReplacesAll"].rare {
		return
	}
	m.reportIfRepeatable(func() string {
		// The commands that Restore has undone are the most likely to meet what it has left. But an FSM
		// may refuse to see a command twice.
		diff, err := m.leftoversApart(2)
		if err != nil {
			diff, err = m.leftoversApart(100)
		}
		if err != nil {
			diff = err.Error()
		}
		if diff == "" {
			return ""
		}
		return "after Restore into a used FSM and into a new one, " + diff +
			"\nRestore probably keeps data that is derived from the old state, such as an index, a sum or a cache."
	})
}

// restoreRound describes a snapshot that a used FSM restores, and the log that follows it.
type restoreRound struct {
	size   int // of the log
	saved  int // how many commands of that log the snapshot has
	unseen int // how many commands it has that the FSM has never applied, as on a lagging follower
}

// restoreRounds are the snapshots with which the check looks for what Restore leaves of an old state.
// The last rounds are long, because a workload may begin with a set-up, which also overwrites leftovers.
var restoreRounds = slices.Concat(
	slices.Repeat([]restoreRound{{size: 40, unseen: 50}, {size: 40}, {size: 60, saved: 20}}, 5),
	[]restoreRound{{size: 300}, {size: 300, saved: 150}},
)

// errNothingToCompare ends a round in which an FSM declines a snapshot, or refuses a command, for a
// reason that need not be a leftover. All FSMs are closed then.
var errNothingToCompare = errors.New("the round has nothing to compare")

// leftoversApart plays the rounds with one FSM, which applies the logs from seed 2 up before it restores,
// and those from the given seed up afterwards. It returns the first difference or error of a round.
func (m *fsmProbe) leftoversApart(seed uint64) (string, error) {
	used := m.newFSM()
	for i, r := range restoreRounds {
		// Each round has logs of its own, because a command may need the earlier ones of its log.
		before := m.log(2+uint64(i), r.size)
		after := renumbered(m.log(seed+uint64(i), r.size), before[r.size-1].Index+1)
		open := len(m.made)
		switch diff, err := m.playRound(r, used, before, after); {
		case errors.Is(err, errNothingToCompare):
			used = m.newFSM()
		case diff != "" || err != nil:
			return diff, err
		default:
			m.closeFSMsAfter(open)
		}
	}
	return "", nil
}

// playRound applies before to the used FSM. Then it and a new FSM restore a snapshot, and apply the rest
// of after. It describes how they then differ, or returns "". An error other than errNothingToCompare
// means that the used FSM has panicked or halted where the new one has not.
func (m *fsmProbe) playRound(r restoreRound, used raft.FSM, before, after []*raft.Log) (string, error) {
	source := m.applied(slices.Concat(m.log(1, r.unseen), after[:r.saved]))
	snapshot, ok := trySnapshot(source)
	if !ok {
		m.abandonFSMs()
		return "", errNothingToCompare
	}
	if _, err := m.tryApply(used, before); err != nil {
		return "", errNothingToCompare // the log may conflict with that of the previous round
	}
	m.restore(used, snapshot)
	fresh, log := m.restored(snapshot), after[r.saved:]
	want, err := m.tryApply(fresh, log)
	if err != nil || m.refusesState(fresh) {
		return "", errNothingToCompare
	}
	got, err := m.tryApply(used, log)
	if err != nil {
		return "", err
	}
	return cmp.Or(resultsApart(log, got, want), m.statesApart(used, fresh)), nil
}

// renumbered returns the commands of a log at the indexes from first on.
func renumbered(log []*raft.Log, first uint64) (moved []*raft.Log) {
	for i, e := range log {
		moved = append(moved, commandEntry(first+uint64(i), e.Data))
	}
	return moved
}
