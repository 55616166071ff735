package rafttest

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/testing/internal/conformance"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// The values of Violation.Property for the checks made while FSMs apply entries.
const (
	differentEntries = "different entries applied"
	appliedAgain     = "applied index went back"
	entriesMissing   = "entries missing in an FSM"
	brokenFSMUsed    = "entry applied to an FSM that could not be restored"
	haltedFSMUsed    = "FSM called after a Halt"
)

// journal keeps in memory every entry that any FSM of a simulation has applied, to check that the
// servers agree.
type journal struct {
	violate func(*Violation)
	seed    uint64 // the simulation's random seed

	mu      sync.Mutex
	applied map[uint64]journalEntry
	last    uint64
	lastOld uint64 // the last index that an FSM of the old binary was given
}

type journalEntry struct {
	raft.Log
	number uint64 // the entry's position in the sequence of applied entries, counting from 1
}

func newJournal(violate func(*Violation)) *journal {
	return &journal{violate: violate, applied: map[uint64]journalEntry{}}
}

// note keeps a copy of an entry that a server applies. It reports a violation if another server has
// applied a different entry at that index, or a different number of entries before it.
func (j *journal) note(f *simFSM, e *raft.Log) {
	j.mu.Lock()
	known, isKnown := j.applied[e.Index]
	if !isKnown {
		j.applied[e.Index] = journalEntry{*sim.OwnEntry(e), f.number}
		j.last = max(j.last, e.Index)
	}
	j.mu.Unlock()
	switch {
	case !isKnown:
	case !sameEntry(&known.Log, e):
		j.violate(violation(differentEntries, "%s applies %s, another server applied %s", f.name(), entryString(e), entryString(&known.Log)))
	case known.number != f.number:
		j.violate(violation(entriesMissing, "%s applies %s as number %d, another server as number %d", f.name(), entryString(e), f.number, known.number))
	}
}

func sameEntry(a, b *raft.Log) bool {
	return a.Term == b.Term && a.Type == b.Type && bytes.Equal(a.Data, b.Data) && bytes.Equal(a.Extensions, b.Extensions)
}

func entryString(e *raft.Log) string {
	return fmt.Sprintf("%d@%d %v %s", e.Index, e.Term, e.Type, conformance.Shorten(e.Data))
}

// entries returns all applied entries in index order.
func (j *journal) entries() []raft.Log {
	j.mu.Lock()
	defer j.mu.Unlock()
	var all []raft.Log
	for i := uint64(1); i <= j.last; i++ {
		if e, ok := j.applied[i]; ok {
			all = append(all, e.Log)
		}
	}
	return all
}

// commands returns the applied entries of type LogCommand, in index order.
func (j *journal) commands() []raft.Log {
	return slices.DeleteFunc(j.entries(), func(e raft.Log) bool { return e.Type != raft.LogCommand })
}

// number returns how many distinct entries the FSMs of the cluster have applied.
func (j *journal) number() uint64 {
	j.mu.Lock()
	defer j.mu.Unlock()
	return uint64(len(j.applied))
}

// fsmTrouble is the fault settings of an FSM. The zero value has no faults.
type fsmTrouble struct {
	apply    time.Duration // the delay of each applied entry
	persist  time.Duration // the delay of Persist, and of a digest
	restore  time.Duration
	restores int // how many of the next restores fail
	persists int // how many of the next calls of Persist fail
}

// simFSM wraps the user's FSM for one run of a server. It reports applied entries to the journal,
// and injects FSM faults.
//
// It prefixes the user's snapshots with a header: the index of the last applied entry, and the
// number of applied entries.
type simFSM struct {
	raft.FSM
	journal *journal
	counts  *eventCounts
	isOld   bool // the wrapped FSM belongs to the old binary of an Upgrade

	mu      sync.Mutex
	server  raft.ServerID // empty until the server has started
	trouble fsmTrouble

	summing atomic.Int32 // how many digests have been started by Digest, but not yet computed

	// Owned by the goroutine that calls the FSM.
	position
	broken   bool
	isHalted bool
}

// position is the index of an FSM's last applied entry, and the number of entries it has applied.
type position struct{ last, number uint64 }

