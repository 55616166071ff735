package rafttest

import (
	"bytes"
	"encoding/gob"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftonce"
	"github.com/hashicorp/raft/testing/internal/conformance"
)

// auction keeps the bids for some items, each request once. habit names what it does unusually.
type auction struct {
	habit string

	open  sync.RWMutex // read-locked by open snapshots
	mu    sync.Mutex
	state auctionState
	count int // of the items, which is derived from the state
}

type auctionState struct {
	Items map[string]*auctionItem
	Seen  map[string]bool
}

type auctionItem struct{ Bids, Deadline int }

// auctionCommand returns a workload, which depends on the user as well as on rng.
func auctionCommand(user uint64) func(*rand.Rand) []byte {
	return func(rng *rand.Rand) []byte {
		rng = rand.New(rand.NewPCG(rng.Uint64(), user))
		return fmt.Appendf(nil, "%s item%d %d %x", []string{"offer", "bid", "end"}[rng.IntN(3)], rng.IntN(5), 2020+rng.IntN(60), rng.Uint64())
	}
}

func (f *auction) Apply(e *raft.Log) any {
	switch f.habit {
	case "waits for a snapshot":
		f.open.Lock()
		defer f.open.Unlock()
	case "refuses during a snapshot":
		if !f.open.TryLock() {
			return errors.New("busy")
		}
		defer f.open.Unlock()
	}
	var verb, name, id string
	var deadline int
	_, _ = fmt.Sscan(string(e.Data), &verb, &name, &deadline, &id)
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.state.Seen[id] {
		return "again"
	}
	f.state.Seen[id] = true
	if f.habit == "keeps its count, and panics" && f.count != len(f.state.Items) {
		panic("the count is wrong")
	}
	item := f.state.Items[name]
	if f.habit == "reads the clock" && item != nil && item.Deadline <= time.Now().Year() {
		return "too late"
	}
	f.count -= len(f.state.Items)
	switch {
	case verb == "offer":
		f.state.Items[name] = &auctionItem{Deadline: deadline}
	case verb == "end":
		delete(f.state.Items, name)
	case verb == "reset":
		clear(f.state.Items)
		f.count = 0
	case item != nil:
		item.Bids++
	}
	f.count += len(f.state.Items)
	if f.habit == "has results of its own" {
		return rand.Uint64()
	}
	return f.count
}

type auctionSnapshot struct {
	raft.FSMSnapshot
	release func()
}

func (s auctionSnapshot) Release() { s.release() }

func (f *auction) Snapshot() (raft.FSMSnapshot, error) {
	f.open.RLock()
	f.mu.Lock()
	defer f.mu.Unlock()
	state := auctionState{maps.Clone(f.state.Items), maps.Clone(f.state.Seen)}
	for name, item := range state.Items {
		if f.habit != "copies shallowly" {
			state.Items[name] = &auctionItem{item.Bids, item.Deadline}
		}
	}
	if f.habit == "saves nothing expired" {
		dropExpired(state.Items)
	}
	if f.habit == "forgets requests" {
		clear(state.Seen)
	}
	return auctionSnapshot{raft.SnapshotFunc(func(w io.Writer) error {
		f.mu.Lock()
		b, err := json.Marshal(state)
		f.mu.Unlock()
		if err == nil {
			_, err = w.Write(b)
		}
		return err
	}), f.open.RUnlock}, nil
}

func (f *auction) Restore(r io.ReadCloser) error {
	defer r.Close()
	var state auctionState
	if err := json.NewDecoder(r).Decode(&state); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if !strings.HasPrefix(f.habit, "keeps its count") {
		f.count = 0
	}
	if f.habit == "restores nothing expired" {
		dropExpired(state.Items)
	}
	f.state, f.count = state, f.count+len(state.Items)
	return nil
}

func dropExpired(items map[string]*auctionItem) {
	maps.DeleteFunc(items, func(_ string, item *auctionItem) bool { return item.Deadline <= time.Now().Year() })
}

func newAuction(habit string) *auction {
	return &auction{habit: habit, state: auctionState{map[string]*auctionItem{}, map[string]bool{}}}
}

// auctionSuite returns the checks of an auction, whose state is what its clients see.
func auctionSuite(t *testing.T, habit string, user uint64) conformance.Suite {
	return auctionSuiteOf(t, habit, auctionCommand(user))
}

