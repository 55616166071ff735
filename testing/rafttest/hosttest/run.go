package hosttest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/testing/internal/sim"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file runs a simulation of hosts: it starts the hosts, injects random faults, ends the
// faults, and records these actions.

// fleet is one simulation of hosts. One goroutine, the driver, injects the faults and acts as the
// service on every host.
type fleet struct {
	opts    Options
	began   time.Time
	network *simnet.Network
	hosts   []*machine
	calls   sync.WaitGroup // the clients, and other calls that run in the background

	// Owned by the goroutine that injects faults.
	rng       *rand.Rand
	plan      hostsPlan
	agenda    sim.Agenda
	endings   []func()    // the functions that end the injected faults; each acts only once
	groups    []*simGroup // the groups that have not been deleted
	deleted   []*simGroup
	isHealing bool // settle is ending all faults and waiting for recovery

	mu         sync.Mutex
	report     *Report
	violations []error
}

// hostsPlan holds the settings that all hosts share. They are random values derived from the seed.
type hostsPlan struct {
	trailing, threshold uint64
	budget              int
	leaseReads          string // the name of the group that enables LeaseReads, if any
	restoresCommitted   string // the name of the group that enables RestoreCommittedLogs
}

const replicasPerGroup = 3

// These values of rafttest.Violation.Property are reported only by the simulation of hosts.
const (
	failedCall      = "a call has failed without a cause"
	stoppedReplica  = "a replica has stopped without a cause"
	divergedReplica = "replicas have diverged"
	unsettledHosts  = "the hosts do not settle"
	unbalanced      = "a leader is not on its preferred host"
	wrongHostStatus = "a healthy host reports trouble"
	leakedResource  = "a host does not give back a resource"
)

func newFleet(opts Options, report *Report) *fleet {
	rng := rand.New(rand.NewPCG(opts.Seed, 0))
	f := &fleet{opts: opts, began: time.Now(), network: simnet.New(), rng: rng, report: report}
	f.plan = hostsPlan{
		trailing: sim.Pick[uint64](rng, 0, 4, 64), threshold: sim.Pick[uint64](rng, 8, 8, 1024), budget: sim.Pick(rng, 1<<20, 1<<20, 0),
		leaseReads: sim.Pick(rng, "", "", "", "g1"), restoresCommitted: sim.Pick(rng, "g1", "g2"),
	}
	for i := range opts.Hosts {
		f.hosts = append(f.hosts, newMachine(f, fmt.Sprint("h", i+1)))
	}
	return f
}

func (f *fleet) play() {
	f.tell("%+v", f.plan)
	defer f.stop()
	for i := range f.opts.Groups {
		f.groups = append(f.groups, f.found(fmt.Sprint("g", i+1)))
	}
	for _, m := range f.hosts {
		m.start()
	}
	// Half of the runs do not wait, so that faults occur while the groups are being created.
	if f.rng.IntN(2) == 0 && !f.settle() {
		return
	}
	f.scheduleFaults()
	f.every(time.Second, f.tend)
	f.agenda.Until(time.Now().Add(f.opts.Duration), f.hasFailed)
	f.tell("the faults end")
	if f.settle() {
		f.checkEnd()
	}
}

// every schedules a function to run repeatedly on the goroutine that injects faults. The average
// pause between runs is d.
func (f *fleet) every(d time.Duration, do func()) {
	f.agenda.In(sim.Around(f.rng, d), func() {
		do()
		f.every(d, do)
	})
}

func (f *fleet) scheduleFaults() {
	var urn []hostFault
	for _, k := range hostFaults {
		if f.injects(k.fault) {
			urn = append(urn, slices.Repeat([]hostFault{k}, k.weight)...)
		}
	}
	every := f.opts.Faults.Every
	sim.OrElse(&every, sim.Pick(f.rng, time.Second, 1500*time.Millisecond, 3*time.Second))
	if len(urn) == 0 || every < 0 {
		return
	}
	f.every(every, func() {
		k, g := sim.Pick(f.rng, urn...), sim.Pick(f.rng, f.groups...)
		if m := sim.Pick(f.rng, g.members...); m.running() != nil {
			k.begin(f, injection{k.fault, m, g})
		}
	})
}

