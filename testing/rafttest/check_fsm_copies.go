package rafttest

import (
	"bytes"
	"fmt"
	"reflect"
	"runtime/debug"
	"slices"
	"sort"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/conformance"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// This file compares instances of an FSM that apply the same commands, as the servers of a cluster
// do.

// muchLater is how far virtual time advances to expose an FSM that reads the clock: far enough to
// change every field of a date and of a time of day.
const muchLater = 400*24*time.Hour + 5*time.Hour + 7*time.Minute + 11*time.Second

// bubbleStart is the date at which the clock of a synctest bubble starts.
var bubbleStart = time.Date(2000, time.January, 1, 0, 0, 0, 0, time.UTC)

// effect holds the responses and the final state of a fresh FSM that has applied a log.
type effect struct {
	results []any // the FSM's response to each command
	state   any
}

// usualCauses is the hint that follows a report of diverging FSMs.
const usualCauses = "usual causes: the clock, random numbers, the order in which a map is ranged over, goroutines, " +
	"memory that is shared with the log or with another FSM, and what only one server has, such as files, settings and addresses"

func (m *fsmProbe) effect(log []*raft.Log) effect {
	fsm := m.newFSM()
	results := m.apply(fsm, log)
	return effect{results, m.state(fsm)}
}

func (m *fsmProbe) effectLater(age time.Duration, log []*raft.Log) (e effect) {
	m.later(age, func() { e = m.effect(log) })
	return e
}

// later runs the callback in a synctest bubble whose clock has advanced by the duration age.
// Afterwards it closes the FSMs that the callback created. It does not wait for goroutines that an
// FSM leaves running after Close.
func (m *fsmProbe) later(age time.Duration, do func()) {
	done := make(chan struct{})
	go func() {
		defer func() { _ = recover() }() // synctest panics if goroutines are left
		synctest.Test(m.t, func(*testing.T) {
			defer close(done)
			time.Sleep(age)
			outside := m.made
			m.made = nil
			<-m.Spawn(func() {
				defer m.closeFSMs() // an FSM made in a bubble must be closed there
				do()
			})
			m.made = outside
		})
	}()
	<-done
}

// checkDeterminism verifies that two FSMs that apply the same log at about the same time reach the
// same results and state.
func (m *fsmProbe) checkDeterminism() {
	if diff := m.effectsApart(m.log(1, 500), m.effect, m.effect); diff != "" {
		m.Errorf("%s\n%s%s", diff, usualCauses, m.encodingHint())
	}
}

// checkClock verifies that an FSM does not depend on the current time, by comparing it with one
// that applies the same log much later.
func (m *fsmProbe) checkClock() {
	log := m.log(1, 500)
	early := func(log []*raft.Log) effect { return m.effectLater(0, log) }
	late := func(log []*raft.Log) effect { return m.effectLater(muchLater, log) }
	gap, diff := muchLater, m.effectsApart(log, early, late)
	if diff == "" && !m.deviations["Clock"].Rare {
		// Both dates lie before any deadline that a command is likely to carry, so try next year too.
		// Only results count there, because an FSM may rightly drop or hide what has expired.
		gap += time.Since(bubbleStart)
		resultsLater := func(age time.Duration) (results []any) {
			m.later(age, func() { results = m.apply(m.newFSM(), log) })
			return results
		}
		diff = resultsApart(log, resultsLater(0), resultsLater(gap))
	}
	if diff == "" {
		return
	}
	if m.effectsApart(log, early, early) != "" {
		m.Skipf("two FSMs differ even without a time gap; see the check Determinism")
	}
	m.Errorf("now and %d days later %s\nThe FSM reads the clock. Use Log.AppendedAt or a time in the command, which are the same on all servers.",
		gap/(24*time.Hour), diff)
}

// premises are the checks on which reportIfRepeatable builds. A known deviation from one of them,
// such as a local statistic in a result, would look like another mistake there.
var premises = []string{"Determinism", "SnapshotAndRestore", "RestoreReplacesAll", "SnapshotChangesNothing", "ApplyBatch"}

// reportIfRepeatable fails a check that has passed so far if find describes a difference, twice in a
// row. It ignores FSMs that differ anyway, which is for the check Determinism to report.
func (m *fsmProbe) reportIfRepeatable(find func() string) {
	deviates := func(check string) bool { _, ok := m.deviations[check]; return ok }
	if m.Failed() || slices.ContainsFunc(premises, deviates) {
		return
	}
	attempt := func() string {
		defer m.closeFSMsAfter(len(m.made))
		return find()
	}
	if diff := attempt(); diff != "" && attempt() != "" && m.effectsApart(m.log(1, 300), m.effect, m.effect) == "" {
		m.Errorf("%s%s", diff, m.encodingHint())
	}
}

// effectsApart applies the same log twice, once with each of the two given functions. It describes
// the first command after which the results or states differ, or returns "" if they agree.
func (m *fsmProbe) effectsApart(log []*raft.Log, one, other func([]*raft.Log) effect) string {
	a, b := one(log), other(log)
	if diff := resultsApart(log, a.results, b.results); diff != "" {
		return diff
	}
	if reflect.DeepEqual(a.state, b.state) {
		return ""
	}
	at := sort.Search(len(log)-1, func(i int) bool {
		defer m.closeFSMsAfter(len(m.made))
		return !reflect.DeepEqual(one(log[:i+1]).state, other(log[:i+1]).state)
	})
	x, y := sim.Apart(a.state, b.state)
	return fmt.Sprintf("the states first differ after command %d, %s: one is %s, the other is %s", at+1, conformance.Shorten(log[at].Data), x, y)
}

// resultsApart describes the first command whose results differ between a and b, or returns "".
func resultsApart(log []*raft.Log, a, b []any) string {
	for i := range min(len(a), len(b)) { // an FSM that panicked has fewer results
		if !sim.SameResult(a[i], b[i]) {
			x, y := sim.Apart(a[i], b[i])
			return fmt.Sprintf("command %d, %s, has the results %s and %s", i+1, conformance.Shorten(log[i].Data), x, y)
		}
	}
	return ""
}

// checkCommands verifies that the workload is reproducible and changes the state. Otherwise the
// other checks would pass trivially.
func (m *fsmProbe) checkCommands() {
	log, again := m.log(1, 300), m.log(1, 300)
	for i, e := range log {
		if !bytes.Equal(e.Data, again[i].Data) {
			m.Fatalf("command returns %s, and then %s for the same random numbers; it must take all its randomness from rng", conformance.Shorten(e.Data), conformance.Shorten(again[i].Data))
		}
	}
	if empty, full := m.effect(nil), m.effect(log); reflect.DeepEqual(empty.state, full.state) {
		m.Errorf("%d commands, such as %s, leave the state of the FSM as it was, so the other checks prove nothing; use FSMState if snapshots do not contain the state", len(log), conformance.Shorten(log[0].Data))
	}
}

// another makes an FSM with newFSM and registers it for closing. It fails the check if newFSM
// returns nil, or returns the same FSM as in its previous call.
func (m *fsmProbe) another(newFSM func() raft.FSM) raft.FSM {
	fsm := newFSM()
	if fsm == nil {
		m.Fatalf("newFSM returns nil")
	}
	if v := reflect.ValueOf(fsm); v.Kind() == reflect.Pointer && v.Type().Elem().Size() > 0 {
		if fsm == m.latest {
			m.Fatalf("newFSM returns the same FSM again; it must return a new FSM for each server")
		}
		m.latest = fsm
	}
	m.made = append(m.made, fsm)
	return fsm
}

// closeFSMs closes every FSM that the check has made.
func (m *fsmProbe) closeFSMs() { m.closeFSMsAfter(0) }

// closeFSMsAfter closes all but the first n of them.
func (m *fsmProbe) closeFSMsAfter(n int) {
	for _, fsm := range m.made[n:] {
		if err := sim.CloseFSM(fsm); err != nil {
			m.Errorf("Close: %v", err)
		}
	}
	m.made = m.made[:n]
}

// applyOne gives fsm a copy of one command and returns the result. A panic or a Halt fails the
// check, with the command in the message.
func (m *fsmProbe) applyOne(fsm raft.FSM, e *raft.Log) any {
	defer func() {
		if v := recover(); v != nil {
			m.Fatalf("Apply panics at the command %s: %v\n%s", conformance.Shorten(e.Data), v, debug.Stack())
		}
	}()
	result := fsm.Apply(sim.OwnEntry(e))
	m.Progress.Add(1)
	m.refuseHalt([]*raft.Log{e}, result)
	return result
}
