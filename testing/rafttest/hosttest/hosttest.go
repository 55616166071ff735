// Package hosttest tests a service with many Raft groups. [Simulate] runs the service's FSMs on
// several hosts of package raftgroups in virtual time, with simulated disks and a simulated
// network. It injects random faults, and checks that each group's operations are linearizable and
// that its replicas recover with the same state. Package rafttest simulates a single cluster.
package hosttest

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/testing/internal/sim"
	"github.com/hashicorp/raft/testing/rafttest"
)

// Options configures [Simulate]. NewFSM and Command are required. The callbacks are called from
// many goroutines. They get the name of a group: "g1", "g2" and so on. A group that replaces the
// deleted group "g1" either reuses that name or gets a suffix, as in "g1.2".
type Options struct {
	// Seed determines the hosts' settings, the faults and the commands, but not the order of
	// simultaneous events.
	Seed uint64

	Hosts int // the number of hosts: at least 3, and 5 by default

	// Groups is the number of groups, 3 by default; each runs on three hosts, and on four during a
	// move.
	Groups int

	Duration time.Duration // how long faults are injected, in virtual time; a minute by default

	// Pace is the average time between the calls of each of a group's two clients; a second by
	// default.
	Pace time.Duration

	DiskSize int // the size of each host's disk in bytes; 32 MiB by default

	// NewFSM makes an empty FSM at every start of a replica. The FSM receives only commands, one at
	// a time. An FSM that is an [io.Closer] is closed after its last use. SameState compares two
	// FSMs. If SameState is nil, equal states must produce identical snapshots.
	NewFSM    func(group string) raft.FSM
	SameState func(a, b raft.FSM) bool

	// Command returns a random command.
	Command func(rng *rand.Rand, group string) []byte

	// Query returns a random query, and Read answers it from an FSM. If both are nil, a read checks
	// only which commands the FSM has applied.
	Query func(rng *rand.Rand, group string) any
	Read  func(fsm raft.FSM, query any) any

	// Equal compares the responses of writes and the results of reads, see [rafttest.Model].
	Equal func(a, b any) bool

	// Faults selects the kinds of faults to inject, from among [AllFaults].
	Faults rafttest.Faults

	// SettleWithin is the time limit for recovery after all faults have ended. Within this time,
	// every replica must be a voter and serve reads. The default is two minutes.
	SettleWithin time.Duration

	// Configure adjusts a host's configuration at each start. It must not change ID, Dir or Stream.
	// The configuration's Tune function is already set: it gives the nodes the random settings
	// derived from the seed.
	Configure func(*raftgroups.Config)

	// Logger receives the hosts' logs; nil discards them.
	Logger *slog.Logger

	// Trace, if not nil, receives the lines of the report's Schedule as they happen.
	Trace io.Writer
}

// Report describes a finished simulation of hosts.
type Report struct {
	Seed     uint64
	Virtual  time.Duration          // the simulation's duration in virtual time
	Schedule []string               // the faults and other actions on the hosts
	Faults   map[rafttest.Fault]int // how often each kind was injected

	// Writes, Reads and Restores count the calls that have succeeded.
	Writes, Reads, Restores int
}

// Simulate runs the caller's FSMs on hosts of package raftgroups in virtual time. The hosts use
// their real shared log and transport, on simulated disks and a simulated network. Simulate injects
// random faults, derived from the seed, and handles the failures as a real service should, for
// example by restarting hosts. When all faults have ended, it checks that
//
//   - each group's writes, reads and restores are linearizable (see [rafttest.Model.Check]), and
//     its replicas have the same state;
//   - each replica is a voter and serves reads within SettleWithin, and no replica has stopped
//     unless a fault explains it;
//   - the leader of each group returns to its preferred host, and stays there;
//   - each host reports no problems, knows which groups it is a member of, has released all of its
//     memory budget, and has removed obsolete entries from its log.
//
// If a check fails, Simulate fails t with the seed and the faults. It always returns the report.
// With the defaults it takes less than a second. It may be called from parallel tests, but not
// inside a synctest bubble. Simulate creates its own bubble, so the FSMs and callbacks must not
// wait for anything outside that bubble. They must not sleep either.
func Simulate(t *testing.T, opts Options) *Report {
	t.Helper()
	report, err := SimulateWithErr(t, opts)
	if err != nil {
		t.Errorf("seed %d: %v\n\n%s", opts.Seed, err, strings.Join(report.Schedule, "\n"))
	}
	return report
}

// SimulateWithErr is like [Simulate], but returns an error instead of failing t, as
// [rafttest.SimulateWithErr] does.
func SimulateWithErr(t *testing.T, opts Options) (*Report, error) {
	t.Helper()
	report := &Report{Seed: opts.Seed, Faults: map[rafttest.Fault]int{}}
	if err := opts.check(); err != nil {
		return report, fmt.Errorf("hosttest: %w", err)
	}
	var f *fleet
	err := sim.RunBubble(t, opts.Seed, func(*testing.T) {
		f = newFleet(opts, report)
		f.play()
	})
	if f == nil {
		return report, err
	}
	return report, errors.Join(append(f.violations, err)...)
}

// check validates the options and fills in the defaults.
func (o *Options) check() error {
	sim.OrElse(&o.Hosts, 5)
	sim.OrElse(&o.Groups, 3)
	sim.OrElse(&o.Duration, time.Minute)
	sim.OrElse(&o.Pace, time.Second)
	sim.OrElse(&o.DiskSize, 32<<20)
	sim.OrElse(&o.SettleWithin, 2*time.Minute)
	sim.OrElse(&o.Logger, slog.New(slog.DiscardHandler))
	if o.SameState == nil {
		o.SameState = sim.SameSnapshots
	}
	if o.Equal == nil {
		o.Equal = sim.SameResult
	}
	for _, fault := range o.Faults.Only {
		if !slices.Contains(AllFaults(), fault) {
			return fmt.Errorf("the fault %q does not exist for hosts: choose among AllFaults", fault)
		}
	}
	switch {
	case o.NewFSM == nil || o.Command == nil || (o.Query == nil) != (o.Read == nil):
		return errors.New("NewFSM and Command are required, and Query and Read must both be set or both be nil")
	case o.Hosts < replicasPerGroup || o.Groups < 0:
		return fmt.Errorf("cannot simulate %d groups on %d hosts: set at least one group and %d hosts", o.Groups, o.Hosts, replicasPerGroup)
	case o.DiskSize < minHostDisk:
		return fmt.Errorf("a DiskSize of %d bytes is too small: set at least %d", o.DiskSize, minHostDisk)
	case o.Duration < 0 || o.Pace < 0 || o.SettleWithin < 0:
		return errors.New("the options Duration, Pace and SettleWithin must not be negative")
	}
	return nil
}