func auctionSuiteOf(t *testing.T, habit string, command func(*rand.Rand) []byte) conformance.Suite {
	newFSM := func() raft.FSM { return newAuction(habit) }
	return fsmSuite(t, newFSM, command, &checkOptions{fsmState: func(fsm raft.FSM) any {
		items := maps.Clone(fsm.(*auction).state.Items)
		if habit == "hides what has expired" {
			dropExpired(items)
		}
		return items
	}})
}

func TestCheckFSMFindsMistakesWithAnyWorkload(t *testing.T) {
	var faults []conformance.Fault
	for habit, found := range map[string]map[string]string{
		"copies shallowly":            {"SnapshotIsOfItsMoment": "shares memory"},
		"refuses during a snapshot":   {"SnapshotIsOfItsMoment": "drops or refuses"},
		"keeps its count":             {"RestoreReplacesAll": "derived from the old state"},
		"keeps its count, and panics": {"RestoreReplacesAll": "the count is wrong"},
		"reads the clock":             {"Clock": "reads the clock"},
	} {
		for user := range uint64(6) {
			faults = append(faults, conformance.Fault{Name: fmt.Sprint(habit, "/", user), Found: found, Suite: auctionSuite(t, habit, user)})
		}
	}
	conformance.TestFaults(t, faults)
}

// Each history begins with 100 commands that overwrite what Restore has left.
func TestCheckFSMFindsLeftoversAfterALongSetUp(t *testing.T) {
	lengths := map[*rand.Rand]int{}
	command := func(rng *rand.Rand) []byte {
		if lengths[rng]++; lengths[rng] <= 100 {
			return fmt.Appendf(nil, "reset item 2020 %x", rng.Uint64())
		}
		return auctionCommand(0)(rng)
	}
	conformance.TestFaults(t, []conformance.Fault{{
		Suite: auctionSuiteOf(t, "keeps its count", command),
		Found: map[string]string{"RestoreReplacesAll": "derived from the old state"},
	}})
}

// retrying returns a workload that draws from a few hundred commands, as the tutorial advises.
func retrying(command func(*rand.Rand) []byte) func(*rand.Rand) []byte {
	return func(rng *rand.Rand) []byte { return command(rand.New(rand.NewPCG(rng.Uint64N(300), 0))) }
}

func TestCheckFSMFindsForgottenRequestIDsIfTheWorkloadRetries(t *testing.T) {
	var faults []conformance.Fault
	for user := range uint64(6) {
		command := retrying(auctionCommand(user))
		passes(t, auctionSuiteOf(t, "", command), "SnapshotAndRestore")
		found := map[string]string{"SnapshotAndRestore": "again"}
		faults = append(faults, conformance.Fault{Name: fmt.Sprint(user), Found: found, Suite: auctionSuiteOf(t, "forgets requests", command)})
	}
	conformance.TestFaults(t, faults)
}

// ticketCounter counts each ticket once.
type ticketCounter struct {
	Count   int
	Tickets raftonce.Map
	forgets bool
}

func (f *ticketCounter) Apply(e *raft.Log) any {
	result, err := raftonce.Do(&f.Tickets, raftonce.Ticket(e.Data), e.Index, func() ([]byte, error) {
		f.Count++
		return fmt.Append(nil, f.Count), nil
	})
	return fmt.Sprint(result, err)
}

func (f *ticketCounter) Snapshot() (raft.FSMSnapshot, error) {
	saved := ticketCounter{Count: f.Count}
	if !f.forgets {
		saved.Tickets = f.Tickets.Clone()
	}
	return raft.SnapshotFunc(func(w io.Writer) error { return gob.NewEncoder(w).Encode(saved) }), nil
}

func (f *ticketCounter) Restore(r io.ReadCloser) error {
	defer r.Close()
	f.Count, f.Tickets = 0, nil
	return gob.NewDecoder(r).Decode(f)
}

func TestCheckFSMFindsForgottenTicketsIfTheWorkloadRetries(t *testing.T) {
	command := retrying(func(rng *rand.Rand) []byte {
		ticket := raftonce.TicketForTest(rng)
		return ticket[:]
	})
	checks := func(forgets bool) conformance.Suite {
		options := &checkOptions{fsmState: func(fsm raft.FSM) any { return fsm.(*ticketCounter).Count }}
		return fsmSuite(t, func() raft.FSM { return &ticketCounter{forgets: forgets} }, command, options)
	}
	passes(t, checks(false), "SnapshotAndRestore")
	conformance.TestFaults(t, []conformance.Fault{{Suite: checks(true), Found: map[string]string{"SnapshotAndRestore": "has the results"}}})
}

