package fuzzy

import (
	"cmp"
	"errors"
	"io"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// outcome is the result of running one seed.
type outcome struct {
	Seed     uint64
	Virtual  time.Duration
	Counts   rafttest.SimulateCounts
	Searches searches
	Events   map[event]int // how often each event occurred in a random scenario
	Failures []failure     // empty if the seed passed
	Story    string        // the trace, if the seed failed
}

// settings are the options that the seed does not determine. Only virtual must be set.
type settings struct {
	virtual time.Duration // how long faults are injected
	nodes   int           // 0 means mostly five, sometimes three or seven
	trace   io.Writer
	logger  hclog.Logger
	groups  bool // batch heartbeats for every seed; by default only every fourth seed does
	light   bool // clients are ten times slower, faults rarer and timeouts longer
}

// run simulates a cluster with the given random seed, and returns the result.
func run(t *testing.T, seed uint64, set settings) outcome {
	rng := rand.New(rand.NewPCG(seed, 7))
	w, batches, restores := newWatch(), rng.IntN(2) == 0, rng.IntN(4) == 0
	group, slowdown := "", time.Duration(1)
	if set.groups || seed%4 == 0 {
		// Slow the clients down, because only idle groups batch their heartbeats.
		group, slowdown = "g", time.Duration(1+rng.IntN(40))
	}
	var faults rafttest.Faults
	if set.light {
		slowdown, faults.Every = max(slowdown, 10), 10*time.Second
	}
	report, err := rafttest.SimulateWithErr(t, rafttest.SimulateOptions{
		Seed:     seed,
		Nodes:    cmp.Or(set.nodes, []int{5, 5, 5, 5, 5, 5, 3, 7}[rng.IntN(8)]),
		Duration: set.virtual,
		Clients:  clients,
		Pace:     time.Duration(100+rng.IntN(400)) * time.Millisecond * slowdown,
		NewFSM:   func() raft.FSM { return newKV(w) },
		Faults:   faults,
		Command:  drawCommand,
		Query:    func(rng *rand.Rand, _ int) any { return drawKey(rng) },
		Read:     func(fsm raft.FSM, query any) any { return fsm.(*kv).get(query.(string)) },
		MakeStores: func(id raft.ServerID) (rafttest.Stores, error) {
			if w.begin.IsZero() {
				w.begin = time.Now() // must be read from the bubble's virtual clock
			}
			return w.makeStores(id, batches), nil
		},
		Configure: func(c *raft.Config) {
			c.RestoreCommittedLogs, c.Group = restores, group
			c.LeaseReads = c.LeaseReads && slowdown < 5 // a leader with leases is never idle
			if set.light {
				c.HeartbeatTimeout, c.ElectionTimeout, c.CommitTimeout = 2*time.Second, 2*time.Second, time.Second
				c.CompareInterval = 10 * time.Second
			}
		},
		Trace:  set.trace,
		Logger: set.logger,
		Hooks:  rafttest.SimulateHooks{Request: w.request, Started: w.started, Looked: w.looked},
	})
	err = errors.Join(err, w.Found())
	done, unordered := search(report.History)
	o := outcome{
		Seed: seed, Virtual: report.Virtual, Counts: report.SimulateCounts, Searches: done,
		Failures: violations(errors.Join(err, unordered)),
	}
	if len(o.Failures) > 0 {
		o.Story = w.story() + report.Story()
	}
	return o
}

// failure describes a violated property.
type failure struct{ Property, Detail string }

// violations splits a joined error into its failures.
func violations(err error) (all []failure) {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, e := range joined.Unwrap() {
			all = append(all, violations(e)...)
		}
		return all
	}
	var v *rafttest.Violation
	switch {
	case err == nil:
	case errors.As(err, &v):
		all = append(all, failure(*v))
	default:
		all = append(all, failure{"error", err.Error()})
	}
	return all
}