func (p position) header() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, p.last), p.number)
}

func readPosition(r io.Reader) (p position, err error) {
	var header [16]byte
	_, err = io.ReadFull(r, header[:])
	return position{binary.BigEndian.Uint64(header[:8]), binary.BigEndian.Uint64(header[8:])}, err
}

// newSimFSM wraps the user's FSM. The wrapper implements ComparableFSM, BatchingFSM and
// ConfigurationStore if the user's FSM does, except that BatchingFSM takes precedence over
// ConfigurationStore.
func newSimFSM(user raft.FSM, j *journal, counts *eventCounts) raft.FSM {
	f := &simFSM{FSM: user, journal: j, counts: counts}
	batching, isBatching := user.(raft.BatchingFSM)
	store, isStore := user.(raft.ConfigurationStore)
	digesting, isComparable := asComparable(user)
	batches, configurations, digests := simBatchingFSM{f, batching}, simConfigurationStore{f, store}, simDigests{f, digesting}
	switch {
	case isBatching && isComparable:
		return struct {
			simBatchingFSM
			simDigests
		}{batches, digests}
	case isBatching:
		return batches
	case isStore && isComparable:
		return struct {
			simConfigurationStore
			simDigests
		}{configurations, digests}
	case isStore:
		return configurations
	case isComparable:
		return struct {
			*simFSM
			simDigests
		}{f, digests}
	default:
		return f
	}
}

func (f *simFSM) base() *simFSM { return f }

// changeTroubles changes the FSM's fault settings under the lock.
func (f *simFSM) changeTroubles(change func(*fsmTrouble)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(&f.trouble)
}

func (f *simFSM) troubles() fsmTrouble {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.trouble
}

// fails reports whether the current call should fail. The callback returns the counter of how many
// more calls of this kind must fail. If that counter is positive, fails decrements it and returns
// true.
func (f *simFSM) fails(left func(*fsmTrouble) *int) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := left(&f.trouble)
	if *n == 0 {
		return false
	}
	*n--
	return true
}

// begin is called when a server has finished starting, and gives the server's ID to its FSM
// wrapper. Later restores count as snapshots installed by a leader.
func (f *simFSM) begin(server raft.ServerID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.server = server
}

// name returns the server's ID, or "" while the server is starting.
func (f *simFSM) name() raft.ServerID {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.server
}

// delay sleeps for an injected delay, or until the fault ends. The function trouble picks the delay
// from the fault settings.
func (f *simFSM) delay(trouble func(*fsmTrouble) time.Duration) {
	const slice = 100 * time.Millisecond
	for slept := time.Duration(0); ; slept += slice {
		t := f.troubles()
		left := trouble(&t) - slept
		if left <= 0 {
			return
		}
		time.Sleep(min(left, slice))
	}
}

func (f *simFSM) Apply(e *raft.Log) (response any) {
	f.take(e)
	defer f.panicked("Apply", e)
	defer f.containPanic("Apply", func(err error) { response = raft.Halt(err) })
	response = f.FSM.Apply(e)
	f.noteHalt(response)
	return response
}

// noteHalt remembers whether a response of the user's FSM is a Halt.
func (f *simFSM) noteHalt(responses ...any) {
	if h, _ := private.FindHalt(responses); h != nil {
		f.isHalted = true
		f.counts.add(&f.counts.n.Halts)
	}
}

// checkNotHalted reports a violation if the node calls the FSM after the FSM has returned a Halt.
func (f *simFSM) checkNotHalted(call string) {
	if f.isHalted {
		f.journal.violate(violation(haltedFSMUsed, "%s calls %s", f.name(), call))
	}
}

