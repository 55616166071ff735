package hosttest

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/archive"
	"github.com/hashicorp/raft/internal/hostcall"
	"github.com/hashicorp/raft/internal/testkit/simdisk"
	"github.com/hashicorp/raft/testing/internal/sim"
	"github.com/hashicorp/raft/testing/rafttest"
)

// These faults exist only in [Simulate].
const (
	// FaultLostDisk means that a host starts on an empty disk, and joins its groups again.
	FaultLostDisk rafttest.Fault = "lost disk"

	// FaultFlippedBit means that a bit of the shared log flips while the host is down.
	FaultFlippedBit rafttest.Fault = "flipped bit"

	FaultFlood  rafttest.Fault = "flood"  // all groups of a host get large commands at once
	FaultReopen rafttest.Fault = "reopen" // one replica shuts down, and is opened again

	// FaultDrain means that a host transfers its leaderships, as with raftctl drain.
	FaultDrain rafttest.Fault = "drain"

	// FaultMove means that a host joins a group, and another host leaves it.
	FaultMove rafttest.Fault = "move"

	// FaultDeletion means that a group is deleted, and a new group is bootstrapped, often with the
	// same name.
	FaultDeletion rafttest.Fault = "deletion"

	// FaultBackup means that a backup is taken, and restored a little later.
	FaultBackup rafttest.Fault = "restore"

	// FaultRefusedBackup means that the FSM refuses a backup, and loses its state in the attempt.
	FaultRefusedBackup rafttest.Fault = "refused backup"
)

// AllFaults returns the kinds of faults that [Simulate] injects. The faults defined in package
// rafttest affect a whole host here, except for FaultSlowFSM. FaultCrash kills a process.
// FaultWriteCrash and FaultPowerFailure cut the power.
func AllFaults() (all []rafttest.Fault) {
	for _, k := range hostFaults {
		all = append(all, k.fault)
	}
	return all
}

// hostFault defines how, and how often, one kind of fault is injected. The function begin injects
// the fault and records it with fleet.note, or does nothing if the fault is not possible now.
type hostFault struct {
	fault  rafttest.Fault
	weight int
	begin  func(*fleet, injection)
}

// injection is a fault with its target: a group, and a running host that is a member of that group.
type injection struct {
	fault   rafttest.Fault
	machine *machine
	group   *simGroup
}

var hostFaults = []hostFault{
	{rafttest.FaultCut, 2, (*fleet).cut},
	{rafttest.FaultOneWayCut, 2, (*fleet).cut},
	{rafttest.FaultIsolation, 3, (*fleet).cut},
	{rafttest.FaultSlowNetwork, 2, (*fleet).slowLines},
	{rafttest.FaultLostConnections, 1, (*fleet).disconnect},
	{rafttest.FaultHungDisk, 2, (*fleet).hangDisk},
	{rafttest.FaultFullDisk, 3, (*fleet).fillDisk},
	{rafttest.FaultBrokenDisk, 1, (*fleet).breakDisk},
	{FaultLostDisk, 1, (*fleet).loseData},
	{FaultFlippedBit, 1, (*fleet).loseData},
	{rafttest.FaultCrash, 2, (*fleet).crash},
	{rafttest.FaultWriteCrash, 4, (*fleet).schedulePowerCut},
	{rafttest.FaultPowerFailure, 1, (*fleet).failPower},
	{rafttest.FaultRestart, 2, (*fleet).restart},
	{rafttest.FaultSlowFSM, 1, (*fleet).hangFSM},
	{FaultFlood, 1, (*fleet).flood},
	{FaultReopen, 1, (*fleet).reopen},
	{rafttest.FaultTransferTo, 1, (*fleet).transfer},
	{FaultDrain, 1, (*fleet).drain},
	{FaultMove, 3, (*fleet).move},
	{FaultDeletion, 1, (*fleet).delete},
	{FaultBackup, 3, (*fleet).restore},
	{FaultRefusedBackup, 1, (*fleet).restore},
}

// injects reports whether the options select a kind of fault.
func (f *fleet) injects(fault rafttest.Fault) bool {
	return sim.Selected(fault, f.opts.Faults.Only, f.opts.Faults.Without)
}

// mayCutPower reports whether other faults may end in a power cut.
func (f *fleet) mayCutPower() bool { return !f.isHealing && f.injects(rafttest.FaultWriteCrash) }

func (f *fleet) others(m *machine) []*machine {
	return slices.DeleteFunc(slices.Clone(f.hosts), func(other *machine) bool { return other == m })
}