// later schedules a call of end, the function that ends a fault. The call happens after a random
// time, or when the simulation ends all faults.
func (f *fleet) later(in injection, end func()) {
	once := sync.OnceFunc(func() {
		f.tell("end of %s at %s", in.fault, in.machine.id)
		end()
	})
	f.endings = append(f.endings, once)
	f.agenda.In(sim.Around(f.rng, sim.Pick(f.rng, 300*time.Millisecond, 3*time.Second, 10*time.Second)), once)
}

// tend does the work of each host's application: it restarts processes, opens and removes replicas,
// and continues moving replicas between hosts.
func (f *fleet) tend() {
	for _, m := range f.hosts {
		m.tend()
	}
	for _, g := range f.groups {
		g.advanceMove()
	}
}

func (f *fleet) heal() {
	for _, end := range f.endings {
		end()
	}
	f.endings = nil
	for _, m := range f.hosts {
		m.heal()
	}
}

// settle ends all faults, and reports whether every replica is a voter and serves reads within
// SettleWithin.
func (f *fleet) settle() bool {
	f.tell("waiting for all replicas")
	f.isHealing = true
	defer func() { f.isHealing = false }()
	f.heal()
	return f.await(f.opts.SettleWithin, time.Second, unsettledHosts, func() error {
		f.tend()
		for _, g := range f.groups {
			if err := g.checkWhole(); err != nil {
				return err
			}
		}
		return nil
	})
}

// await calls the function obstacle repeatedly until it returns nil. If that takes longer than
// limit, await reports a violation of the given property.
func (f *fleet) await(limit, pause time.Duration, property string, obstacle func() error) bool {
	for deadline := time.Now().Add(limit); !f.hasFailed(); time.Sleep(pause) {
		err := obstacle()
		if err == nil {
			return !f.hasFailed()
		}
		if time.Now().After(deadline) {
			f.fail(property, "after %v: %v", limit, err)
		}
	}
	return false
}

// stop ends the clients and the hosts, and checks the histories.
func (f *fleet) stop() {
	f.heal()
	for _, g := range f.groups {
		g.endClients()
	}
	for _, m := range f.hosts {
		m.shutDown()
	}
	f.calls.Wait()
	f.report.Virtual = time.Since(f.began)
	for _, g := range slices.Concat(f.deleted, f.groups) {
		g.checkHistory()
	}
	time.Sleep(time.Hour) // let the timers of closed connections expire
}

// tell adds a line to the report's Schedule, the list of faults and other actions.
func (f *fleet) tell(format string, args ...any) {
	line := fmt.Sprintf("%8.3f %s", time.Since(f.began).Seconds(), fmt.Sprintf(format, args...))
	f.mu.Lock()
	defer f.mu.Unlock()
	f.report.Schedule = append(f.report.Schedule, line)
	if f.opts.Trace != nil {
		fmt.Fprintln(f.opts.Trace, line)
	}
}

// note counts a newly injected fault, and adds a line about it to the report's Schedule.
func (f *fleet) note(in injection, details ...any) {
	f.report.Faults[in.fault]++
	f.tell("%s at %s %v", in.fault, in.machine.id, details)
}

func (f *fleet) fail(property, format string, args ...any) {
	v := &rafttest.Violation{Property: property, Detail: fmt.Sprintf(format, args...)}
	f.mu.Lock()
	isKept := len(f.violations) < sim.MaxViolations
	if isKept {
		f.violations = append(f.violations, v)
	}
	f.mu.Unlock()
	if isKept {
		f.tell("FAILED: %s", property)
	}
}

func (f *fleet) hasFailed() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.violations) > 0
}

// fork returns a new random number generator, seeded from f.rng, for use on another goroutine.
func (f *fleet) fork() *rand.Rand { return rand.New(rand.NewPCG(f.rng.Uint64(), 0)) }

// within calls the given function with a context that times out after d.
func within(d time.Duration, do func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	return do(ctx)
}
