package rafttest

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// SimulateOptions configures [Simulate]. NewFSM and Command are required.
type SimulateOptions struct {
	// Seed determines the cluster's settings, the faults and the commands. It does not determine
	// the order of simultaneous events, so runs with one seed are similar but not identical.
	Seed uint64

	Nodes    int           // the number of voters that the cluster starts with; 5 if 0
	Duration time.Duration // how long faults are injected, in virtual time; 2 minutes if 0
	Clients  int           // the number of clients; 5 if 0
	Pace     time.Duration // the average time between a client's calls; 100 ms if 0

	// NewFSM returns an empty FSM. NewFSM is called at every start of a server. Even a
	// [raft.DurableFSM] must start empty. An FSM that is an [io.Closer] is closed after its last
	// use. SameState compares two FSMs; if SameState is nil, equal states must produce identical
	// snapshots.
	NewFSM    func() raft.FSM
	SameState func(a, b raft.FSM) bool

	// Command returns a random command for a client to write. It is called from many goroutines.
	Command func(rng *rand.Rand, client int) []byte

	// Query returns a random query for a client, and Read answers the query from an FSM. Read runs
	// concurrently with the FSM's Apply. If both are nil, clients only write.
	Query func(rng *rand.Rand, client int) any
	Read  func(fsm raft.FSM, query any) any

	// Equal compares the responses of writes and the results of reads, see [Model].
	Equal func(a, b any) bool

	Faults Faults

	// Upgrade, if not nil, adds the service's previous binary to the cluster.
	Upgrade *Upgrade

	// SettleWithin is how long the cluster may take, after the faults have ended, to elect a
	// leader, commit a write and bring all servers to the same state. The default is one minute.
	SettleWithin time.Duration

	// Configure adjusts a server's randomly generated configuration. It is called once for each
	// server, and must not change LocalID. If it sets Group, each server gets a [raft.Coordinator].
	Configure func(*raft.Config)

	// MakeStores returns empty stores for a server. It is called for each new server, and again
	// when a server is wiped. The stores must work in a synctest bubble. If MakeStores is nil,
	// in-memory stores are used.
	MakeStores func(id raft.ServerID) (Stores, error)

	// Logger receives the servers' logs; nil discards them.
	Logger hclog.Logger

	// Trace, if not nil, receives a line for every fault and every other action on the cluster.
	Trace io.Writer

	Hooks SimulateHooks
}

// Stores are the persistent stores of one server. Logs and Stable may be the same object.
type Stores struct {
	Logs      raft.LogStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore
}

// SimulateHooks add the caller's own checks to [Simulate]: an error from a hook fails the
// simulation. Hooks are called from many goroutines, must not call the cluster, and may block only
// on their own locks. Any hook may be nil.
type SimulateHooks struct {
	// Request lets the test check each request that a server sends; an error fails the simulation.
	Request func(Message) error

	// Started is called after each start of a server. Looked is called several times a second for
	// each running server. An error from either hook fails the simulation.
	Started func(id raft.ServerID, r *raft.Raft) error
	Looked  func(id raft.ServerID, r *raft.Raft) error

	// Wrote is called after a client's ApplyLog has succeeded on server r, so that the test can
	// check that server. An error fails the simulation.
	Wrote func(op *Operation, r *raft.Raft) error
}

// Report describes a finished simulation.
type Report struct {
	Seed    uint64
	Virtual time.Duration // the simulation's duration in virtual time
	SimulateCounts

	// Unchanged is true if no command has changed the FSM's state, as SameState sees it.
	Unchanged bool

	Schedule  []string    // the faults and other actions on the cluster
	History   []Operation // the clients' calls
	Committed []raft.Log  // the commands that the cluster has committed
}