func (f *fleet) cut(in injection) {
	others := f.others(in.machine)
	if in.fault != rafttest.FaultIsolation {
		others = []*machine{sim.Pick(f.rng, others...)}
	}
	f.note(in, others)
	var mends []func()
	for _, other := range others {
		mends = append(mends, f.network.Cut(in.machine.id, other.id))
		if in.fault != rafttest.FaultOneWayCut {
			mends = append(mends, f.network.Cut(other.id, in.machine.id))
		}
	}
	f.later(in, func() {
		for _, mend := range mends {
			mend()
		}
	})
}

func (f *fleet) slowLines(in injection) {
	setRate := func(rate int) {
		for _, other := range f.others(in.machine) {
			f.network.SetRate(other.id, in.machine.id, rate)
		}
	}
	rate := sim.Pick(f.rng, 16<<10, 256<<10)
	f.note(in, rate, "bytes a second")
	setRate(rate)
	f.later(in, func() { setRate(0) })
}

func (f *fleet) disconnect(in injection) {
	f.note(in)
	in.machine.process.Load().port.Disconnect()
}

// longestHang is the time after which a disk or an FSM stops hanging by itself. The goroutine that
// injects faults cannot always end the hang, because it may itself be blocked on that disk or FSM.
const longestHang = 20 * time.Second

func (f *fleet) hangDisk(in injection) {
	f.note(in)
	p := in.machine.process.Load()
	p.hasHung = true
	p.disk.hangsUntil.Store(time.Now().Add(longestHang).UnixNano())
	f.later(in, func() { p.disk.hangsUntil.Store(0) })
}

func (f *fleet) hangFSM(in injection) {
	if r := in.machine.replica(in.group); r != nil {
		d := sim.Around(f.rng, longestHang/4)
		f.note(in, in.group, d)
		r.process.hasHung = true
		r.fsm.hangsUntil.Store(time.Now().Add(d).UnixNano())
	}
}

// fillDisk fills a host's disk, either completely or so that the free space is near one of the
// host's low-space thresholds.
func (f *fleet) fillDisk(in injection) {
	m, p := in.machine, in.machine.process.Load()
	if m.taken > 0 {
		return
	}
	left := sim.Pick(f.rng, 0, 0, 20<<10, 500<<10, 1100<<10, 2100<<10)
	f.note(in, left, "bytes are left")
	m.taken, p.wasFull = max(p.disk.Free()-left, 1), true
	p.disk.setTaken(m.taken)
	f.later(in, func() {
		if m.taken = 0; m.process.Load() != nil {
			m.process.Load().disk.setTaken(0)
		}
	})
}

func (f *fleet) breakDisk(in injection) {
	f.note(in)
	in.machine.process.Load().disk.isBroken.Store(true)
}

// loseData erases or damages a host's disk. It first waits until each group of that host has
// recovered from earlier data losses.
func (f *fleet) loseData(in injection) {
	m := in.machine
	isAtRisk := func(g *simGroup) bool { return slices.Contains(g.members, m) && (!g.isWhole || g.leaving != nil) }
	if slices.ContainsFunc(f.groups, isAtRisk) && !f.settle() {
		return
	}
	f.note(in)
	for _, g := range f.groups {
		g.isWhole = g.isWhole && !slices.Contains(g.members, m)
	}
	if in.fault == FaultLostDisk {
		m.kill()
		m.replaceDisk()
		return
	}
	m.shutDown()
	m.isFlipped, m.wasFlipped = true, true
	if err := flipBit(m.files, f.rng); err != nil {
		f.fail(failedCall, "flipping a bit on %s: %v", m, err)
	}
}

func (f *fleet) crash(in injection) {
	f.note(in)
	in.machine.kill()
}

func (f *fleet) restart(in injection) {
	f.note(in)
	in.machine.shutDown()
}

func (f *fleet) schedulePowerCut(in injection) {
	operations := 1 + f.rng.Int64N(60)
	f.note(in, "after", operations, "operations")
	in.machine.process.Load().disk.opsToPowerCut.Store(operations)
}

func (f *fleet) failPower(in injection) {
	f.note(in, in.group.members)
	for _, m := range in.group.members {
		if p := m.running(); p != nil {
			p.disk.opsToPowerCut.Store(1)
			// Triggers the power cut now, without waiting for the host's next disk operation.
			_, _ = p.disk.ReadDir(simdisk.Dir)
		}
	}
}

// flood proposes more data at once than a small memory budget can hold.
func (f *fleet) flood(in injection) {
	const commands, padding = 6, 48 << 10
	f.note(in)
	for _, g := range f.groups {
		r := in.machine.replica(g)
		for i := 0; r != nil && i < commands; i++ {
			rng := f.fork()
			f.calls.Go(func() {
				_ = within(longestHang, func(ctx context.Context) error { return g.write(ctx, r, rng, clientsPerGroup+i, padding) })
			})
		}
	}
}

