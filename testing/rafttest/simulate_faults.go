package rafttest

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// Fault is a kind of event that [Simulate] injects. Faults that have a duration end after a random
// time. FaultAddVoter and the constants listed after it are actions of an operator.
type Fault string

const (
	FaultCut Fault = "cut" // two servers cannot reach each other

	// FaultOneWayCut means that a server cannot send to, or cannot receive from, one peer or all
	// peers.
	FaultOneWayCut Fault = "one-way cut"

	FaultIsolation Fault = "isolation" // one server is cut off from all others

	// FaultDeposition means that the leader is isolated and then gets many writes.
	FaultDeposition Fault = "deposition"

	FaultPartition   Fault = "partition"    // the cluster is split in two
	FaultLoss        Fault = "loss"         // a share of all messages is dropped
	FaultDuplication Fault = "duplication"  // a share of all requests arrives again, late
	FaultSlowNetwork Fault = "slow network" // all messages are delayed

	// FaultLateSnapshot means that a snapshot that was sent earlier arrives again.
	FaultLateSnapshot Fault = "late snapshot"

	// FaultLostConnections means that a server's connections close; it can reconnect at once.
	FaultLostConnections Fault = "lost connections"

	FaultSlowDisk  Fault = "slow disk"
	FaultHungDisk  Fault = "hung disk"
	FaultHungDisks Fault = "hung disks" // all disks hang, as with shared storage
	FaultFullDisk  Fault = "full disk"  // writes fail with ENOSPC for a while

	// FaultBrokenDisk makes writes fail with EIO: the server stops, and is restarted.
	FaultBrokenDisk Fault = "broken disk"

	// FaultBrokenState makes writes to the stable store fail: the server stops, and is restarted.
	FaultBrokenState Fault = "broken state"

	// FaultCrash means that a server crashes and restarts; a write in progress may be torn or lost.
	FaultCrash Fault = "crash"

	FaultWriteCrash   Fault = "write crash"   // a crash in the middle of a write
	FaultPowerFailure Fault = "power failure" // most servers crash at once
	FaultRestart      Fault = "restart"       // a server shuts down cleanly and restarts
	FaultPause        Fault = "pause"         // a server freezes, as with SIGSTOP

	FaultSlowFSM         Fault = "slow FSM"
	FaultSlowSnapshot    Fault = "slow snapshot" // Persist, Restore and digests are slow
	FaultFailingSnapshot Fault = "failing snapshot"
	FaultFailingRestore  Fault = "failing restore"

	// FaultAddVoter means that a new server, a removed server or a nonvoter becomes a voter.
	FaultAddVoter Fault = "add voter"

	FaultAddNonvoter Fault = "add nonvoter"

	// FaultJoin means that an operator calls AddServer, and may give up before the server is a
	// voter.
	FaultJoin Fault = "join"

	FaultDemotion Fault = "demotion"
	FaultRemoval  Fault = "removal"

	// FaultWipe means that a removed server's disk is erased before it is added again.
	FaultWipe Fault = "wipe"

	FaultReplacement Fault = "replacement" // a server loses its disk, and a new server replaces it

	FaultTransfer     Fault = "transfer"
	FaultTransferTo   Fault = "transfer to a server"
	FaultUserSnapshot Fault = "user snapshot"
	FaultReload       Fault = "reload" // ReloadConfig sets other timeouts and limits
)

// Faults selects the faults of a simulation. The zero value selects all kinds, at a rate drawn from
// the seed.
type Faults struct {
	Only    []Fault // the kinds of faults to inject; nil means all
	Without []Fault

	// Every is the average time between faults. A fault lasts from a fraction of a second to
	// several seconds, so faults may overlap. A negative value disables faults.
	Every time.Duration
}

// kinds returns the enabled kinds of faults, in the order of faultKinds.
func (f *Faults) kinds() []faultKind {
	return slices.DeleteFunc(slices.Clone(faultKinds), func(k faultKind) bool { return !sim.Selected(k.fault, f.Only, f.Without) })
}

// AllFaults returns all kinds of faults.
func AllFaults() []Fault {
	var all []Fault
	for _, k := range faultKinds {
		all = append(all, k.fault)
	}
	return all
}

