package hosttest

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/simdisk"
	"github.com/hashicorp/raft/internal/testkit/simhost"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// This file simulates the application that runs on each host. The application follows
// docs/guides/groups.md, so any failure is a bug of the library or of the FSM.

// machine is a simulated host, with the state that survives restarts of its process. Its ID is also
// its address.
type machine struct {
	fleet   *fleet
	id      string
	process atomic.Pointer[process] // nil while the host is down

	// Owned by the goroutine that injects faults.
	files      *crashtest.Disk // the disk, while the host is down
	startAt    time.Time       // when the next process starts
	taken      int             // how many bytes of the disk another program occupies
	isFlipped  bool            // a bit on the disk was corrupted since the last start
	wasFlipped bool            // a bit on this disk was corrupted at some time
	unwanted   map[string]bool // the groups whose replicas the service has yet to remove
}

// process is the state of a host from one start until it stops or crashes.
type process struct {
	*simhost.Process
	port     *simnet.Port
	disk     *hostDisk
	replicas sync.Map // from *simGroup to *simReplica

	// Owned by the goroutine that injects faults.
	hasHung bool        // the disk or an FSM of the process has hung
	wasFull bool        // the disk has been full during this process
	tuned   raft.Config // the settings of the last node that was opened
}

// simReplica is a group's replica on one host, from the time it is opened until it stops.
type simReplica struct {
	*raftnode.Node
	process *process
	fsm     *markedFSM
	conf    raft.Config
}

func newMachine(f *fleet, id string) *machine {
	return &machine{fleet: f, id: id, files: crashtest.NewDisk(), unwanted: map[string]bool{}}
}

func (m *machine) String() string { return m.id }

func (p *process) hasEnded() bool { return p.disk.IsDetached() }

// running returns the machine's process, or nil if the process has ended.
func (m *machine) running() *process {
	if p := m.process.Load(); p != nil && !p.hasEnded() {
		return p
	}
	return nil
}

// replica returns the machine's replica of a group, or nil if the replica is not running.
func (m *machine) replica(g *simGroup) *simReplica {
	if p := m.running(); p != nil {
		if r, ok := p.replicas.Load(g); ok && r.(*simReplica).State() != raft.Shutdown {
			return r.(*simReplica)
		}
	}
	return nil
}

// start starts a process on the machine. A failure is tolerated only if the disk is full or
// damaged.
func (m *machine) start() {
	f, port := m.fleet, m.fleet.network.Listen(m.id)
	p := &process{port: port, wasFull: m.taken > 0}
	p.disk = newHostDisk(m.files, f.opts.DiskSize, f.rng, func() { port.Close() })
	p.disk.setTaken(m.taken)
	host, err := simhost.Start(m.config(p), p.disk.Disk)
	switch {
	case err == nil:
		p.Process, m.files, m.isFlipped = host, nil, false
		m.process.Store(p)
		m.tendReplicas(p)
	case m.taken > 0:
		f.tell("%s does not start on its full disk: %v", m, err)
		m.files = p.disk.remains()
	case m.isFlipped:
		f.tell("%s refuses its damaged log, and gets a new disk: %v", m, err)
		m.replaceDisk()
	default:
		f.fail(failedCall, "%s does not start: %v", m, err)
	}
}

func (m *machine) config(p *process) raftgroups.Config {
	f, plan := m.fleet, m.fleet.plan
	config := raftgroups.Config{
		ID: m.id, Dir: simdisk.Dir, Stream: p.port, Logger: f.opts.Logger.With("host", m.id), MemoryBudget: plan.budget,
		Tune: func(group string, c *raft.Config) {
			c.TrailingLogs, c.SnapshotThreshold, c.SnapshotInterval = plan.trailing, plan.threshold, 10*time.Second
			c.LeaseReads, c.RestoreCommittedLogs = group == plan.leaseReads, group == plan.restoresCommitted
		},
	}
	if f.opts.Configure != nil {
		f.opts.Configure(&config)
	}
	tune := config.Tune
	config.Tune = func(group string, c *raft.Config) {
		if tune != nil {
			tune(group, c)
		}
		p.tuned = *c
	}
	return config
}

func (m *machine) replaceDisk() {
	m.files, m.isFlipped, m.wasFlipped = crashtest.NewDisk(), false, false
}

// kill ends the process at once, and schedules the next start after a random time.
func (m *machine) kill() {
	p, f := m.process.Swap(nil), m.fleet
	p.Kill()
	for _, r := range p.replicas.Range {
		r.(*simReplica).close()
	}
	m.files, m.startAt = p.disk.remains(), time.Now().Add(sim.Around(f.rng, sim.Pick(f.rng, 0, 2*time.Second, 10*time.Second)))
}

// shutDown closes the process cleanly, if one is running.
func (m *machine) shutDown() {
	if p := m.running(); p != nil {
		m.checkReplicas(p)
		err := p.Close(context.Background())
		if n := p.disk.OpenFiles(); n > 0 {
			m.fleet.fail(leakedResource, "%s has %d open files after Close", m, n)
		}
		m.expect(p, err, "Close")
	}
	if m.process.Load() != nil {
		m.kill()
	}
}

