package rafttest

import (
	"cmp"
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
	m.reportIfRepeatable(m.retriesApart)
}

// retriesApart repeats the commands before a snapshot, as clients do that have got no answer. It
// describes how the restored FSM then differs from the original, or returns "".
func (m *fsmProbe) retriesApart() string {
	original, log := m.newFSM(), m.log(1, 100)
	m.apply(original, log)
	copied := m.restored(m.snapshot(original))
	slices.Reverse(log) // an FSM may remember only the latest requests
	log = renumbered(log, log[0].Index+1)
	want, isAccepted := m.applyRetries(original, log)
	if !isAccepted {
		return ""
	}
	got, isAccepted := m.applyRetries(copied, log)
	if !isAccepted {
		return ""
	}
	if diff := cmp.Or(resultsApart(log, got, want), m.statesApart(copied, original)); diff != "" {
		return "when earlier commands are repeated in a restored FSM and in the original, " + diff +
			"\nThe snapshot probably leaves out the request IDs, or the tickets of raftonce, so that a retry is applied twice."
	}
	return ""
}

// applyRetries applies commands that fsm has applied before. A service may never propose one twice,
// so a panic or a Halt is no failure. It only ends the use of the FSM.
func (m *fsmProbe) applyRetries(fsm raft.FSM, log []*raft.Log) (results []any, isAccepted bool) {
	for _, e := range log {
		var result any
		err := caught(func() error { result = fsm.Apply(sim.OwnEntry(e)); return nil })
		if h, _ := halt.Find([]any{result}); h != nil || err != nil {
			m.abandonFSMs()
			return nil, false
		}
		results = append(results, result)
	}
	return results, true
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
	m.reportIfRepeatable(func() string { return m.leftoversApart(m.snapshot(empty), m.snapshot(some)) })
}

// leftoversApart restores the snapshots in turn into a used FSM and into new ones, and describes how
// those differ at later commands, or returns "". The commands are the ones that Restore has undone,
// which are the most likely to meet what it has left.
func (m *fsmProbe) leftoversApart(snapshots ...[]byte) string {
	const rounds, commands = 10, 40
	used, all := m.newFSM(), m.log(2, rounds*commands)
	for i := range rounds {
		log := renumbered(all[i*commands:][:commands], all[0].Index+uint64(2*i*commands))
		m.apply(used, log)
		snapshot := snapshots[i%len(snapshots)]
		m.restore(used, snapshot)
		fresh := m.restored(snapshot)
		log = renumbered(log, log[0].Index+commands)
		got, isAccepted := m.applyRetries(used, log)
		if !isAccepted {
			return ""
		}
		if diff := cmp.Or(resultsApart(log, got, m.apply(fresh, log)), m.statesApart(used, fresh)); diff != "" {
			return "after Restore into a used FSM and into a new one, " + diff +
				"\nRestore probably keeps data that is derived from the old state, such as an index, a sum or a cache."
		}
	}
	return ""
}

// renumbered returns the commands of a log at the indexes from first on.
func renumbered(log []*raft.Log, first uint64) (moved []*raft.Log) {
	for i, e := range log {
		moved = append(moved, commandEntry(first+uint64(i), e.Data))
	}
	return moved
}
