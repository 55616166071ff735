package rafttest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"testing/iotest"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/testing/internal/conformance"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// CheckFSM tests an implementation of [raft.FSM], including the optional interfaces
// [raft.BatchingFSM], [raft.ConfigurationStore], [raft.DurableFSM] and [raft.ComparableFSM]; it
// logs which of them the FSM lacks. Each check is a subtest of t. It gets fresh FSMs from newFSM,
// and closes them if they implement [io.Closer]. For a DurableFSM pass [FSMDirectory], which adds
// checks of the state that a killed process leaves on disk.
//
// command returns one command of a random workload, and must take all its randomness from rng.
// Choose commands whose order affects both the state and the results. The suite repeats no command
// that a state already has. If your clients retry, let the workload repeat commands, for instance by
// drawing them from a few hundred. Only then can a check find request IDs or tickets that a snapshot
// leaves out.
//
// The checks ask whether the same log gives the same outcome: in another FSM, at another date, after
// Restore into a new or a used FSM, and while a snapshot is open, for which Apply may wait. A check
// also fails if the FSM panics or returns a [raft.Halt]. At most eight FSMs are open at once, and
// none gets more than 900 commands or a few hundred snapshots, except in the checks that kill it.
//
// Pass a [Deviation] for SnapshotIsOfItsMoment if a result rightly depends on an open snapshot, as
// that of a deferred compaction does, or if it points to a record that Apply copies only while a
// snapshot is open.
//
// Two checks detect an FSM that reads the clock. They call newFSM inside a [testing/synctest]
// bubble, and apply commands there in 2000 or 2001. The check Clock also compares the results at a
// date about a year from now. A [RareDeviation] for Clock turns that date off. Pass one if a
// result rightly hides what has expired, or if the FSMs share something that remembers the date,
// such as a rate limit.
//
// Results of Apply are compared with [reflect.DeepEqual], except that errors are compared by their
// text. States are compared by the bytes of their snapshots, so a snapshot that omits a field, a
// common mistake, can pass. To catch that, or if the FSM can encode one state in several ways, pass
// [FSMState]. [Simulate] needs a Query and Read for it.
//
// A [Deviation] for Clock, SnapshotAndRestore, RestoreReplacesAll, SnapshotIsOfItsMoment or
// PersistEndsItsSink may pass, as a RareDeviation may. With a deviation for Determinism,
// SnapshotAndRestore, RestoreReplacesAll, SnapshotChangesNothing or ApplyBatch, the suite looks
// less closely for shared memory, lost commands and what Restore leaves behind.
//
// The suite would rather miss a mistake than blame a right FSM. It can miss:
//   - what command does not exercise, or only rarely if the FSM is slow;
//   - a dependence on what all FSMs of one process share, such as the time zone or the environment;
//   - a deadline that is compared with the clock, if no result changes within the next year;
//   - a Snapshot that fails in rare states, or that keeps something of an earlier snapshot;
//   - commands that are lost while a snapshot is open, if no result shows that, or if they are
//     lost only during Persist;
//   - what Restore leaves behind, if it takes many restores to show;
//   - shared memory, if an open snapshot leaves a trace in the state, as it does in a bbolt file.
func CheckFSM(t *testing.T, newFSM func() raft.FSM, command func(rng *rand.Rand) []byte, options ...CheckOption) {
	t.Helper()
	o := newCheckOptions(options)
	fsmSuite(t, newFSM, command, o).Test(t, &o.Options)
}

// FSMState sets the function with which [CheckFSM] extracts the state of an FSM. Two states are
// compared with [reflect.DeepEqual].
func FSMState(state func(raft.FSM) any) CheckOption {
	return func(o *checkOptions) { o.fsmState = state }
}

// fsmSuite returns the checks of CheckFSM. The checks use t only for virtual time and child
// processes, not to report failures.
func fsmSuite(t *testing.T, newFSM func() raft.FSM, command func(rng *rand.Rand) []byte, o *checkOptions) conformance.Suite {
	beVictim(t, command, o)
	return conformance.BindChecks(checksFor(t, newFSM, o), func(p *conformance.Probe) *fsmProbe {
		m := &fsmProbe{Probe: p, t: t, command: command, stateOf: o.fsmState, openFSM: o.openFSM, deviations: o.Deviations}
		m.newFSM = func() raft.FSM { return m.another(newFSM) }
		p.Cleanup(m.closeFSMs)
		return m
	})
}

