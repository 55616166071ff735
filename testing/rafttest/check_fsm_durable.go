package rafttest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/conformance"
)

// This file checks that a DurableFSM reports the index and term of its last durable entry
// correctly, even after its process was killed in the middle of a call.

// FSMDirectory sets the function with which [CheckFSM] opens a [raft.DurableFSM] in a directory, as
// a service does at startup. The directory exists, and is empty at first. An FSM that is an
// [io.Closer] is closed before the directory is opened again.
//
// The suite reruns the calling test in child processes, which get killed. Each child repeats
// everything that the test does before CheckFSM. A test should therefore call CheckFSM with this
// option only once, and before any slow work.
func FSMDirectory(open func(dir string) (raft.DurableFSM, error)) CheckOption {
	return func(o *checkOptions) { o.openFSM = open }
}

// durableChecks are the checks that apply only to a DurableFSM.
var durableChecks = []conformance.Check[*fsmProbe]{
	{
		Name:      "LastDurable",
		Contract:  "LastDurable returns the index and term of an applied entry, and never goes backward, except that after RestoreAt it returns the position given to RestoreAt",
		Otherwise: "a start skips entries, or applies them twice",
		Run:       (*fsmProbe).checkLastDurable,
	},
	{
		Name:      "KilledInApply",
		Contract:  "if the process is killed during Apply, the state on disk includes exactly the entries up to LastDurable",
		Otherwise: "a server that was killed differs from the others for ever",
		Run:       func(m *fsmProbe) { m.checkKilledApplying(callApply) },
	},
	{
		Name:      "KilledInRestoreAt",
		Contract:  "if the process is killed during RestoreAt, the state on disk is the old state, the new state or empty, and LastDurable matches it",
		Otherwise: "a server continues with a partial state",
		Run:       (*fsmProbe).checkKilledRestoring,
	},
}

// durableBatchChecks apply only to a DurableFSM that is a BatchingFSM.
var durableBatchChecks = []conformance.Check[*fsmProbe]{
	{
		Name:      "KilledInApplyBatch",
		Contract:  "if the process is killed during ApplyBatch, the state on disk includes exactly the entries up to LastDurable",
		Otherwise: "a server that was killed differs from the others for ever",
		Run:       func(m *fsmProbe) { m.checkKilledApplying(callApplyBatch) },
	},
}

// entryPosition is the index and the term of an entry.
type entryPosition struct{ Index, Term uint64 }

func (m *fsmProbe) lastDurable(fsm raft.DurableFSM) entryPosition {
	index, term, err := fsm.LastDurable()
	m.Must(err, "LastDurable")
	return entryPosition{index, term}
}

func (m *fsmProbe) checkLastDurable() {
	fsm := m.newFSM().(raft.DurableFSM)
	if last := m.lastDurable(fsm); last != (entryPosition{}) {
		m.Fatalf("LastDurable of a new FSM returns %+v", last)
	}
	known := map[entryPosition]bool{{}: true}
	var before entryPosition
	for _, e := range m.durableLog(100) {
		m.applyOne(fsm, e)
		known[entryPosition{e.Index, e.Term}] = true
		last := m.lastDurable(fsm)
		if !known[last] || last.Index < before.Index {
			m.Fatalf("after entry %d of term %d LastDurable returns %+v, and before it returned %+v; want an applied entry, and no earlier one", e.Index, e.Term, last, before)
		}
		before = last
	}
	snapshot := m.snapshot(fsm)
	// A snapshot from a diverged history may have a lower index and term.
	for _, at := range []entryPosition{{1000, 9}, {7, 1}} {
		m.Must(fsm.RestoreAt(io.NopCloser(bytes.NewReader(snapshot)), at.Index, at.Term), "RestoreAt")
		if last := m.lastDurable(fsm); last != at {
			m.Errorf("after RestoreAt with %+v LastDurable returns %+v", at, last)
		}
	}
}

// durableLog generates size command entries whose term rises every seven indexes.
func (m *fsmProbe) durableLog(size int) []*raft.Log {
	log := m.log(0, size)
	for _, e := range log {
		e.Term = 1 + e.Index/7
	}
	return log
}