// Simulate runs the caller's FSM and workload on a cluster in virtual time, and injects random
// faults derived from the seed; see [Fault] for the kinds. It then ends all faults. Within
// SettleWithin the cluster must elect a leader and commit a write, all members must reach the same
// state, and all calls must return. Finally Simulate checks that all FSMs applied the same entries,
// once each and in the same order, and that the history is linearizable, see [Model.Check].
//
// A workload without effect would let any FSM pass. Simulate therefore fails if package raftonce
// has refused every command; use raftonce.TicketForTest in Command. If no command has changed the
// state, Simulate logs a warning and sets [Report].Unchanged.
//
// Simulate finds a goroutine of the FSM that changes the state by the clock only if it does so within
// six hours of a replay, or of a restore that comes 400 days later.
//
// If the FSM is a [raft.ComparableFSM], the servers compare their states every few seconds, and any
// difference fails the simulation. A server whose FSM returns [raft.Halt] is restarted.
//
// If a check fails, Simulate fails t with the seed, the faults and the calls concerned. It always
// returns the report. It blocks until the simulation ends, which takes a few seconds with the
// defaults. It may be called from parallel tests, but not inside a synctest bubble.
//
// To investigate a failure, run again with the seed that the failure prints.
func Simulate(t *testing.T, opts SimulateOptions) *Report {
	t.Helper()
	report, err := SimulateWithErr(t, opts)
	if err != nil {
		t.Errorf("seed %d: %v\n\n%s", opts.Seed, err, report.Tail())
	}
	return report
}

// SimulateWithErr runs a cluster under random faults and checks the outcome, as [Simulate] does,
// but returns an error instead of failing t. Each failed check becomes a [*Violation], and the
// returned error joins them. An error of another type means that the options are invalid,
// goroutines leaked, or t failed during the simulation, for example because of a data race.
func SimulateWithErr(t *testing.T, opts SimulateOptions) (*Report, error) {
	t.Helper()
	if opts.NewFSM == nil || opts.Command == nil || (opts.Query == nil) != (opts.Read == nil) {
		return &Report{Seed: opts.Seed}, errors.New("rafttest: NewFSM and Command are required, and Query and Read must both be set or both be nil")
	}
	if err := opts.Upgrade.validate(); err != nil {
		return &Report{Seed: opts.Seed}, err
	}
	var hint string
	if opts.SameState == nil {
		hint = encodingHint("set SameState")
	}
	opts.setDefaults()
	var s *simulation
	err := sim.RunBubble(t, opts.Seed, func(t *testing.T) {
		s = newSimulation(t, opts)
		s.encodingHint = hint
		s.play()
	})
	if s == nil {
		return &Report{Seed: opts.Seed}, err
	}
	if s.isUnchanged {
		t.Logf("seed %d: %s", opts.Seed, unchangedWarning)
	}
	return s.report(), errors.Join(s.err(), err)
}

func (o *SimulateOptions) setDefaults() {
	sim.OrElse(&o.Nodes, 5)
	sim.OrElse(&o.Duration, 2*time.Minute)
	sim.OrElse(&o.Clients, 5)
	sim.OrElse(&o.Pace, 100*time.Millisecond)
	sim.OrElse(&o.SettleWithin, time.Minute)
	if o.MakeStores == nil {
		o.MakeStores = memStores
	}
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
	if o.SameState == nil {
		o.SameState = sim.SameSnapshots
	}
}

func memStores(raft.ServerID) (Stores, error) {
	store := raft.NewInmemCommitTrackingStore()
	return Stores{store, store, raft.NewInmemSnapshotStore()}, nil
}

// tailLines is the number of faults, and of client calls, that Tail prints.
const tailLines = 60

// Tail formats the last actions on the cluster and the last client calls, as two lists.
func (r *Report) Tail() string { return r.story(tailLines) }

// Story formats all actions on the cluster and all client calls, as two lists.
func (r *Report) Story() string { return r.story(max(len(r.Schedule), len(r.History))) }

func (r *Report) story(lines int) string {
	var b strings.Builder
	if r.Unchanged {
		fmt.Fprintln(&b, unchangedWarning)
	}
	fmt.Fprintf(&b, "what was done to the cluster:\n")
	for _, line := range r.Schedule[max(0, len(r.Schedule)-lines):] {
		fmt.Fprintf(&b, "  %s\n", line)
	}
	fmt.Fprintf(&b, "what clients did:\n")
	for i := max(0, len(r.History)-lines); i < len(r.History); i++ {
		fmt.Fprintf(&b, "  %v\n", &r.History[i])
	}
	return b.String()
}