// checksFor returns the checks for the interfaces that the FSMs from newFSM implement, and logs
// which interfaces they lack.
func checksFor(t *testing.T, newFSM func() raft.FSM, o *checkOptions) []conformance.Check[*fsmProbe] {
	var fsm raft.FSM
	// The checks themselves will report an error or a panic.
	_ = caught(func() error { fsm = newFSM(); return sim.CloseFSM(fsm) })
	_, isBatching := fsm.(raft.BatchingFSM)
	_, isStore := fsm.(raft.ConfigurationStore)
	_, isDurable := fsm.(raft.DurableFSM)
	_, isComparable := asComparable(fsm)
	all := slices.Clone(fsmChecks)
	for _, extension := range []struct {
		name    string
		applies bool
		checks  []conformance.Check[*fsmProbe]
	}{
		{"BatchingFSM", isBatching, batchChecks},
		{"ConfigurationStore", isStore, configurationChecks},
		{"DurableFSM", isDurable, durableChecks},
		{"DurableFSM with ApplyBatch", isDurable && isBatching, durableBatchChecks},
		{"ComparableFSM", isComparable, digestChecks},
	} {
		if extension.applies {
			all = append(all, extension.checks...)
			continue
		}
		t.Logf("not checked: the FSM is not a %s", extension.name)
		for _, c := range extension.checks {
			if o.Deviations[c.Name].Rare { // a RareDeviation may name a check that does not run
				delete(o.Deviations, c.Name)
			}
		}
	}
	return all
}

// relaxed marks a check that some release has failed for a right FSM. The test of such an FSM has a
// Deviation for it, and must stay green although the check passes.
func relaxed(run func(*fsmProbe)) func(*fsmProbe) {
	return func(m *fsmProbe) {
		m.Tolerate()
		run(m)
	}
}

var fsmChecks = []conformance.Check[*fsmProbe]{
	{
		Name:      "Commands",
		Contract:  "command takes all its randomness from rng, the commands change the FSM's state, and newFSM returns a new FSM each time",
		Otherwise: "the checks below pass whatever the FSM does",
		Run:       (*fsmProbe).checkCommands,
	},
	{
		Name:      "Determinism",
		Contract:  "the same commands in the same order lead to the same results and the same state",
		Otherwise: "the servers' FSMs differ for ever",
		Run:       (*fsmProbe).checkDeterminism,
	},
	{
		Name:      "Clock",
		Contract:  "the same commands lead to the same results and the same state whenever they are applied",
		Otherwise: "a server that was late, or was restarted, differs from the others for ever",
		Run:       relaxed((*fsmProbe).checkClock),
	},
	{
		Name:      "SnapshotAndRestore",
		Contract:  "an FSM that restores another FSM's snapshot has the same state, and gives the same results from then on",
		Otherwise: "a server that was restarted or got a snapshot differs from the others for ever",
		Run:       relaxed((*fsmProbe).checkRestore),
	},
	{
		Name:      "RestoreReplacesAll",
		Contract:  "Restore replaces the whole previous state, and all that is derived from it",
		Otherwise: "a follower that installed a snapshot keeps data that the other servers have deleted",
		Run:       relaxed((*fsmProbe).checkRestoreReplaces),
	},
	{
		Name:      "SnapshotIsOfItsMoment",
		Contract:  "Persist writes the state as of the call of Snapshot, and commands before or during Persist have their usual effect",
		Otherwise: "a snapshot contains commands that the log replays afterwards, so they are applied twice, or a server loses commands",
		Run:       relaxed((*fsmProbe).checkMoment),
	},
	{
		Name:      "SnapshotChangesNothing",
		Contract:  "Snapshot, Persist and Release leave the state as it was, and Release works without a Persist",
		Otherwise: "a server that takes snapshots differs from those that don't",
		Run: func(m *fsmProbe) {
			with, without := m.newFSM(), m.newFSM()
			for i := range uint64(5) {
				log := m.log(i, 40)
				m.sameResults("with snapshots between the commands, and without", log, m.apply(with, log), m.apply(without, log))
				m.snapshot(with)
				m.handle(with).Release()
			}
			m.sameState("the state", m.state(with), m.state(without))
		},
	},
	{
		Name:      "PersistEndsItsSink",
		Contract:  "Persist closes the sink after writing everything, or cancels the sink and returns the error; it never closes the sink after a failed Write",
		Otherwise: "a partial snapshot counts as complete and the log is compacted, so the state is lost",
		Run:       relaxed((*fsmProbe).checkPersist),
	},
	{
		Name:      "RestoreReadsAndCloses",
		Contract:  "Restore reads its stream to the end, whatever the size of each read, and closes the stream",
		Otherwise: "a snapshot over a network is restored in part, or files stay open",
		Run:       (*fsmProbe).checkReaders,
	},
	{
		Name:      "DamagedSnapshot",
		Contract:  "Restore returns an error, and does not panic, if the snapshot is truncated or its reader fails; a later Restore of a good snapshot works",
		Otherwise: "a server continues with a partial state, or crashes repeatedly although an older snapshot would work",
		Run:       (*fsmProbe).checkDamaged,
	},
}