func (f *fleet) reopen(in injection) {
	if in.machine.replica(in.group) != nil {
		f.note(in, in.group)
		in.machine.close(in.group)
	}
}

func (f *fleet) transfer(in injection) {
	if r := in.machine.replica(in.group); r != nil {
		f.note(in, in.group)
		in.group.chosen[in.machine] = true
		f.calls.Go(func() {
			_ = within(5*time.Second, func(ctx context.Context) error { return r.HaveLeadershipTransferred(ctx, r.fsm.server) })
		})
	}
}

func (f *fleet) drain(in injection) {
	f.note(in)
	p := in.machine.process.Load()
	ask := func(req hostcall.Request) {
		_, err := hostcall.CallerOf(p.Host)(context.Background(), raft.ServerAddress(in.machine.id), req)
		in.machine.expect(p, err, "drain")
	}
	ask(hostcall.Request{Kind: hostcall.Drain})
	f.later(in, func() { ask(hostcall.Request{Kind: hostcall.Undrain}) })
}

func (f *fleet) move(in injection) {
	g := in.group
	free := slices.DeleteFunc(slices.Clone(f.hosts), func(m *machine) bool { return slices.Contains(g.members, m) })
	if len(free) == 0 || g.leaving != nil || !g.isWhole && g.checkWhole() != nil {
		return
	}
	to := sim.Pick(f.rng, free...)
	f.note(in, g, "to", to)
	g.members, g.joining, g.leaving = append(g.members, to), to, in.machine
}

// delete deletes a group and creates a new group in its place. All replicas stop at once, so that
// the new group can reuse the name.
func (f *fleet) delete(in injection) {
	g, name := in.group, in.group.name
	f.note(in, g)
	g.endClients()
	for _, m := range g.members {
		m.drop(g)
	}
	if f.deleted = append(f.deleted, g); f.rng.IntN(2) == 0 {
		name, _, _ = strings.Cut(name, ".")
		name = fmt.Sprint(name, ".", len(f.deleted)+1)
	}
	f.groups[slices.Index(f.groups, g)] = f.found(name)
}

// restore takes a backup on one host, and restores it on the leader. The leader's host often has a
// power cut during the restore.
func (f *fleet) restore(in injection) {
	g, source := in.group, in.machine.replica(in.group)
	_, leader := g.leader()
	if source == nil || leader == nil || g.isRestoring.Swap(true) {
		return
	}
	f.note(in, g, "on", leader.fsm.server)
	pause, opsToPowerCut := sim.Around(f.rng, time.Second), 1+f.rng.Int64N(90)
	if !f.mayCutPower() || f.rng.IntN(3) > 0 {
		opsToPowerCut = 0
	}
	if opsToPowerCut > 0 {
		f.agenda.In(pause, func() { leader.process.disk.opsToPowerCut.Store(opsToPowerCut) })
	}
	f.calls.Go(func() {
		defer g.isRestoring.Store(false)
		var backup bytes.Buffer
		due := time.After(pause + time.Nanosecond)
		if within(5*time.Second, func(ctx context.Context) error { return source.Backup(ctx, &backup) }) == nil {
			<-due
			g.restore(leader, &backup, in.fault == FaultRefusedBackup)
		}
	})
}

// restore restores a backup on the leader. It first records the operation in the history, and
// writes the operation's ID into the backup's snapshot.
func (g *simGroup) restore(leader *simReplica, backup *bytes.Buffer, isRefused bool) {
	var state []byte
	old, err := archive.NewReader(backup)
	if err == nil {
		state, err = io.ReadAll(old)
	}
	if err != nil {
		g.fleet.fail(failedCall, "a backup of %s is unreadable: %v", g, err)
		return
	}
	op := g.history.Begin(rafttest.Operation{Server: leader.fsm.server, Via: viaRestore, Command: state[markBytes:]})
	if binary.BigEndian.PutUint64(state, op.ID); isRefused {
		binary.BigEndian.PutUint64(state, refusedMark)
	}
	backup.Reset()
	if err = archive.Write(backup, old.Meta, bytes.NewReader(state), old.Size); err == nil {
		err = leader.RestoreBackup(context.Background(), backup)
	}
	g.fleet.tell("the restore #%d of %s returns %v", op.ID, g, err)
	if g.end(op, leader, nil, 0, err); err == nil && isRefused {
		g.fleet.fail(failedCall, "%s has restored a backup that its FSM refuses", g)
	}
}