const (
	// rounds is how often a process is killed in each check, at least.
	rounds = 4

	// Most kills miss the gap between two transactions of one call. So there are up to maxRounds of
	// them, as long as killTime lasts.
	maxRounds = 24
	killTime  = 5 * time.Second
)

func (m *fsmProbe) checkKilledApplying(call string) {
	dir := m.directory()
	reference, applied, log := m.newFSM(), uint64(0), m.durableLog(victimLog)
	start := time.Now()
	isWorthMore := func() bool { return !m.Failed() && time.Since(start) < killTime && applied < victimLog/2 }
	for round := 0; round < rounds || round < maxRounds && isWorthMore(); round++ {
		m.kill(victim{Call: call, Directory: dir})
		m.reopen(dir, func(fsm raft.DurableFSM, last entryPosition) {
			if last.Index > victimLog || last.Index > 0 && log[last.Index-1].Term != last.Term || last.Index < applied {
				m.Fatalf("LastDurable returns %+v, which is not an entry of the log, or is before the index %d that it returned earlier", last, applied)
			}
			m.apply(reference, log[applied:last.Index])
			applied = last.Index
			m.sameState(fmt.Sprintf("LastDurable returns %d, but the state found after the process was killed within %s", last.Index, call),
				m.state(fsm), m.state(reference))
			if _, ok := asComparable(fsm); ok {
				m.sameDigest("found after the process was killed within "+call, m.digest(fsm), m.digest(reference))
			}
		})
	}
	if m.Failed() {
		m.Errorf("If the other checks pass, the index is probably stored apart from the state. Write both in one transaction.")
	}
	if applied == 0 {
		m.Errorf("nothing is on disk after several processes, which made several calls each: the FSM is not durable, or flushes too rarely to be checked")
	}
}

func (m *fsmProbe) checkKilledRestoring() {
	v := victim{Call: callRestoreAt, Directory: m.directory()}
	want := map[entryPosition]any{{}: m.state(m.newFSM())}
	for i, size := range []int{200, 300} {
		original := m.newFSM()
		m.apply(original, m.durableLog(size))
		// Deliberately unlike the index and term of any entry that the snapshot covers.
		at := entryPosition{uint64(1000 * (i + 1)), uint64(50 + i)}
		file := filepath.Join(m.Dir, fmt.Sprint("snapshot", i))
		m.Must(os.WriteFile(file, m.snapshot(original), 0o600), "write a snapshot")
		v.Snapshots = append(v.Snapshots, victimSnapshot{file, at})
		want[at] = m.state(original)
	}
	for range rounds {
		m.kill(v)
		m.reopen(v.Directory, func(fsm raft.DurableFSM, last entryPosition) {
			state, ok := want[last]
			if !ok {
				m.Fatalf("LastDurable returns %+v when the process was killed within RestoreAt, which was given %+v", last, v.Snapshots)
			}
			m.sameState(fmt.Sprintf("LastDurable returns %+v, but the state found after the process was killed within RestoreAt", last), m.state(fsm), state)
		})
	}
}

// directory makes an empty directory for a DurableFSM. It skips the check if the option
// FSMDirectory was not given.
func (m *fsmProbe) directory() string {
	if m.openFSM == nil {
		m.Skipf("the option FSMDirectory is missing")
	}
	dir := filepath.Join(m.Dir, "fsm")
	m.Must(os.Mkdir(dir, 0o700), "make a directory")
	return dir
}

// reopen opens the FSM that a killed process left in dir, calls look with the FSM and the index and
// term of its last durable entry, and closes the FSM.
func (m *fsmProbe) reopen(dir string, look func(fsm raft.DurableFSM, last entryPosition)) {
	fsm, err := m.openFSM(dir)
	m.Must(err, "open the FSM after its process was killed")
	defer func() {
		if c, ok := fsm.(io.Closer); ok {
			m.Must(c.Close(), "close")
		}
	}()
	look(fsm, m.lastDurable(fsm))
}