// batchChecks apply only to a BatchingFSM.
var batchChecks = []conformance.Check[*fsmProbe]{
	{
		Name:      "ApplyBatch",
		Contract:  "ApplyBatch returns one result per entry, the same as Apply would, however the log is split into batches and even if a batch contains configurations",
		Otherwise: "clients get other clients' results, and the servers' states depend on the sizes of their batches",
		Run:       (*fsmProbe).checkBatches,
	},
}

// configurationChecks apply only to a ConfigurationStore.
var configurationChecks = []conformance.Check[*fsmProbe]{
	{
		Name:      "StoreConfiguration",
		Contract:  "StoreConfiguration does not affect the results of commands",
		Otherwise: "a server with protocol version 3 differs from those with an older one",
		Run: func(m *fsmProbe) {
			told, untold := m.newFSM(), m.newFSM()
			store := told.(raft.ConfigurationStore)
			for i := range uint64(5) {
				store.StoreConfiguration(10_000*(i+1), conformance.ConfigurationOf(i))
				log := m.log(i+1, 40)
				m.sameResults("with configurations between the commands, and without", log, m.apply(told, log), m.apply(untold, log))
			}
		},
	},
}

func (m *fsmProbe) checkPersist() {
	fsm := m.applied(m.log(1, 300))
	whole := &memorySink{room: -1}
	handle := m.handle(fsm)
	if err := handle.Persist(whole); err != nil || !whole.closed || whole.cancelled {
		m.Errorf("Persist returns error %v and leaves the sink closed: %v, cancelled: %v; want no error and a closed sink", err, whole.closed, whole.cancelled)
	}
	handle.Release()
	size := len(whole.written)
	for _, room := range []int{0, size / 2, size - 1} {
		if room < 0 || room >= size {
			continue
		}
		sink := &memorySink{room: room}
		handle := m.handle(fsm)
		if err := handle.Persist(sink); err == nil || sink.closed {
			m.Errorf("Persist to a sink that fails after %d of %d bytes returns error %v and leaves it closed: %v; want an error and a cancelled sink", room, size, err, sink.closed)
		}
		handle.Release()
	}
}

func (m *fsmProbe) checkReaders() {
	original := m.applied(m.log(1, 300))
	snapshot := m.snapshot(original)
	for _, tt := range []struct {
		pieces string
		r      io.Reader
	}{
		{"all at once", bytes.NewReader(snapshot)},
		{"byte by byte", iotest.OneByteReader(bytes.NewReader(snapshot))},
		{"together with its end", iotest.DataErrReader(bytes.NewReader(snapshot))},
		{"in halves, together with its end", iotest.DataErrReader(iotest.HalfReader(bytes.NewReader(snapshot)))},
	} {
		restored := m.newFSM()
		source := &countedCloser{Reader: tt.r}
		m.Must(restoreAny(restored, source), "Restore of a stream that comes %s", tt.pieces)
		if source.closed == 0 {
			m.Errorf("Restore has not closed its reader")
		}
		m.sameState("the state restored from a stream that comes "+tt.pieces, m.state(restored), m.state(original))
	}
}