// take runs before the user's FSM applies an entry: it sleeps for any injected delay, and checks
// that the entry comes in order and is the same as on other servers. It removes the operation's ID
// from the entry's Extensions, because a service may interpret that field, as go-raftchunking does.
func (f *simFSM) take(given *raft.Log) {
	unmarkCommand(given)
	marked := *given
	given.Extensions = nil
	e := &marked
	f.delay(func(t *fsmTrouble) time.Duration { return t.apply })
	f.checkNotHalted("Apply")
	if f.broken {
		f.journal.violate(violation(brokenFSMUsed, "%s applies %s", f.name(), entryString(e)))
	}
	if e.Index <= f.last {
		f.journal.violate(violation(appliedAgain, "%s applies %s after %d", f.name(), entryString(e), f.last))
		return
	}
	f.position = position{e.Index, f.number + 1}
	f.journal.note(f, e)
	f.reach(e.Index)
}

func (f *simFSM) Snapshot() (raft.FSMSnapshot, error) {
	f.checkNotHalted("Snapshot")
	defer f.panicked("Snapshot")
	user, err := f.FSM.Snapshot()
	if err != nil {
		return nil, err
	}
	return &simSnapshot{user, f, f.position}, nil
}

var errTrouble = errors.New("rafttest: a failure injected by the simulation")

// Restore loads a snapshot into the user's FSM, subject to injected delays and failures. It first
// reads the applied index and the entry count that simSnapshot put before the data.
func (f *simFSM) Restore(r io.ReadCloser) (err error) {
	if f.summing.Load() > 0 {
		f.journal.violate(violation(restoredWhileSumming, "on %s", f.name()))
	}
	defer f.panicked("Restore")
	at, err := readPosition(r)
	if err != nil {
		f.broken = true
		return errors.Join(err, r.Close())
	}
	f.delay(func(t *fsmTrouble) time.Duration { return t.restore })
	if at.last < f.last && !f.broken {
		f.journal.violate(violation(appliedAgain, "%s restores a snapshot at %d after it has applied %d", f.name(), at.last, f.last))
	}
	if f.fails(func(t *fsmTrouble) *int { return &t.restores }) {
		f.counts.add(&f.counts.n.FailedRestores)
		f.broken = true
		return errors.Join(errTrouble, r.Close())
	}
	f.reach(at.last)
	defer f.containPanic("Restore", func(cause error) { f.broken, err = true, cause })
	err = restoreAny(f.FSM, r)
	f.broken = err != nil
	if err == nil {
		f.position = at
		f.countInstall()
	}
	return err
}

func (f *simFSM) countInstall() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.server != "" {
		f.counts.add(&f.counts.n.Installs)
	}
}

// simSnapshot wraps a snapshot of the user's FSM, and writes the last applied index and the entry
// count before its data.
type simSnapshot struct {
	raft.FSMSnapshot
	fsm *simFSM
	at  position
}

func (s *simSnapshot) Persist(sink raft.SnapshotSink) error {
	if _, err := sink.Write(s.at.header()); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	s.fsm.delay(func(t *fsmTrouble) time.Duration { return t.persist })
	if s.fsm.fails(func(t *fsmTrouble) *int { return &t.persists }) {
		s.fsm.counts.add(&s.fsm.counts.n.FailedSnapshots)
		return errors.Join(errTrouble, sink.Cancel())
	}
	err := s.FSMSnapshot.Persist(sink)
	if err == nil {
		s.fsm.counts.add(&s.fsm.counts.n.Snapshots)
	}
	return err
}

// simBatchingFSM wraps a user's raft.BatchingFSM in a simulation, to record applied entries and
// inject faults.
type simBatchingFSM struct {
	*simFSM
	user raft.BatchingFSM
}

func (f simBatchingFSM) ApplyBatch(entries []*raft.Log) (responses []any) {
	for _, e := range entries {
		f.take(e)
	}
	defer f.panicked("ApplyBatch", entries...)
	defer f.containPanic("ApplyBatch", func(err error) { responses = []any{raft.Halt(err)} })
	responses = f.user.ApplyBatch(entries)
	f.noteHalt(responses...)
	return responses
}

// simConfigurationStore wraps a user's raft.ConfigurationStore in a simulation, to record applied
// entries and inject faults.
type simConfigurationStore struct {
	*simFSM
	user raft.ConfigurationStore
}

func (f simConfigurationStore) StoreConfiguration(index uint64, c raft.Configuration) {
	f.take(&raft.Log{Index: index, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(c)})
	f.user.StoreConfiguration(index, c)
}