// victim describes a child process that calls an FSM and kills itself in the middle of a call. The
// child reruns the test, and finds this description in an environment variable.
type victim struct {
	Call      string
	Directory string
	Snapshots []victimSnapshot

	// Calls is how many FSM calls the child process completes before it schedules its own kill.
	Calls int

	// Moment is how long the child process waits before killing itself, as a fraction of an average
	// FSM call.
	Moment float64
}

type victimSnapshot struct {
	File string
	At   entryPosition
}

const (
	callApply      = "Apply"
	callApplyBatch = "ApplyBatch"
	callRestoreAt  = "RestoreAt"

	victimKey   = "RAFTTEST_VICTIM"
	victimLog   = 5000 // the number of entries in the log of a process that is to be killed
	victimBatch = 8
	lastWords   = "rafttest: the process kills itself"
)

func (m *fsmProbe) kill(v victim) {
	v.Calls, v.Moment = 2+rand.IntN(8), rand.Float64()
	task, err := json.Marshal(v)
	m.Must(err, "encode")
	var test []string
	for element := range strings.SplitSeq(m.t.Name(), "/") {
		test = append(test, "^"+regexp.QuoteMeta(element)+"$")
	}
	cmd := exec.Command(os.Args[0], "-test.run="+strings.Join(test, "/"), "-test.timeout=1m")
	cmd.Env = append(os.Environ(), victimKey+"="+string(task))
	if out, _ := cmd.CombinedOutput(); !bytes.Contains(out, []byte(lastWords)) {
		m.Fatalf("the child process that was to be killed during %s has exited by itself:\n%s", v.Call, out)
	}
}

// beVictim does nothing, unless this is a child process that was started to be killed. In such a
// process it calls the FSM repeatedly until the kill.
func beVictim(t *testing.T, command func(rng *rand.Rand) []byte, o *checkOptions) {
	task := os.Getenv(victimKey)
	if task == "" || o.openFSM == nil {
		return
	}
	t.Helper()
	var v victim
	err := json.Unmarshal([]byte(task), &v)
	if err == nil {
		err = v.live((&fsmProbe{command: command}).durableLog(victimLog), o)
	}
	t.Fatal(err)
}

// live is the main function of a child process. It opens the FSM, calls the FSM repeatedly, and
// kills the process in the middle of a call. It returns only on an error.
func (v victim) live(log []*raft.Log, o *checkOptions) error {
	fsm, err := o.openFSM(v.Directory)
	if err != nil {
		return err
	}
	index, _, err := fsm.LastDurable()
	if err != nil {
		return err
	}
	log = log[min(index, victimLog):]
	start := time.Now()
	for i := 0; len(log) >= victimBatch; i++ {
		if i == v.Calls {
			usual := time.Since(start) / time.Duration(i)
			time.AfterFunc(time.Duration(v.Moment*float64(usual)), func() {
				fmt.Println(lastWords)
				self, _ := os.FindProcess(os.Getpid()) // cannot fail for the current process
				_ = self.Kill()
			})
		}
		if err := v.call(fsm, i, &log); err != nil {
			return err
		}
	}
	// All entries were applied before the scheduled kill, so wait for the kill.
	time.Sleep(time.Minute)
	return errors.New("the process could not kill itself")
}

func (v victim) call(fsm raft.DurableFSM, i int, log *[]*raft.Log) error {
	switch v.Call {
	case callApply:
		fsm.Apply((*log)[0])
		*log = (*log)[1:]
	case callApplyBatch:
		fsm.(raft.BatchingFSM).ApplyBatch((*log)[:victimBatch])
		*log = (*log)[victimBatch:]
	case callRestoreAt:
		s := v.Snapshots[i%len(v.Snapshots)]
		file, err := os.Open(s.File)
		if err != nil {
			return err
		}
		return fsm.RestoreAt(file, s.At.Index, s.At.Term)
	}
	return nil
}

// restoreAny restores a snapshot as a server would: with RestoreAt for a DurableFSM, otherwise with
// Restore.
func restoreAny(fsm raft.FSM, snapshot io.ReadCloser) error {
	if d, ok := fsm.(raft.DurableFSM); ok {
		return d.RestoreAt(snapshot, 1, 1) // a position before all entries that the checks apply
	}
	return fsm.Restore(snapshot)
}