// faultKind defines how, and how often, one kind of fault is injected.
type faultKind struct {
	fault  Fault
	weight int

	// begin injects the fault with the given server as its target. The result undo ends the fault,
	// and may be nil. The result done is false if the fault is not possible now. A fault is
	// normally counted when begin returns. If the field later is true, the fault takes effect at a
	// later time, and the code that injects it must count it then.
	begin func(s *simulation, on *simServer) (undo func(), done bool)
	later bool
}

// faultKinds lists all kinds of faults. It is filled in func init, to avoid an initialization
// cycle.
var faultKinds []faultKind

func init() {
	faultKinds = []faultKind{
		{fault: FaultCut, weight: 2, begin: cutTwo},
		{fault: FaultOneWayCut, weight: 3, begin: cutOneWay},
		{fault: FaultIsolation, weight: 4, begin: isolate},
		{fault: FaultDeposition, weight: 2, begin: depose},
		{fault: FaultPartition, weight: 4, begin: partition},
		{fault: FaultLoss, weight: 1, begin: lose},
		{fault: FaultDuplication, weight: 2, begin: duplicate},
		{fault: FaultSlowNetwork, weight: 1, begin: slowNetwork},
		{fault: FaultLateSnapshot, weight: 3, begin: repeatSnapshot, later: true},
		{fault: FaultLostConnections, weight: 2, begin: loseConnections},
		{fault: FaultSlowDisk, weight: 3, begin: slowDisk},
		{fault: FaultHungDisk, weight: 2, begin: hangDisk},
		{fault: FaultHungDisks, weight: 1, begin: hangDisks},
		{fault: FaultFullDisk, weight: 2, begin: fillDisk},
		{fault: FaultBrokenDisk, weight: 1, begin: breakDisk},
		{fault: FaultBrokenState, weight: 1, begin: breakState},
		{fault: FaultCrash, weight: 3, begin: crashOne},
		{fault: FaultWriteCrash, weight: 4, begin: crashInWrite, later: true},
		{fault: FaultPowerFailure, weight: 2, begin: powerFailure},
		{fault: FaultRestart, weight: 1, begin: restart},
		{fault: FaultPause, weight: 3, begin: pause},
		{fault: FaultSlowFSM, weight: 1, begin: slowFSM},
		{fault: FaultSlowSnapshot, weight: 1, begin: slowSnapshot},
		{fault: FaultFailingSnapshot, weight: 1, begin: failSnapshot},
		{fault: FaultFailingRestore, weight: 1, begin: failRestore},
		{fault: FaultAddVoter, weight: 3, begin: addVoter, later: true},
		{fault: FaultAddNonvoter, weight: 2, begin: addNonvoter, later: true},
		{fault: FaultJoin, weight: 3, begin: joinServer, later: true},
		{fault: FaultDemotion, weight: 2, begin: demote, later: true},
		{fault: FaultRemoval, weight: 2, begin: remove, later: true},
		{fault: FaultWipe, weight: 2, begin: wipe, later: true},
		{fault: FaultReplacement, weight: 1, begin: replace, later: true},
		{fault: FaultTransfer, weight: 2, begin: transfer, later: true},
		{fault: FaultTransferTo, weight: 2, begin: transferTo, later: true},
		{fault: FaultUserSnapshot, weight: 2, begin: snapshot, later: true},
		{fault: FaultReload, weight: 1, begin: reload},
	}
}

// trouble is an injected fault that is still in force, with the function that ends it.
type trouble struct{ undo func() }

// disturb injects one random fault, and schedules the next.
func (s *simulation) disturb() {
	if s.healed.Load() {
		return
	}
	s.In(sim.Around(s.rng, s.plan.every), s.disturb)
	k := s.drawKind()
	undo, done := k.begin(s, s.target())
	if !done {
		return
	}
	if !k.later {
		s.counts.fault(k.fault)
	}
	if undo != nil {
		s.undoLater(undo)
	}
}

func (s *simulation) drawKind() faultKind {
	sum := 0
	for _, k := range s.kinds {
		sum += k.weight
	}
	n := s.rng.IntN(sum)
	for _, k := range s.kinds {
		if n -= k.weight; n < 0 {
			return k
		}
	}
	panic("unreachable")
}

// undoLater schedules the end of an injected fault: after a random time, or when the simulation
// ends all faults.
func (s *simulation) undoLater(undo func()) {
	t := &trouble{undo}
	s.troubles = append(s.troubles, t)
	s.In(s.while(), func() { s.end(t) })
}

