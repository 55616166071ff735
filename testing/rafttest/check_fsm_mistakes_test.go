package rafttest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// auction keeps the bids for some items, each request once. habit names what it does unusually.
type auction struct {
	habit string

	open  sync.RWMutex // read-locked by open snapshots
	mu    sync.Mutex
	state auctionState
	count int // of the items, which is derived from the state

	first map[string]*auctionItem // those of the first snapshot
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
	switch {
	case !f.state.Seen[id]:
	case f.habit == "panics at a retry":
		panic("with the lock held")
	case f.habit == "halts at a retry":
		f.mu.Unlock()
		return raft.Halt(errFault)
	}
	defer f.mu.Unlock()
	if f.state.Seen[id] {
		return "again"
	}
	f.state.Seen[id] = true
	if f.habit == "keeps its count, and panics" && f.count != len(f.state.Items) {
		panic("the count is wrong")
	}
	f.count -= len(f.state.Items)
	switch item := f.state.Items[name]; {
	case verb == "offer":
		f.state.Items[name] = &auctionItem{Deadline: deadline}
	case verb == "end":
		delete(f.state.Items, name)
	case verb == "reset":
		clear(f.state.Items)
		f.count = 0
	case item != nil && (f.habit != "reads the clock" || time.Now().Year() < item.Deadline):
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
	if f.first == nil {
		f.first = state.Items
	}
	if f.habit == "keeps its first items" {
		state.Items = f.first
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
func auctionSuite(t *testing.T, habit string, user uint64) suite {
	return auctionSuiteOf(t, habit, auctionCommand(user))
}

func auctionSuiteOf(t *testing.T, habit string, command func(*rand.Rand) []byte) suite {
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
	var faults []fault
	for habit, found := range map[string]map[string]string{
		"copies shallowly":            {"SnapshotIsOfItsMoment": "shares memory"},
		"refuses during a snapshot":   {"SnapshotIsOfItsMoment": "drops or refuses"},
		"keeps its first items":       {"SnapshotIsOfItsMoment": "an earlier snapshot"},
		"keeps its count":             {"RestoreReplacesAll": "derived from the old state"},
		"keeps its count, and panics": {"RestoreReplacesAll": "the count is wrong"},
		"forgets requests":            {"SnapshotAndRestore": "request IDs"},
		"reads the clock":             {"Clock": "reads the clock"},
	} {
		for user := range uint64(6) {
			faults = append(faults, fault{name: fmt.Sprint(habit, "/", user), found: found, suite: auctionSuite(t, habit, user)})
		}
	}
	testFaults(t, faults)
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
	testFaults(t, []fault{{
		suite: auctionSuiteOf(t, "keeps its count", command),
		found: map[string]string{"RestoreReplacesAll": "derived from the old state"},
	}})
}

// limitedStack reports whether it has reached its quota. Restore does not correct its count.
type limitedStack struct {
	stack
	count int
}

func (f *limitedStack) Apply(e *raft.Log) any {
	f.Items = append(f.Items, e.Data...)
	f.count++
	return f.count >= 1000
}

func TestCheckFSMFindsLeftoversThatBuildUpOverSeveralRestores(t *testing.T) {
	newFSM := func() raft.FSM { return new(limitedStack) }
	testFaults(t, []fault{{
		suite: fsmSuite(t, newFSM, tableCommand, &checkOptions{}),
		found: map[string]string{"RestoreReplacesAll": "derived from the old state"},
	}})
}

// fussyStack is a limitedStack that refuses a command or a snapshot at one moment.
type fussyStack struct {
	limitedStack
	refuses        string
	items, applied int // the moment
}

func (f *fussyStack) refusesNow(what string) bool {
	return f.refuses == what && len(f.Items) == f.items && f.count == f.applied
}

func (f *fussyStack) Apply(e *raft.Log) any {
	if f.refusesNow("a command") {
		panic("not now")
	}
	return f.limitedStack.Apply(e)
}

func (f *fussyStack) Snapshot() (raft.FSMSnapshot, error) {
	if f.refusesNow("a snapshot") {
		return nil, errors.New("not now")
	}
	return f.limitedStack.Snapshot()
}

func TestCheckFSMFindsLeftoversAfterARoundThatFails(t *testing.T) {
	command := func(rng *rand.Rand) []byte { return []byte{byte(rng.Uint32())} }
	var faults []fault
	for name, fussy := range map[string]fussyStack{
		"no snapshot to restore":          {refuses: "a snapshot", items: 20, applied: 20},
		"no snapshot to compare":          {refuses: "a snapshot", items: 40, applied: 40},
		"a new FSM refuses the log":       {refuses: "a command", items: 20, applied: 0},
		"two histories don't go together": {refuses: "a command", items: 90, applied: 80},
	} {
		newFSM := func() raft.FSM { fsm := fussy; return &fsm }
		faults = append(faults, fault{
			name:  name,
			suite: fsmSuite(t, newFSM, command, &checkOptions{}),
			found: map[string]string{"RestoreReplacesAll": "derived from the old state"},
		})
	}
	testFaults(t, faults)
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
	testFaults(t, []fault{{
		suite: fsmSuite(t, newFSM, command, &checkOptions{}),
		found: map[string]string{"RestoreReplacesAll": "derived from the old state"},
	}})
}

// Only the 300th command of a history reads the clock, and the next one erases its effect.
func TestCheckFSMFindsALateCommandThatReadsTheClock(t *testing.T) {
	lengths := map[*rand.Rand]int{}
	command := func(rng *rand.Rand) []byte {
		verb := "offer"
		if lengths[rng]++; lengths[rng] == 300 {
			verb = "bid"
		}
		return fmt.Appendf(nil, "%s item 2020 %x", verb, rng.Uint64())
	}
	testFaults(t, []fault{{
		suite: auctionSuiteOf(t, "reads the clock", command),
		found: map[string]string{"Clock": "reads the clock"},
	}})
}

func TestCheckFSMPassesUnusualFSMs(t *testing.T) {
	for habit, checks := range map[string]string{
		"waits for a snapshot":   "SnapshotIsOfItsMoment",
		"panics at a retry":      "SnapshotAndRestore RestoreReplacesAll",
		"halts at a retry":       "SnapshotAndRestore RestoreReplacesAll",
		"hides what has expired": "Clock",
		"saves nothing expired":  "Clock",
		"has results of its own": "SnapshotIsOfItsMoment RestoreReplacesAll",
	} {
		t.Run(habit, func(t *testing.T) {
			if v := passes(t, auctionSuite(t, habit, 0), checks); habit == "waits for a snapshot" && !v.hasTolerated {
				t.Error("a Deviation for an Apply that waits would count as outdated")
			}
		})
	}
}

// The snapshot shares an item only until the next offer, and few commands change one in place.
func TestCheckFSMFindsAShallowCopyByARareCommand(t *testing.T) {
	var faults []fault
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
		faults = append(faults, fault{name: fmt.Sprint(user), found: found, suite: auctionSuiteOf(t, "copies shallowly", command)})
	}
	testFaults(t, faults)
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
	testFaults(t, []fault{{
		suite: fsmSuite(t, newFSM, auctionCommand(0), &checkOptions{}),
		found: map[string]string{"SnapshotIsOfItsMoment": "drops or refuses"},
	}})
}

// pooledAuction takes its snapshots with a token from a pool that it creates on first use, as some
// compressors do.
type pooledAuction struct {
	*auction
	pool func() chan bool
}

func (f pooledAuction) Snapshot() (raft.FSMSnapshot, error) {
	f.pool() <- true
	defer func() { <-f.pool() }()
	return f.auction.Snapshot()
}

func TestClockCreatesNoSharedChannelInABubble(t *testing.T) {
	for _, hidesExpired := range []bool{false, true} {
		isUsed := false
		pool := sync.OnceValue(func() chan bool { isUsed = true; return make(chan bool, 1) })
		newFSM := func() raft.FSM { return pooledAuction{newAuction(""), pool} }
		s := fsmSuite(t, newFSM, auctionCommand(0), &checkOptions{fsmState: func(fsm raft.FSM) any {
			items := maps.Clone(fsm.(pooledAuction).state.Items)
			if hidesExpired {
				dropExpired(items)
			}
			return items
		}})
		if passes(t, s, "Clock"); isUsed != hidesExpired {
			t.Errorf("FSMState hides what has expired: %v, but Clock takes snapshots: %v", hidesExpired, isUsed)
		}
		passes(t, s, "SnapshotAndRestore")
	}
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

// checkedJobs asserts in Snapshot, under a lock that it then keeps.
type checkedJobs struct {
	stack
	mu sync.Mutex
}

func (f *checkedJobs) Apply(e *raft.Log) any {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.Items = append(f.Items, e.Data...)
	return nil
}

func (f *checkedJobs) Snapshot() (raft.FSMSnapshot, error) {
	f.mu.Lock()
	assertValid(f.Items)
	f.mu.Unlock()
	return f.stack.Snapshot()
}

func TestSnapshotMayRefuseAHistoryThatItsServiceNeverHas(t *testing.T) {
	newFSM := func() raft.FSM { return new(checkedJobs) }
	passes(t, fsmSuite(t, newFSM, jobCommand(2), &checkOptions{}), "SnapshotAndRestore, RestoreReplacesAll")
}

// tiedJobs tosses a coin if its first job is repeated, so two of them may agree by chance.
type tiedJobs struct{ jobs }

func (f *tiedJobs) Apply(e *raft.Log) any {
	if bytes.HasPrefix(f.Items, e.Data) {
		return rand.IntN(2)
	}
	return f.jobs.Apply(e)
}

func TestRetriesBlameNoSnapshotIfFSMsDifferWithoutOne(t *testing.T) {
	newFSM := func() raft.FSM { return new(tiedJobs) }
	s := fsmSuite(t, newFSM, jobCommand(2), &checkOptions{})
	for range 50 {
		passes(t, s, "SnapshotAndRestore")
	}
}

// forgetfulJobs ignores a repeated job, unless it has got the job from a snapshot.
type forgetfulJobs struct {
	jobs
	seen map[string]bool
}

func (f *forgetfulJobs) Apply(e *raft.Log) any {
	if f.seen[string(e.Data)] {
		return nil
	}
	f.seen[string(e.Data)] = true
	return f.jobs.Apply(e)
}

func TestRetriesReportAStateThatOnlyTheRestoredFSMRefuses(t *testing.T) {
	newFSM := func() raft.FSM { return &forgetfulJobs{seen: map[string]bool{}} }
	options := &checkOptions{fsmState: func(fsm raft.FSM) any { return assertValid(fsm.(*forgetfulJobs).Items) }}
	testFaults(t, []fault{{
		suite: fsmSuite(t, newFSM, jobCommand(2), options),
		found: map[string]string{"SnapshotAndRestore": "no history leads to"},
	}})
}

// passes runs some checks of a suite, and returns the verdict of the last.
func passes(t *testing.T, s suite, checks string) (v verdict) {
	t.Helper()
	for _, c := range s {
		if !strings.Contains(checks, c.name) {
			continue
		}
		if v = examine(c, t.TempDir(), checkLimit); len(v.findings) > 0 {
			t.Errorf("%s fails: %s", c.name, v.report(c))
		}
	}
	return v
}

// padded writes one state in many ways.
type padded struct{ MockFSM }

func (f *padded) Snapshot() (raft.FSMSnapshot, error) {
	return raft.SnapshotFunc(func(w io.Writer) error { _, err := fmt.Fprint(w, rand.Uint64()); return err }), nil
}

func (f *padded) Restore(r io.ReadCloser) error { return r.Close() }

func TestSeveralEncodingsLeadToTheOption(t *testing.T) {
	newFSM := func() raft.FSM { return &struct{ raft.FSM }{new(padded)} }
	testFaults(t, []fault{{
		suite: fsmSuite(t, newFSM, tableCommand, &checkOptions{}),
		found: map[string]string{"Determinism": "FSMState", "SnapshotAndRestore": "FSMState", "SnapshotIsOfItsMoment": "FSMState"},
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