func (m *fsmProbe) checkDamaged() {
	original := m.applied(m.log(1, 300))
	snapshot, want := m.snapshot(original), m.state(original)
	if len(snapshot) == 0 {
		m.Skipf("the snapshot is empty")
	}
	restored := m.newFSM()
	attempt := func(name string, r io.Reader) {
		source := &countedCloser{Reader: r}
		if err := restoreAny(restored, source); err == nil && !reflect.DeepEqual(m.state(restored), want) {
			m.Errorf("Restore of a snapshot that %s returns no error, and leaves a wrong state%s", name, m.encodingHint())
		}
		if source.closed == 0 {
			m.Errorf("Restore of a snapshot that %s has not closed its reader", name)
		}
	}
	for _, n := range []int{0, 1, len(snapshot) / 2, len(snapshot) - 1} {
		name := fmt.Sprintf("ends after %d of %d bytes", n, len(snapshot))
		attempt(name, bytes.NewReader(snapshot[:n]))
	}
	for _, n := range []int{0, len(snapshot) / 2, len(snapshot) - 1} {
		source := io.MultiReader(bytes.NewReader(snapshot[:n]), conformance.FailingReader{})
		attempt(fmt.Sprintf("can't be read after %d of %d bytes", n, len(snapshot)), source)
	}
	m.restore(restored, snapshot)
	m.sameState("the state after several failed Restores and a successful one", m.state(restored), want)
}

func (m *fsmProbe) checkBatches() {
	single := m.newFSM().(raft.BatchingFSM)
	log := m.log(1, 300)
	for i := 10; i < len(log); i += 20 {
		log[i].Type, log[i].Data = raft.LogConfiguration, raft.EncodeConfiguration(conformance.ConfigurationOf(uint64(i)))
	}
	var want []any
	for _, e := range log {
		if e.Type == raft.LogCommand {
			want = append(want, m.applyOne(single, e))
		} else {
			want = append(want, m.applyBatch(single, []*raft.Log{e})...)
		}
	}
	for seed := range uint64(4) {
		rng := rand.New(rand.NewPCG(seed, 0))
		batching := m.newFSM().(raft.BatchingFSM)
		var got []any
		for rest := log; len(rest) > 0; {
			n := min(1+rng.IntN(64), len(rest))
			got = append(got, m.applyBatch(batching, rest[:n])...)
			rest = rest[n:]
		}
		m.sameResults("in batches, and one by one", log, got, want)
		m.sameState("the state after batches", m.state(batching), m.state(single))
	}
}

// fsmProbe is the state of one running FSM check.
type fsmProbe struct {
	*conformance.Probe
	t       *testing.T
	newFSM  func() raft.FSM
	latest  raft.FSM // the last FSM that newFSM returned
	made    []raft.FSM
	command func(rng *rand.Rand) []byte
	stateOf func(raft.FSM) any // extracts the state to compare; if nil, snapshots are compared
	openFSM func(dir string) (raft.DurableFSM, error)

	deviations map[string]conformance.Deviation
}

// log generates size log entries with commands from the user's workload; equal seeds give equal
// entries.
func (m *fsmProbe) log(seed uint64, size int) []*raft.Log {
	rng := rand.New(rand.NewPCG(seed, 1))
	var log []*raft.Log
	for i := range uint64(size) {
		e := conformance.LogEntry(10_000*seed+i+1, 1)
		e.Type, e.Extensions, e.Data = raft.LogCommand, nil, bytes.Clone(m.command(rng))
		log = append(log, e)
	}
	return log
}

func (m *fsmProbe) apply(fsm raft.FSM, log []*raft.Log) (results []any) {
	for _, e := range log {
		results = append(results, m.applyOne(fsm, e))
	}
	return results
}

// applied returns a new FSM that has applied a log.
func (m *fsmProbe) applied(log []*raft.Log) raft.FSM {
	fsm := m.newFSM()
	m.apply(fsm, log)
	return fsm
}

// applyBatch gives fsm a copy of a batch, and returns a result for each entry.
func (m *fsmProbe) applyBatch(fsm raft.BatchingFSM, log []*raft.Log) []any {
	var batch []*raft.Log
	for _, e := range log {
		batch = append(batch, sim.OwnEntry(e))
	}
	results := fsm.ApplyBatch(batch)
	m.Progress.Add(1)
	m.refuseHalt(log, results...)
	if len(results) != len(log) {
		m.Fatalf("ApplyBatch returns %d results for %d entries", len(results), len(log))
	}
	return results
}

// refuseHalt fails the check if the FSM has returned a raft.Halt for any of the log entries.
func (m *fsmProbe) refuseHalt(log []*raft.Log, results ...any) {
	if h, i := private.FindHalt(results); h != nil {
		m.Fatalf("the FSM halts at the command %s: %v\nThat would stop every server. For a command that all servers reject alike, return an ordinary response.",
			conformance.Shorten(log[min(i, len(log)-1)].Data), h.Cause)
	}
}