func (s *simulation) end(t *trouble) {
	i := slices.Index(s.troubles, t)
	if i < 0 {
		return // heal has ended the fault already
	}
	s.troubles = slices.Delete(s.troubles, i, i+1)
	t.undo()
}

// target picks a random server to inject a fault into, with a bias toward the leader.
func (s *simulation) target() *simServer {
	if s.rng.IntN(3) == 0 {
		if leader := s.leader(); leader != nil {
			return leader
		}
	}
	return s.any()
}

func (s *simulation) any() *simServer {
	all := s.servers()
	return all[s.rng.IntN(len(all))]
}

// while returns a random duration for a fault: often about as long as an election takes, and now
// and then much longer.
func (s *simulation) while() time.Duration {
	d := sim.Around(s.rng, 2*s.plan.heartbeat)
	if s.rng.IntN(4) == 0 {
		d *= 8
	}
	return d
}

// Network faults.

func cutTwo(s *simulation, on *simServer) (func(), bool) {
	other := s.any()
	if other == on {
		return nil, false
	}
	return s.sever("cut", func(from, to *simServer) bool {
		return from == on && to == other || from == other && to == on
	})
}

func cutOneWay(s *simulation, on *simServer) (func(), bool) {
	in, all, other := s.rng.IntN(2) == 0, s.rng.IntN(2) == 0, s.any()
	return s.sever("cut one way", func(from, to *simServer) bool {
		if in {
			from, to = to, from
		}
		return from == on && (all || to == other)
	})
}

func isolate(s *simulation, on *simServer) (func(), bool) {
	return s.sever("isolate", func(from, to *simServer) bool { return from == on || to == on })
}

// depose isolates the leader and sends it many writes. These writes cannot commit, so the isolated
// server will have to truncate its log when it rejoins.
func depose(s *simulation, _ *simServer) (func(), bool) {
	leader := s.leader()
	if leader == nil {
		return nil, false
	}
	undo, done := isolate(s, leader)
	c := s.newClient(s.opts.Clients)
	for range 1 + s.rng.IntN(50) {
		w := c.draw(leader, s.rng)
		c.start(func() { c.write(w) })
	}
	return undo, done
}

func partition(s *simulation, on *simServer) (func(), bool) {
	side := map[*simServer]bool{on: true}
	for _, sv := range s.servers() {
		side[sv] = side[sv] || s.rng.IntN(2) == 0
	}
	return s.sever("partition", func(from, to *simServer) bool { return side[from] != side[to] })
}

// sever cuts the network links for which cut returns true. The argument what names the fault in the
// trace. The returned function restores these links, except those that another fault has cut too.
// The boolean result reports whether sever has cut any link.
func (s *simulation) sever(what string, cut func(from, to *simServer) bool) (func(), bool) {
	var links []link
	for _, a := range s.servers() {
		for _, b := range s.servers() {
			if a != b && cut(a, b) {
				links = append(links, link{a.Address(), b.Address()})
			}
		}
	}
	for _, l := range links {
		s.cuts[l]++
		s.net.Cut(l.from, l.to)
	}
	s.tracef("%s: %s", what, linksString(links))
	return func() {
		for _, l := range links {
			s.cuts[l]--
		}
		s.recut()
		s.tracef("mend %s: %s", what, linksString(links))
	}, len(links) > 0
}

// recut restores all network links except those that an active fault still cuts.
func (s *simulation) recut() {
	s.net.Heal()
	for l, n := range s.cuts {
		if n > 0 {
			s.net.Cut(l.from, l.to)
		}
	}
}

func linksString(links []link) string {
	var parts []string
	for _, l := range links {
		parts = append(parts, fmt.Sprintf("%s>%s", l.from, l.to))
	}
	return strings.Join(parts, " ")
}

func lose(s *simulation, _ *simServer) (func(), bool) {
	p := 0.3 * s.rng.Float64()
	s.tracef("lose %.0f%% of the messages", 100*p)
	s.net.SetLoss(p)
	return func() { s.net.SetLoss(0) }, true
}

func duplicate(s *simulation, _ *simServer) (func(), bool) {
	p := 0.3 * s.rng.Float64()
	s.tracef("repeat %.0f%% of the requests", 100*p)
	s.net.SetDuplication(p)
	return func() { s.net.SetDuplication(0) }, true
}

func loseConnections(s *simulation, on *simServer) (func(), bool) {
	s.tracef("%s loses its connections", on.ID())
	s.net.EndConnections(on.Address())
	return nil, true
}