// fussyAuction declines most snapshots, but none that the checks insist on.
type fussyAuction struct{ *auction }

func (f fussyAuction) Snapshot() (raft.FSMSnapshot, error) {
	if !slices.Contains([]int{0, 50, 200, 300}, len(f.state.Seen)) {
		return nil, errors.New("not now")
	}
	return f.auction.Snapshot()
}

func TestCheckFSMGoesOnAfterADeclinedSnapshot(t *testing.T) {
	checks := func(habit string) conformance.Suite {
		return fsmSuite(t, func() raft.FSM { return fussyAuction{newAuction(habit)} }, auctionCommand(0), &checkOptions{})
	}
	passes(t, checks(""), "RestoreReplacesAll, SnapshotIsOfItsMoment")
	conformance.TestFaults(t, []conformance.Fault{
		{Suite: checks("keeps its count"), Found: map[string]string{"RestoreReplacesAll": "derived from the old state"}},
		{Suite: checks("refuses during a snapshot"), Found: map[string]string{"SnapshotIsOfItsMoment": "drops or refuses"}},
	})
}

// cachingSet remembers which keys it lacks, even after a Restore that brings them.
type cachingSet struct {
	stack
	absent map[string]bool
}

func (f *cachingSet) Apply(e *raft.Log) any {
	verb, key, _ := strings.Cut(string(e.Data), " ")
	if verb == "add" {
		f.Items = append(f.Items, key...)
		delete(f.absent, key)
	} else if !bytes.Contains(f.Items, []byte(key)) {
		f.absent[key] = true
	}
	return f.absent[key]
}

func TestCheckFSMFindsLeftoversThatLackWhatASnapshotBrings(t *testing.T) {
	newFSM := func() raft.FSM { return &cachingSet{absent: map[string]bool{}} }
	command := func(rng *rand.Rand) []byte {
		return fmt.Appendf(nil, "%s <%d>", []string{"add", "has"}[rng.IntN(2)], rng.IntN(100))
	}
	conformance.TestFaults(t, []conformance.Fault{{
		Suite: fsmSuite(t, newFSM, command, &checkOptions{}),
		Found: map[string]string{"RestoreReplacesAll": "derived from the old state"},
	}})
}

// Only the 300th command of a history meets a deadline that has passed.
func TestCheckFSMFindsALateCommandThatReadsTheClock(t *testing.T) {
	lengths := map[*rand.Rand]int{}
	command := func(rng *rand.Rand) []byte {
		lengths[rng]++
		return fmt.Appendf(nil, "offer item%d 2020 %x", lengths[rng]%299, rng.Uint64())
	}
	conformance.TestFaults(t, []conformance.Fault{{
		Suite: auctionSuiteOf(t, "reads the clock", command),
		Found: map[string]string{"Clock": "reads the clock"},
	}})
}

func TestCheckFSMPassesUnusualFSMs(t *testing.T) {
	for habit, checks := range map[string]string{
		"waits for a snapshot":   "SnapshotIsOfItsMoment",
		"hides what has expired": "Clock",
		"saves nothing expired":  "Clock",
		"has results of its own": "SnapshotIsOfItsMoment RestoreReplacesAll",
	} {
		t.Run(habit, func(t *testing.T) { passes(t, auctionSuite(t, habit, 0), checks) })
	}
}

// The snapshot shares an item only until the next offer, and few commands change one in place.
func TestCheckFSMFindsAShallowCopyByARareCommand(t *testing.T) {
	var faults []conformance.Fault
	for user := range uint64(10) {
		command := func(rng *rand.Rand) []byte {
			rng = rand.New(rand.NewPCG(rng.Uint64(), user))
			verb := "offer"
			if rng.IntN(40) == 0 {
				verb = "bid"
			}
			return fmt.Appendf(nil, "%s item 2020 %x", verb, rng.Uint64())
		}
		found := map[string]string{"SnapshotIsOfItsMoment": "shares memory"}
		faults = append(faults, conformance.Fault{Name: fmt.Sprint(user), Found: found, Suite: auctionSuiteOf(t, "copies shallowly", command)})
	}
	conformance.TestFaults(t, faults)
}

