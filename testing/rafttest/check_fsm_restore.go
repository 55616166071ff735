package rafttest

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
)

// This file checks that an FSM behaves after Restore like the one whose snapshot it has restored.

func (m *fsmProbe) checkRestore() {
	for _, size := range []int{0, 1, 300} {
		original := m.applied(m.log(1, size))
		copied := m.restored(m.snapshot(original))
		m.sameState(fmt.Sprintf("the state restored from a snapshot after %d commands", size), m.state(copied), m.state(original))
		more := m.log(2, 100)
		m.sameResults("in an FSM restored from a snapshot, and in the one that this was taken of", more, m.apply(copied, more), m.apply(original, more))
		m.sameState("the state after Restore and more commands", m.state(copied), m.state(original))
	}
}

func (m *fsmProbe) checkRestoreReplaces() {
	empty, some, full := m.newFSM(), m.applied(m.log(1, 50)), m.applied(m.log(2, 300))
	for _, source := range []raft.FSM{some, empty, some} {
		m.restore(full, m.snapshot(source))
		m.sameState("the state after Restore into an FSM that had another one", m.state(full), m.state(source))
	}
	m.reportIfRepeatable(m.leftoversApart)
}

// leftoversApart lets a used FSM follow a leader, miss the end of each round, and catch up by a
// snapshot. It describes how that FSM then differs from a new one, or returns "".
func (m *fsmProbe) leftoversApart() string {
	leader, used := m.newFSM(), m.applied(m.log(2, 300))
	for round := range slices.Chunk(m.log(3, 500), 50) {
		if snapshot, ok := trySnapshot(leader); ok {
			if diff := m.restoredApart(used, snapshot, round[:30]); diff != "" {
				return "after Restore into a used FSM and into a new one, " + diff +
					"\nRestore probably keeps data that is derived from the old state, such as an index, a sum or a cache."
			}
		}
		m.apply(leader, round)
	}
	return ""
}

// restoredApart lets a used FSM and a new one restore a snapshot and apply a log. It describes how
// they differ, or returns "".
func (m *fsmProbe) restoredApart(used raft.FSM, snapshot []byte, log []*raft.Log) string {
	defer m.closeFSMsAfter(len(m.made))
	fresh := m.restored(snapshot)
	m.restore(used, snapshot)
	got, want := m.apply(used, log), m.apply(fresh, log)
	return cmp.Or(resultsApart(log, got, want), m.statesApart(used, fresh))
}