func slowNetwork(s *simulation, _ *simServer) (func(), bool) {
	d := sim.Around(s.rng, s.plan.heartbeat/4)
	s.tracef("messages take up to %v", d)
	s.net.SetLatency(0, d)
	return func() { s.net.SetLatency(s.plan.latency/2, s.plan.latency) }, true
}

// Disk faults.

func slowDisk(s *simulation, on *simServer) (func(), bool) {
	disk, d := on.Disk(), sim.Around(s.rng, s.plan.heartbeat/2)
	s.tracef("writes of %s take up to %v", on.ID(), d)
	disk.SetLatency(d/2, d)
	return func() { disk.SetLatency(s.plan.sync/2, s.plan.sync) }, true
}

func hangDisk(s *simulation, on *simServer) (func(), bool) {
	disk := on.Disk()
	s.tracef("the disk of %s hangs", on.ID())
	disk.Hang()
	return func() {
		s.tracef("the disk of %s goes on", on.ID())
		disk.Release()
	}, true
}

func hangDisks(s *simulation, _ *simServer) (func(), bool) {
	var undo []func()
	for _, sv := range s.servers() {
		release, _ := hangDisk(s, sv)
		undo = append(undo, release)
	}
	return func() {
		for _, release := range undo {
			release()
		}
	}, true
}

func fillDisk(s *simulation, on *simServer) (func(), bool) {
	disk := on.Disk()
	s.tracef("the disk of %s is full", on.ID())
	disk.Fail(syscall.ENOSPC)
	return func() {
		s.tracef("the disk of %s has room again", on.ID())
		disk.Fail(nil)
	}, true
}

func breakDisk(s *simulation, on *simServer) (func(), bool) {
	disk := on.Disk()
	s.tracef("the disk of %s returns I/O errors", on.ID())
	disk.Fail(syscall.EIO)
	return func() { disk.Fail(nil) }, true
}

func breakState(s *simulation, on *simServer) (func(), bool) {
	disk := on.Disk()
	s.tracef("the stable store of %s returns I/O errors", on.ID())
	disk.FailStable(syscall.EIO)
	return func() { disk.FailStable(nil) }, true
}

// Process faults.

func crashOne(s *simulation, on *simServer) (func(), bool) {
	if on.life.Load() == nil {
		return nil, false
	}
	s.crash(on)
	s.startIn(on, s.while())
	return nil, true
}

// crashInWrite slows the disk down, and crashes the server when a write is under way.
func crashInWrite(s *simulation, on *simServer) (func(), bool) {
	life := on.life.Load()
	if life == nil {
		return nil, false
	}
	disk, before := on.Disk(), on.Disk().Counts()
	disk.SetLatency(s.plan.heartbeat/4, s.plan.heartbeat/2)
	deadline := time.Now().Add(4 * s.plan.heartbeat)
	var look func()
	look = func() {
		switch now := disk.Counts(); {
		case on.life.Load() != life || s.healed.Load() || time.Now().After(deadline):
			disk.SetLatency(s.plan.sync/2, s.plan.sync)
		case now.LogWrites+now.StableWrites+now.SnapshotWrites == before.LogWrites+before.StableWrites+before.SnapshotWrites:
			s.In(s.plan.heartbeat/20, look)
		default:
			s.counts.fault(FaultWriteCrash)
			s.crash(on)
			disk.SetLatency(s.plan.sync/2, s.plan.sync)
			s.startIn(on, s.while())
		}
	}
	look()
	return nil, true
}

// powerFailure crashes most servers at the same instant, and schedules their restarts.
func powerFailure(s *simulation, _ *simServer) (func(), bool) {
	spared := s.rng.IntN(4)
	for _, sv := range s.servers() {
		if s.rng.IntN(8) >= spared && sv.life.Load() != nil {
			s.crash(sv)
			s.startIn(sv, s.while())
		}
	}
	return nil, true
}

func restart(s *simulation, on *simServer) (func(), bool) {
	if on.life.Load() == nil || on.paused {
		return nil, false
	}
	s.stop(on)
	s.startIn(on, sim.Around(s.rng, s.plan.heartbeat))
	return nil, true
}

func pause(s *simulation, on *simServer) (func(), bool) {
	if on.life.Load() == nil || on.paused {
		return nil, false
	}
	s.tracef("pause %s", on.ID())
	on.Pause()
	on.paused = true
	return func() {
		if on.paused {
			s.tracef("resume %s", on.ID())
			on.Resume()
			on.paused = false
		}
	}, true
}

