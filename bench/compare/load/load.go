package load

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand"
	"runtime"
	"sync/atomic"
	"time"
)

// A System is a running cluster that has a leader and can be put under load.
type System interface {
	// Propose replicates a command, and returns when the leader has applied it. Many goroutines
	// call it at once. The System may keep the command.
	Propose(command []byte) error

	// Machines returns the machines of all nodes in this process.
	Machines() []*Machine

	// Flushes returns how often the stores of all nodes in this process have waited
	// for a disk so far.
	Flushes() uint64
}

// A Distributed is a [System] in which some nodes run in other processes.
type Distributed interface {
	System

	// Remotes returns the nodes that Machines and Flushes do not cover.
	Remotes() []Remote
}

// A Remote is a node whose state is available only through its Report method, usually because the
// node runs in another process.
type Remote interface {
	// Report returns the node's current state and usage.
	Report() (Report, error)
}

// A Report holds the state of a [Remote]'s machine and the resources that the Remote has used. A
// Report can be sent as JSON.
type Report struct {
	State State
	Usage Usage
}

// WithProcess returns r plus the resource usage of this process. A [Child] calls WithProcess before
// it sends a report.
func (r Report) WithProcess() (Report, error) {
	u, err := Self()
	return Report{r.State, r.Usage.add(u)}, err
}

// Options describe the load and its duration.
type Options struct {
	Clients int // This many clients call at the same time.

	// If Rate is not 0, this many clients arrive each second instead, and each calls once.
	Rate int

	Writers int           // In Read, this many additional goroutines write.
	Size    int           // A command has this many bytes, at least 8.
	Time    time.Duration // The measurement takes this long. A warm-up of Time/5 precedes it.

	// CPU and memory profiles of the measurement are written to these files. An empty name turns
	// that profile off.
	CPUProfile, MemProfile string
}

// Metrics are the results of a run, by name. [Write] and [Read] report:
//
//	rate                 operations per second
//	p50, p99, p999, max  latency in µs
//	cpu                  µs per operation, in all processes and including the clients
//	allocs, bytes        allocations and allocated bytes per operation, in all processes
//	rss                  the sum of the processes' peak resident memory, in MiB
//	data                 resident memory at the end that is not backed by files, in MiB
//	flushes              flushes per operation, on all nodes together
//	perflush             commands per flush of one node
//	writes               writes per second by Options.Writers
//
// With Options.Rate, latency counts from the planned arrival.
//
// [Idle] reports cpu in µs per second, goroutines, rss and data.
type Metrics map[string]float64

// Write measures how fast the system replicates commands. All commands are distinct. Afterwards
// Write checks that every node has applied each command exactly once, and in the same order as the
// other nodes.
func Write(sys System, o Options) (Metrics, error) {
	p, err := newProposals(sys, o.Size)
	if err != nil {
		return nil, err
	}
	calmMonitor()
	l := loop{options: o, usage: usageOf(sys), op: p.propose}
	m, err := l.run()
	if err != nil {
		return nil, err
	}
	if err := p.check(); err != nil {
		return nil, err
	}
	if m["flushes"] > 0 {
		m["perflush"] = float64(len(p.before)) / m["flushes"]
	}
	return m, nil
}

// Read measures the rate and latency of calls to the function read. Each client passes its own
// number to that function, and clients are numbered from 0. Meanwhile o.Writers goroutines write
// commands, which are checked as in [Write].
func Read(sys System, o Options, read func(client int) error) (Metrics, error) {
	p, err := newProposals(sys, o.Size)
	if err != nil {
		return nil, err
	}
	calmMonitor()
	l := loop{options: o, usage: usageOf(sys), op: read, beside: p.propose}
	m, err := l.run()
	if err != nil {
		return nil, err
	}
	return m, p.check()
}

// Calls measures the rate, latency and cost of a call to a cluster in this process.
func Calls(o Options, call func() error) (Metrics, error) {
	calmMonitor()
	l := loop{options: o, usage: Self, op: func(int) error { return call() }}
	return l.run()
}

// Idle measures the CPU time and memory that a system uses without any calls.
func Idle(sys System, o Options) (Metrics, error) {
	time.Sleep(o.Time / 5)
	span, err := measure(o, usageOf(sys), func() error {
		time.Sleep(o.Time)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return Metrics{
		"cpu":        float64(span.after.CPU-span.before.CPU) / float64(time.Microsecond) / span.time.Seconds(),
		"goroutines": float64(runtime.NumGoroutine()),
		"rss":        mebibytes(span.after.RSS),
		"data":       mebibytes(span.after.Anonymous),
	}, nil
}

// A proposals value generates the commands that are written to a system. All commands differ, so
// that a Machine's digest changes if they are reordered.
type proposals struct {
	sys      System
	template []byte
	next     atomic.Uint64 // This many commands have been made.
	before   []State       // The nodes had these states before the first command.
}

func newProposals(sys System, size int) (*proposals, error) {
	const number = 8
	if size < number {
		return nil, fmt.Errorf("-size is %d, but a command needs at least 8 bytes for its number", size)
	}
	before, err := statesOf(sys)()
	if err != nil {
		return nil, err
	}
	p := &proposals{sys: sys, template: make([]byte, size), before: before}
	// Random bytes keep a disk or file system from compressing the data.
	rand.New(rand.NewSource(1)).Read(p.template)
	return p, nil
}

// propose writes the next command.
func (p *proposals) propose(int) error {
	command := bytes.Clone(p.template)
	binary.LittleEndian.PutUint64(command, p.next.Add(1))
	return p.sys.Propose(command)
}

// check verifies that all nodes have applied the same commands, and as many as were proposed. No
// proposal may be in progress.
func (p *proposals) check() error {
	now, err := agree(time.Now().Add(patience), statesOf(p.sys))
	if err != nil {
		return err
	}
	// Find how many commands were written before this run. A follower may have been lagging when
	// p.before was recorded, so use the highest count in p.before, which is the leader's.
	old := uint64(0)
	for _, s := range p.before {
		old = max(old, s.Count)
	}
	if applied, made := now.Count-old, p.next.Load(); applied != made {
		return fmt.Errorf("%d commands were acknowledged, but the nodes applied %d", made, applied)
	}
	return nil
}

// statesOf returns a function that reads the states of all nodes of a system.
func statesOf(sys System) func() ([]State, error) {
	here := states(sys.Machines())
	d, distributed := sys.(Distributed)
	if !distributed {
		return here
	}
	return func() ([]State, error) {
		all, err := here()
		for _, remote := range d.Remotes() {
			r, failed := remote.Report()
			all, err = append(all, r.State), errors.Join(err, failed)
		}
		return all, err
	}
}

// usageOf returns a function that reads the usage of all processes of a system.
func usageOf(sys System) func() (Usage, error) {
	d, distributed := sys.(Distributed)
	return func() (Usage, error) {
		u, err := Self()
		u.Flushes = sys.Flushes()
		if !distributed {
			return u, err
		}
		for _, remote := range d.Remotes() {
			r, failed := remote.Report()
			u, err = u.add(r.Usage), errors.Join(err, failed)
		}
		return u, err
	}
}