// expect checks the error from the named call, and returns true if it is nil. If there is an error
// that no injected fault explains, expect fails the simulation.
func (m *machine) expect(p *process, err error, call string) bool {
	if err != nil && !p.hasCause() && !(p.hasHung && isHang(err)) {
		m.fleet.fail(failedCall, "%s on %s: %v", call, m, err)
	} else if err != nil {
		m.fleet.tell("%s on %s fails: %v", call, m, err)
	}
	return err == nil
}

// isHang reports whether err says that Shutdown gave up waiting for work that hangs, or that such
// work keeps a group from being opened.
func isHang(err error) bool { return strings.Contains(err.Error(), " hang") }

// hasCause reports whether an injected fault explains a failure: the process has ended, or its disk
// is broken or has been full.
func (p *process) hasCause() bool { return p.hasEnded() || p.wasFull || p.disk.isBroken.Load() }

// heal cancels a scheduled power cut, kills a process whose disk has failed, and lets the next
// process start at once.
func (m *machine) heal() {
	if p := m.process.Load(); p != nil {
		p.disk.opsToPowerCut.Store(0)
		if p.hasEnded() || p.disk.isBroken.Load() {
			m.kill()
		}
	}
	m.startAt = time.Time{}
}

// tend restarts the process when the restart is due, and opens and removes replicas to match the
// groups' members.
func (m *machine) tend() {
	switch p := m.process.Load(); {
	case p == nil && !time.Now().Before(m.startAt):
		m.fleet.tell("%s starts", m)
		m.start()
	case p == nil:
	case p.hasEnded():
		m.fleet.tell("%s has lost power", m)
		m.kill()
	case p.Err() != nil:
		m.expect(p, p.Err(), "the host")
		m.kill()
	case !p.disk.hangs():
		m.tendReplicas(p)
	}
}

func (m *machine) tendReplicas(p *process) {
	m.checkReplicas(p)
	for _, name := range slices.Sorted(maps.Keys(m.unwanted)) {
		if m.expect(p, p.Remove(name), "Remove of "+name) {
			delete(m.unwanted, name)
		}
	}
	for _, g := range m.fleet.groups {
		if slices.Contains(g.members, m) && !m.unwanted[g.name] && m.replica(g) == nil && !p.hasEnded() {
			m.open(p, g)
		}
	}
}

// checkReplicas forgets the replicas that have stopped by themselves. A replica may stop only
// because of a disk fault, because its FSM has refused a snapshot, or because the replica has been
// moved to another host.
func (m *machine) checkReplicas(p *process) {
	for key, value := range p.replicas.Range {
		g, r := key.(*simGroup), value.(*simReplica)
		if r.State() != raft.Shutdown {
			continue
		}
		if !p.hasCause() && !errors.Is(r.Err(), errRefusedBackup) && (g.leaving != m || !errors.Is(r.Err(), raft.ErrRemoved)) {
			m.fleet.fail(stoppedReplica, "%s on %s: %v", g, m, r.Err())
		}
		m.fleet.tell("%s has stopped on %s: %v", g, m, r.Err())
		m.close(g)
	}
}

// open starts the machine's replica of a group. A host with stored state reopens the replica. A
// host without state joins the group if the group is known to exist, and otherwise passes the
// initial members to Open.
func (m *machine) open(p *process, g *simGroup) {
	start, list := p.Open, g.addresses()
	switch isStored := slices.Contains(p.Groups(), g.name); {
	case g.joining == m || !isStored && g.isFounded:
		start = p.Join
	case isStored:
		list = nil
	}
	fsm := g.newFSM(m.id)
	node, err := start(g.name, fsm.forNode(), list...)
	if err == nil {
		p.replicas.Store(g, &simReplica{node, p, fsm, p.tuned})
		return
	}
	fsm.close()
	if errors.As(err, new(*raftgroups.DamagedReplicaError)) && m.wasFlipped && !g.isWhole {
		m.fleet.tell("%s is damaged on %s", g, m)
		m.unwanted[g.name] = true
	} else {
		m.expect(p, err, "Open of "+g.name)
	}
}

// close stops the machine's replica of a group, if it has one, without a transfer of leadership.
func (m *machine) close(g *simGroup) {
	if p := m.process.Load(); p != nil {
		if r, ok := p.replicas.LoadAndDelete(g); ok {
			// The error is ignored, because checkReplicas reports replicas that fail unexpectedly.
			_ = within(0, r.(*simReplica).Shutdown)
			r.(*simReplica).close()
		}
	}
}

// drop stops a replica, and schedules the removal of its data. Sometimes the power fails during the
// removal.
func (m *machine) drop(g *simGroup) {
	m.close(g)
	m.unwanted[g.name] = true
	if p := m.running(); p != nil && m.fleet.mayCutPower() && m.fleet.rng.IntN(4) == 0 {
		p.disk.opsToPowerCut.Store(1 + m.fleet.rng.Int64N(20))
	}
}