// FSM faults.

// troubleFSM injects a fault into a server's FSM. The callback begin changes the FSM's fault
// settings to start the fault. The returned function ends the fault by running the callback end.
// The boolean result is false if the server is down.
func (s *simulation) troubleFSM(on *simServer, what string, begin, end func(*fsmTrouble)) (func(), bool) {
	life := on.life.Load()
	if life == nil {
		return nil, false
	}
	s.tracef("%s of %s", what, on.ID())
	life.fsm.changeTroubles(begin)
	return func() { life.fsm.changeTroubles(end) }, true
}

func slowFSM(s *simulation, on *simServer) (func(), bool) {
	d := sim.Around(s.rng, s.plan.heartbeat/4)
	return s.troubleFSM(on, "slow FSM", func(t *fsmTrouble) { t.apply = d }, func(t *fsmTrouble) { t.apply = 0 })
}

func slowSnapshot(s *simulation, on *simServer) (func(), bool) {
	d := sim.Around(s.rng, 4*s.plan.heartbeat)
	return s.troubleFSM(on, "slow snapshots", func(t *fsmTrouble) { t.persist, t.restore = d, d },
		func(t *fsmTrouble) { t.persist, t.restore = 0, 0 })
}

// The two faults below make one operation of a server fail: either its next snapshot, or its next
// restore of a snapshot from the leader. Each fault stays armed until that operation happens.

func failSnapshot(s *simulation, on *simServer) (func(), bool) {
	_, done := s.troubleFSM(on, "failing snapshot", func(t *fsmTrouble) { t.persists = 1 }, nil)
	return nil, done
}

func failRestore(s *simulation, on *simServer) (func(), bool) {
	_, done := s.troubleFSM(on, "failing restore", func(t *fsmTrouble) { t.restores = 1 }, nil)
	return nil, done
}

// Operator actions.

func snapshot(s *simulation, on *simServer) (func(), bool) {
	life := on.life.Load()
	if life == nil {
		return nil, false
	}
	s.await(func() error { return life.raft.Snapshot().Error() }, func(err error) {
		s.tracef("snapshot of %s: %v", on.ID(), err)
		if err == nil {
			s.counts.fault(FaultUserSnapshot)
		}
	})
	return nil, true
}

// reload gives a server new random timeouts and limits. The change is not undone.
func reload(s *simulation, on *simServer) (func(), bool) {
	life := on.life.Load()
	if life == nil || on.reloading {
		return nil, false
	}
	var rc raft.ReloadableConfig
	rc.HeartbeatTimeout = s.plan.heartbeat + sim.Around(s.rng, s.plan.heartbeat/4)
	rc.ElectionTimeout = rc.HeartbeatTimeout + sim.Around(s.rng, s.plan.heartbeat/4)
	rc.TrailingLogs = s.rng.Uint64N(100)
	rc.SnapshotInterval = s.plan.heartbeat + sim.Around(s.rng, 4*s.plan.heartbeat)
	rc.SnapshotThreshold = 1 + s.rng.Uint64N(200)
	on.reloading = true
	s.await(func() error { return life.raft.ReloadConfig(rc) }, func(err error) {
		on.reloading = false
		s.tracef("reload of %s with %+v: %v", on.ID(), rc, err)
		s.check(err)
	})
	return nil, true
}

func transfer(s *simulation, on *simServer) (func(), bool) {
	life := on.life.Load()
	if life == nil || life.raft.State() != raft.Leader {
		return nil, false
	}
	s.await(func() error { return life.raft.LeadershipTransfer().Error() }, func(err error) {
		s.tracef("transfer from %s: %v", on.ID(), err)
		if err == nil {
			s.counts.fault(FaultTransfer)
		}
	})
	return nil, true
}

func transferTo(s *simulation, on *simServer) (func(), bool) {
	life, to := on.life.Load(), s.any()
	if life == nil || life.raft.State() != raft.Leader || to == on {
		return nil, false
	}
	s.await(func() error {
		return life.raft.LeadershipTransferToServer(to.ID(), to.Address()).Error()
	}, func(err error) {
		s.tracef("transfer from %s to %s: %v", on.ID(), to.ID(), err)
		if err == nil {
			s.counts.fault(FaultTransferTo)
		}
	})
	return nil, true
}