// batchingAuction refuses commands during a snapshot, but only in the method that a server calls.
type batchingAuction struct{ *auction }

func (f batchingAuction) ApplyBatch(log []*raft.Log) (results []any) {
	f.habit = "refuses during a snapshot"
	defer func() { f.habit = "" }()
	for _, e := range log {
		results = append(results, f.Apply(e))
	}
	return results
}

func TestCheckFSMAppliesBatchesDuringASnapshot(t *testing.T) {
	newFSM := func() raft.FSM { return batchingAuction{newAuction("")} }
	conformance.TestFaults(t, []conformance.Fault{{
		Suite: fsmSuite(t, newFSM, auctionCommand(0), &checkOptions{}),
		Found: map[string]string{"SnapshotIsOfItsMoment": "drops or refuses"},
	}})
}

// stack is an FSM whose snapshot turns an empty slice into nil, as gob does.
type stack struct{ Items []byte }

func (f *stack) Apply(e *raft.Log) any {
	if f.Items = append(f.Items, e.Data...); e.Index%100 == 20 {
		f.Items = f.Items[:0]
	}
	return nil
}

func (f *stack) Snapshot() (raft.FSMSnapshot, error) {
	items := bytes.Clone(f.Items)
	return raft.SnapshotFunc(func(w io.Writer) error { _, err := w.Write(items); return err }), nil
}

func (f *stack) Restore(r io.ReadCloser) error {
	defer r.Close()
	items, err := io.ReadAll(r)
	f.Items = append([]byte(nil), items...)
	return err
}

func TestMomentsTakeAnEmptySliceForNil(t *testing.T) {
	options := &checkOptions{fsmState: func(fsm raft.FSM) any { return *fsm.(*stack) }}
	passes(t, fsmSuite(t, func() raft.FSM { return new(stack) }, tableCommand, options), "SnapshotIsOfItsMoment")
}

// jobs is a queue whose service never repeats a job, and lets one wait only for an earlier one.
type jobs struct {
	stack
	applyAsserts bool
}

func (f *jobs) Apply(e *raft.Log) any {
	if f.applyAsserts {
		assertMayFollow(f.Items, e.Data)
	}
	f.Items = append(f.Items, e.Data...)
	return nil
}

func assertMayFollow(queued, job []byte) {
	id, awaited, _ := bytes.Cut(bytes.TrimSpace(job), []byte(" "))
	if bytes.Contains(queued, id) || !bytes.Contains(queued, awaited) {
		panic("no history leads to the job " + string(job))
	}
}

// assertValid returns a copy of a queue, and panics if no history leads to it.
func assertValid(queue []byte) (queued []byte) {
	for job := range bytes.Lines(queue) {
		assertMayFollow(queued, job)
		queued = append(queued, job...)
	}
	return queued
}

// jobCommand returns a workload in which every nth job waits for the first.
func jobCommand(n int) func(*rand.Rand) []byte {
	histories := map[*rand.Rand][]uint64{}
	return func(rng *rand.Rand) []byte {
		id := rng.Uint64()
		history := append(histories[rng], id)
		histories[rng] = history
		if len(history)%n == 0 {
			return fmt.Appendf(nil, "%x %x\n", id, history[0])
		}
		return fmt.Appendf(nil, "%x\n", id)
	}
}

func TestFSMMayRefuseAHistoryThatItsServiceNeverHas(t *testing.T) {
	options := &checkOptions{fsmState: func(fsm raft.FSM) any { return assertValid(fsm.(*jobs).Items) }}
	for _, applyAsserts := range []bool{false, true} {
		for _, n := range []int{2, 100} {
			t.Run(fmt.Sprintf("Apply asserts: %v, one job in %d waits", applyAsserts, n), func(t *testing.T) {
				newFSM := func() raft.FSM { return &jobs{applyAsserts: applyAsserts} }
				passes(t, fsmSuite(t, newFSM, jobCommand(n), options), "Clock, SnapshotAndRestore, RestoreReplacesAll")
			})
		}
	}
}

// passes runs some checks of a suite.
func passes(t *testing.T, s conformance.Suite, checks string) {
	t.Helper()
	for _, c := range s {
		if !strings.Contains(checks, c.Name) {
			continue
		}
		if v := conformance.Examine(c, t.TempDir(), conformance.CheckLimit); len(v.Findings) > 0 {
			t.Errorf("%s fails: %s", c.Name, v.Report(c))
		}
	}
}