func (m *fsmProbe) handle(fsm raft.FSM) raft.FSMSnapshot {
	handle, err := fsm.Snapshot()
	m.Must(err, "Snapshot")
	if handle == nil {
		m.Fatalf("Snapshot returns nil and no error; it must return a snapshot or an error")
	}
	return handle
}

func (m *fsmProbe) persist(handle raft.FSMSnapshot) []byte {
	sink := &memorySink{room: -1}
	m.Must(handle.Persist(sink), "Persist")
	return sink.written
}

// snapshot captures the state of fsm and returns the bytes that Persist writes for it.
func (m *fsmProbe) snapshot(fsm raft.FSM) []byte {
	handle := m.handle(fsm)
	defer handle.Release()
	return m.persist(handle)
}

func (m *fsmProbe) restore(fsm raft.FSM, snapshot []byte) {
	m.Must(restoreAny(fsm, io.NopCloser(bytes.NewReader(snapshot))), "Restore")
}

// restored returns a new FSM that has restored a snapshot.
func (m *fsmProbe) restored(snapshot []byte) raft.FSM {
	fsm := m.newFSM()
	m.restore(fsm, snapshot)
	return fsm
}

// trySnapshot returns a snapshot of fsm, unless that fails or panics.
func trySnapshot(fsm raft.FSM) (snapshot []byte, ok bool) {
	err := caught(func() (err error) { snapshot, err = sim.StateOf(fsm); return err })
	return snapshot, err == nil
}

func (m *fsmProbe) state(fsm raft.FSM) any {
	if m.stateOf != nil {
		return m.stateOf(fsm)
	}
	return m.snapshot(fsm)
}

func (m *fsmProbe) sameState(what string, got, want any) {
	if !reflect.DeepEqual(got, want) {
		x, y := sim.Apart(got, want)
		m.Errorf("%s is %s, want %s%s", what, x, y, m.encodingHint())
	}
}

// statesApart describes how the states of two FSMs differ. It returns "" if they agree, or if it
// needs a snapshot that an FSM declines.
func (m *fsmProbe) statesApart(a, b raft.FSM) string {
	stateA, okA := m.tryState(a)
	stateB, okB := m.tryState(b)
	if !okA || !okB || reflect.DeepEqual(stateA, stateB) {
		return ""
	}
	x, y := sim.Apart(stateA, stateB)
	return fmt.Sprintf("the states are %s and %s", x, y)
}

func (m *fsmProbe) tryState(fsm raft.FSM) (state any, ok bool) {
	if m.stateOf != nil {
		return m.stateOf(fsm), true
	}
	return trySnapshot(fsm)
}

// encodingHint returns the line that follows a report of different states, if any.
func (m *fsmProbe) encodingHint() string {
	if m.stateOf != nil {
		return ""
	}
	return encodingHint("pass FSMState")
}

func encodingHint(remedy string) string {
	return "\nStates are compared by their snapshots' bytes. If one state has several encodings, as a map has in gob or protobuf, " + remedy + "."
}

// sameResults fails the running check if two FSMs returned different results for the same log.
// where describes the two FSMs.
func (m *fsmProbe) sameResults(where string, log []*raft.Log, a, b []any) {
	if diff := resultsApart(log, a, b); diff != "" {
		m.Errorf("%s: %s", where, diff)
	}
}

// memorySink is an in-memory snapshot sink with limited capacity. The field room is the capacity in
// bytes, and writes beyond it fail. A negative value means no limit. It embeds no bytes.Buffer,
// whose other methods would let io.Copy and io.WriteString bypass the limit.
type memorySink struct {
	written           []byte
	room              int
	closed, cancelled bool
}

var errNoRoom = errors.New("no space left on device")

func (s *memorySink) Write(b []byte) (int, error) {
	if free := s.room - len(s.written); s.room >= 0 && len(b) > free {
		s.written = append(s.written, b[:free]...)
		return free, errNoRoom
	}
	s.written = append(s.written, b...)
	return len(b), nil
}

func (s *memorySink) ID() string { return "memory" }

func (s *memorySink) Close() error {
	s.closed = !s.cancelled
	return nil
}

func (s *memorySink) Cancel() error {
	s.cancelled = !s.closed
	return nil
}

// countedCloser counts how often a reader is closed.
type countedCloser struct {
	io.Reader
	closed int
}

func (c *countedCloser) Close() error {
	c.closed++
	return nil
}