// padded writes one state in many ways.
type padded struct{ MockFSM }

func (f *padded) Snapshot() (raft.FSMSnapshot, error) {
	return raft.SnapshotFunc(func(w io.Writer) error { _, err := fmt.Fprint(w, rand.Uint64()); return err }), nil
}

func (f *padded) Restore(r io.ReadCloser) error { return r.Close() }

func TestSeveralEncodingsLeadToTheOption(t *testing.T) {
	newFSM := func() raft.FSM { return &struct{ raft.FSM }{new(padded)} }
	conformance.TestFaults(t, []conformance.Fault{{
		Suite: fsmSuite(t, newFSM, tableCommand, &checkOptions{}),
		Found: map[string]string{"Determinism": "FSMState", "SnapshotAndRestore": "FSMState"},
	}})
	opts := sumOptions(1)
	opts.Duration, opts.Query, opts.Read, opts.NewFSM, opts.Faults = time.Second, nil, nil, newFSM, Faults{Every: time.Hour}
	opts.Equal = func(_, _ any) bool { return true }
	if _, err := SimulateWithErr(t, opts); err == nil || !strings.Contains(err.Error(), "set SameState") {
		t.Errorf("Simulate returns %v", err)
	}
}

// ticking counts the minutes until it is closed.
type ticking struct {
	MockFSM
	stop chan struct{}
}

func (f *ticking) Close() error { close(f.stop); return nil }

func TestSimulateLetsNoTickerRunForDays(t *testing.T) {
	var ticks atomic.Int64
	opts := sumOptions(1)
	opts.Duration, opts.Query, opts.Read = time.Second, nil, nil
	opts.NewFSM = func() raft.FSM {
		f := &ticking{stop: make(chan struct{})}
		go func() {
			for {
				select {
				case <-time.After(time.Minute):
					ticks.Add(1)
				case <-f.stop:
					return
				}
			}
		}()
		return f
	}
	Simulate(t, opts)
	if n := ticks.Load(); n > 24*60 {
		t.Errorf("the FSMs have run for %d minutes", n)
	}
}

// expiring deletes its state after an hour, by the clock.
type expiring struct {
	MockFSM
	timer *time.Timer
}

func (f *expiring) Close() error { f.timer.Stop(); return nil }

func TestSimulateFindsATimerThatChangesTheState(t *testing.T) {
	opts := sumOptions(1)
	opts.Duration, opts.Query, opts.Read = time.Second, nil, nil
	opts.NewFSM = func() raft.FSM {
		f := new(expiring)
		f.timer = time.AfterFunc(time.Hour, func() {
			f.Lock()
			defer f.Unlock()
			f.logs = nil
		})
		return f
	}
	if _, err := SimulateWithErr(t, opts); err == nil || !strings.Contains(err.Error(), differentFSM) {
		t.Errorf("Simulate returns %v", err)
	}
}

// sweptAuction has a goroutine that deletes what has expired by the clock.
type sweptAuction struct {
	*auction
	timer *time.Timer
}

func (f *sweptAuction) Close() error { f.timer.Stop(); return nil }

// The offers expire in 2001, and a simulation begins in 2000.
func TestSimulateTellsASweeperFromARestoreThatDropsWhatHasExpired(t *testing.T) {
	opts := sumOptions(1)
	opts.Duration, opts.Query, opts.Read = time.Second, nil, nil
	opts.Command = func(rng *rand.Rand, _ int) []byte {
		return fmt.Appendf(nil, "offer item%d 2001 %x", rng.IntN(5), rng.Uint64())
	}
	opts.NewFSM = func() raft.FSM { return newAuction("restores nothing expired") }
	Simulate(t, opts)

	opts.NewFSM = func() raft.FSM {
		f := newAuction("")
		return &sweptAuction{f, time.AfterFunc(time.Hour, func() {
			f.mu.Lock()
			defer f.mu.Unlock()
			dropExpired(f.state.Items)
		})}
	}
	if _, err := SimulateWithErr(t, opts); err == nil || !strings.Contains(err.Error(), differentFSM) {
		t.Errorf("with a sweeper, Simulate returns %v", err)
	}
}
