package fuzzy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
)

// This file simulates one cluster whose members move, and are replaced by new machines with the
// same server ID. Every discarded machine keeps its disk, and may boot again. It must never make a
// second majority possible (R33). Some machines have a join list, and ask for their moves.

const (
	twoMajorities = "two majorities have formed"
	unaskedMove   = "a server is moved without having asked"
)

const (
	replacedByRemoval event = "replacement after a removal"
	replacedByAddress event = "replacement by AddVoter with a new address"
	replacedInPlace   event = "new machine at the old one's address"
	staged            event = "AddServer"
	moved             event = "move"
	movedWithoutList  event = "move without a join list"
	moveAsked         event = "request for a move"
	addressesSwapped  event = "swap of two addresses"
	swapEnded         event = "end of a swap that the leader does not record"
	twinKept          event = "discarded machine that is kept, because it has taken the seat"
	readdressed       event = "AddVoter for a move"
	movedBack         event = "return to the configured address"
	bootedInPlace     event = "boot of a discarded machine at its old address"
	bootedElsewhere   event = "boot of a discarded machine at another address"
	twinExamined      event = "search that reaches a discarded machine"
	twinMistaken      event = "machine that counts at an address that was listed for its twin"
	twinUnseated      event = "AddVoter that takes a seat back from a discarded machine"
	forkExcused       event = "fork that hashicorp/raft has too"
	twinsParted       event = "partition between a member and its discarded machine"
	joinerReset       event = "start without JoinCluster of an empty second voter"
)

var twinEvents = []event{
	replacedByRemoval, replacedByAddress, replacedInPlace, added, staged, moved, readdressed, bootedInPlace, bootedElsewhere, twinExamined,
	movedWithoutList, moveAsked, addressesSwapped,
	twinsParted, transferred, bootstrapped, joined, withReplica, crashed, restarted, isolated, healed, snapshotTaken, snapshotSent, acknowledgedWrite,
}

// twins is a test scenario with one cluster, in which several machines have the same server ID.
// site.servers holds the machines that the operator regards as the members.
type twins struct {
	members
	discarded []*server
	addresses map[raft.ServerID][]raft.ServerAddress // all that the machines with an ID have had
	applied   [][]byte                               // the longest list of commands seen in an FSM

	// ends and origins lead from a *drive to the position of a committed configuration: the one
	// that has taken that machine's seat, and the one that has taken its predecessor's.
	ends, origins sync.Map

	leaders sync.Map // from a term to the *drive of its leader

	// wanted holds the addresses that may be in a configuration, because the operator has given them
	// or a server there has asked for them. traded holds those that were part of a swap.
	wanted, traded sync.Map

	// intruders leads from an address to the discarded *drive that has last asked for its move there.
	intruders sync.Map

	// holders leads from an address to the holding for which it was last put into a configuration.
	holders     sync.Map
	hasMistaken atomic.Bool // twinMistaken or twinUnseated has happened

	runningSnapshots atomic.Int32 // the calls of snapshotAll that have not returned

	// earlyVoter is the last machine for which AddVoter was called while JoinCluster still kept it
	// empty.
	earlyVoter *server
}

// A holding names the machine that an address means to the servers whose logs reach since.
type holding struct {
	drive *drive
	since position
}

// position identifies a log entry.
type position struct{ term, index uint64 }

func (p position) reaches(q position) bool {
	return p.term > q.term || p.term == q.term && p.index >= q.index
}

func playTwins(h *history) {
	w := &twins{site: newSite(h), lineage: &lineage{name: "a"}, addresses: map[raft.ServerID][]raft.ServerAddress{}}
	w.judge = w
	defer w.stopAll()
	w.found(w.lineage, pick(h, []int{2, 3, 3, 3, 3, 4, 5, 5}), func() version { return version{} })
	for _, srv := range w.servers {
		w.addresses[srv.id] = []raft.ServerAddress{srv.addr}
		w.entrust(srv.addr, srv.drive)
	}
	if !h.settle(replicas(w.servers)) {
		return
	}
	h.takeSteps(20, w.writeAndCompare, w.replace, w.replace, w.replace, w.boot, w.boot, w.part, w.part, w.move, w.move, w.swap, w.enlist,
		w.snapshot, w.snapshotAll, w.transfer, w.crash, w.restart, w.restart, w.partition, w.heal, w.heal)
	for _, old := range w.discarded {
		w.stop(old)
	}
	w.repair()
	if h.await(w.gather) && h.settle(replicas(w.servers)) {
		h.await(w.checkSnapshotsEnded)
	}
	w.compare()
	isDisputed := w.isDisputed()
	w.stopAll() // a second leader would otherwise fail the history again after its excuse
	w.excuseFork(isDisputed)
	if h.hasFailed() {
		for _, srv := range w.machines() {
			h.tell("%s at %s ends with the entry %v and the members %v", srv, srv.addr, srv.lastEntry(), srv.run.Status().Members)
		}
	}
}

// --- What the histories leave out

// isLeftOut reports whether a request must be lost, because it leads to one of the ways to lose a
// write that the manual lists.
//
// Three more of those ways never arise, because of how replace works:
//
//   - No disk is copied, or replaced without a change of members.
//   - No leader gives its own ID to another machine by AddVoter, and so stores the new address.
//   - The new machine starts only once that AddVoter is committed. If its acknowledgement counted,
//     the old machine could form a majority with the voters that lack the change.
func (w *twins) isLeftOut(c *call) bool {
	return w.recruitsSuccessor(c) || w.passesForPredecessor(c.from, c.to) || w.passesForPredecessor(c.to, c.from)
}

// passesForPredecessor reports whether a new machine meets a discarded one, while the logs of both
// end before the new one's replacement. Without JoinCluster, it then takes itself for the old member.
func (w *twins) passesForPredecessor(successor, other *transport) bool {
	origin, isSuccessor := positionIn(&w.origins, successor.drive)
	if _, isDiscarded := w.ends.Load(other.drive); !isDiscarded || !isSuccessor || successor.list != nil || !successor.drive.hasLog() {
		return false
	}
	return !successor.drive.lastEntry().reaches(origin) && !other.drive.lastEntry().reaches(origin)
}

// recruitsSuccessor reports whether a candidate or leader that has missed a replacement finds the
// new machine at the old one's address, before that machine has learned better. Such a server looks
// like a voter that has lost its disk, and only JoinCluster makes it wait.
func (w *twins) recruitsSuccessor(c *call) bool {
	origin, isSuccessor := positionIn(&w.origins, c.to.drive)
	if _, isForwarded := c.request.(*raft.ForwardRequest); isForwarded || !isSuccessor || c.to.list != nil {
		return false
	}
	return !c.to.drive.lastEntry().reaches(origin) && !c.from.drive.lastEntry().reaches(origin) && c.from.addressOf(c.to.id) == c.to.addr
}

// excuseFork withdraws the failures of a history that has forked after twinMistaken or twinUnseated.
// hashicorp/raft also counts whoever answers at a listed address, so to both libraries that is a voter
// that has started on an old copy of its files.
func (w *twins) excuseFork(isDisputed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	hasForked := isDisputed || slices.ContainsFunc(w.failures, func(f failure) bool { return f.Property == twoMajorities })
	if hasForked && w.hasMistaken.Load() {
		w.failures = slices.DeleteFunc(w.failures, func(f failure) bool {
			return f.Property == twoMajorities || f.Property == lostWrite || f.Property == unsettled
		})
		w.events[forkExcused]++
	}
}

func (w *twins) isDisputed() bool {
	return slices.ContainsFunc(w.servers, func(srv *server) bool {
		return slices.ContainsFunc(srv.run.Status().Problems, func(p raft.Problem) bool { return p.Condition == health.Disputing.String() })
	})
}

// countsWrongTwin reports whether the sender has got a vote or an acknowledgement from a voter's
// listed address, which was listed for another machine. A sender that has missed the receiver's
// replacement makes no such mistake, since its configuration means the receiver.
func (w *twins) countsWrongTwin(c *call) bool {
	switch c.request.(type) {
	case *raft.ForwardRequest, *raft.RequestPreVoteRequest:
		return false
	}
	if !c.isAccepted() || c.from.addressOf(c.to.id) != c.to.addr {
		return false
	}
	value, _ := w.holders.Load(c.to.addr)
	if holder, _ := value.(holding); holder.drive == c.to.drive && c.from.drive.lastEntry().reaches(holder.since) {
		return false
	}
	end, _ := positionIn(&w.ends, c.to.drive)
	return c.from.drive.lastEntry().reaches(end) && slices.Contains(votersOf(c.from.owner.Load()), c.to.id)
}

// --- The checks

func (w *twins) admits(c *call) bool {
	switch req := c.request.(type) {
	case *raft.ForwardRequest:
		w.noteRequest(c.from, req)
	case *raft.AppendEntriesRequest:
		if first, _ := w.leaders.LoadOrStore(req.Term, c.from.drive); first != c.from.drive {
			w.fail(twoMajorities, "%s and %s both lead in term %d", first, c.from, req.Term)
		}
		w.noteMove(c.from, c.from)
		w.checkAddresses(c.from, req.Entries)
	}
	return !w.isLeftOut(c)
}

// noteRequest notes that a server asks to be listed at its address. Without a join list it may do
// that only after a swap. A ForwardMoved without the Number 1 is only a hint.
func (w *twins) noteRequest(from *transport, req *raft.ForwardRequest) {
	switch {
	case req.Kind == raft.ForwardAdmission || req.Kind == raft.ForwardNonvoterAdmission:
		w.wanted.Store(from.addr, true)
	case req.Kind == raft.ForwardMoved && req.Number == 1 && string(req.Server) == string(from.id) && string(req.Address) == string(from.addr):
		if _, isTraded := w.traded.Load(from.addr); from.list == nil && !isTraded {
			w.fail(unaskedMove, "%s asks for its move without a join list", from)
		}
		w.count(moveAsked)
		w.wanted.Store(from.addr, true)
		if _, isDiscarded := w.ends.Load(from.drive); isDiscarded {
			w.intruders.Store(from.addr, from.drive)
		}
	}
}

// checkAddresses checks that a leader's new configurations have only addresses that were wanted.
func (w *twins) checkAddresses(leader *transport, entries []*raft.Log) {
	for _, e := range entries {
		if e.Type != raft.LogConfiguration || e.Index == 1 {
			continue
		}
		for _, member := range raft.DecodeConfiguration(e.Data).Servers {
			if _, isWanted := w.wanted.Load(member.Address); !isWanted {
				w.fail(unaskedMove, "%s lists %s at %s in entry %d", leader, member.ID, member.Address, e.Index)
			}
		}
	}
}

// entrust notes that the operator is about to list an address for a machine.
func (w *twins) entrust(addr raft.ServerAddress, d *drive) {
	w.wanted.Store(addr, true)
	w.holders.Store(addr, holding{drive: d})
}

func (w *twins) answered(c *call) {
	if c.isSearch() && c.err == nil {
		w.noteMove(c.from, c.to)
		if _, isDiscarded := w.ends.Load(c.to.drive); isDiscarded {
			w.count(twinExamined)
		}
	}
	if w.countsWrongTwin(c) && !w.hasMistaken.Swap(true) {
		w.note(twinMistaken, c.to, "for", c.from)
	}
}

// noteMove notes for which machine a leader may be about to list a new address. A discarded machine
// that has not asked for it is only examined. To older logs, the address still means its successor.
func (w *twins) noteMove(leader, mover *transport) {
	_, isDiscarded := w.ends.Load(mover.drive)
	switch asker, _ := w.intruders.Load(mover.addr); {
	case leader.addressOf(mover.id) == mover.addr:
	case !isDiscarded:
		w.holders.Store(mover.addr, holding{drive: mover.drive})
	case asker == mover.drive:
		w.holders.Store(mover.addr, holding{mover.drive, leader.drive.lastEntry()})
	}
}

// compare checks that all machines have applied the same commands, as far as each has got.
func (w *twins) compare() {
	for _, srv := range w.machines() {
		commands := srv.run.fsm.Logs()
		if n := min(len(commands), len(w.applied)); !slices.EqualFunc(commands[:n], w.applied[:n], bytes.Equal) {
			w.fail(twoMajorities, "%s has applied %q, and another machine %q", srv, commands, w.applied)
		} else if len(commands) > n {
			w.applied = commands
		}
	}
}

// writeAndCompare starts a write on every machine that takes itself for the leader.
func (w *twins) writeAndCompare() {
	for _, r := range replicas(w.machines()) {
		if r.State() == raft.Leader {
			w.writeBeside([]*replica{r})
		}
	}
	w.compare()
}

// --- The steps

func (w *twins) replace() { w.replaceMachine(pick(w.history, w.servers)) }

// replaceMachine gives a member's ID to an empty machine. The old one is dead, or keeps running. If
// the change of members fails, the operator keeps the old machine.
func (w *twins) replaceMachine(old *server) {
	if !slices.Contains(w.servers, old) {
		return // it has been replaced already
	}
	if !w.oneIn(4) {
		w.note(crashed, old)
		w.stop(old)
	}
	leader, voters := w.leader()
	if leader == nil {
		return
	}
	fresh := &server{id: old.id}
	term, how := leader.CurrentTerm(), replacedByRemoval
	var f raft.IndexFuture
	if w.oneIn(3) && leader != old.run && slices.Contains(voters, old.id) {
		how, fresh.addr = replacedByAddress, w.newAddress(old.id)
		w.wanted.Store(fresh.addr, true)
		f = leader.AddVoter(old.id, fresh.addr, 0, electionTimeout)
	} else {
		fresh.addr = w.freeAddress(old)
		f = leader.RemoveServer(old.id, 0, electionTimeout)
	}
	if err := f.Error(); err != nil {
		w.tell("%s of %s at %s has failed: %v", how, old, fresh.addr, err)
		return
	}
	w.ends.Store(old.drive, position{term, f.Index()})
	fresh.drive = w.emptyDrive(w.lineage, old.id)
	w.holders.Store(fresh.addr, holding{drive: fresh.drive})
	w.origins.Store(fresh.drive, position{term, f.Index()})
	w.servers[slices.Index(w.servers, old)], w.discarded = fresh, append(w.discarded, old)
	w.note(how, old, "by", fresh, "at", fresh.addr, "on", leader, "index", f.Index())
	if fresh.addr == old.addr {
		w.count(replacedInPlace)
		w.stop(old)
	}
	if how == replacedByRemoval && w.oneIn(3) {
		fresh.list = w.joinList(fresh)
		w.tell("%s calls JoinCluster", fresh)
	}
	w.start(fresh)
	if !w.oneIn(5) {
		w.enlist()
	}
}

// enlist tries to seat every member at its present address. That also repairs the moves
// that the cluster has refused to follow.
func (w *twins) enlist() {
	leader, _ := w.leader()
	if leader == nil {
		return
	}
	for _, srv := range w.servers {
		isJoining := srv.list != nil && !srv.hasLog()
		if isJoining && !slices.Equal(srv.list, w.joinList(srv)) {
			w.startAt(restarted, srv, srv.addr) // with the others' present addresses
		}
		listed := addressIn(leader.GetConfiguration().Configuration(), srv.id)
		if listed != srv.addr {
			w.entrust(srv.addr, srv.drive)
		}
		switch {
		case listed == srv.addr && leader.seats(srv):
		case listed == "" && isJoining: // the server asks to be added
		case listed != "" && listed != srv.addr:
			if isJoining && srv.id != readReplica {
				w.earlyVoter = srv
			}
			// If a discarded machine has asked for the seat and got it, this gives an ID to a running
			// machine without a removal. Both may then count, as the manual says.
			if intruder, ok := w.intruders.Load(listed); ok && intruder != srv.drive && !w.hasMistaken.Swap(true) {
				w.note(twinUnseated, srv, "from", listed)
			}
			w.change(readdressed, srv, leader.seat(srv))
		case listed == "" && w.oneIn(2):
			w.change(added, srv, leader.seat(srv))
		default:
			ctx, cancel := context.WithTimeout(context.Background(), pick(w.history, pauses[2:]))
			w.note(staged, srv, leader.AddServer(ctx, srv.id, srv.addr))
			cancel()
		}
	}
}

// move restarts a member at another address. Once it has stored its own admission, its service may
// begin or cease to call JoinCluster.
func (w *twins) move() {
	srv := w.victim()
	if origin, _ := positionIn(&w.origins, srv.drive); srv.hasLog() && srv.lastEntry().reaches(origin) && w.oneIn(3) {
		srv.list = pick(w.history, [][]raft.ServerAddress{nil, w.joinList(srv)})
	}
	e := moved
	if srv.list == nil {
		e = movedWithoutList
	}
	w.startAt(e, srv, w.freeAddress(srv))
}

// swap restarts two members at each other's addresses.
func (w *twins) swap() {
	a, b := w.victim(), pick(w.history, w.servers)
	if a == b {
		return
	}
	w.stop(a)
	w.stop(b)
	a.addr, b.addr = b.addr, a.addr
	for _, srv := range []*server{a, b} {
		w.traded.Store(srv.addr, true)
		for _, former := range w.addresses[srv.id] { // the leader exchanges the listed ones, which may be older
			w.traded.Store(former, true)
		}
		w.startAt(addressesSwapped, srv, srv.addr)
	}
}

func (w *twins) boot() {
	if len(w.discarded) > 0 {
		w.bootMachine(pick(w.history, w.discarded))
	}
}

func (w *twins) bootMachine(old *server) {
	if addr := w.freeAddress(old); addr == old.addr {
		w.startAt(bootedInPlace, old, addr)
	} else {
		w.startAt(bootedElsewhere, old, addr)
	}
}

// part divides the members into halves, and puts each discarded machine on the side that lacks its
// successor. Both sides then get the time to elect a leader, and to write.
func (w *twins) part() {
	if len(w.discarded) == 0 {
		return
	}
	var sides [2][]raft.ServerAddress
	for i, n := range w.rng.Perm(len(w.servers)) {
		srv, here, there := w.servers[n], &sides[i%2], &sides[1-i%2]
		*here = append(*here, raft.ServerAddress(srv.name))
		for _, old := range filter(w.discarded, func(old *server) bool { return old.id == srv.id }) {
			*there = append(*there, raft.ServerAddress(old.name))
			if !old.isUp && !w.oneIn(4) {
				w.bootMachine(old)
			}
		}
	}
	w.note(twinsParted, sides)
	w.network.Heal()
	w.network.Partition(sides[:]...)
	for range 3 {
		time.Sleep(2 * electionTimeout)
		w.writeAndCompare()
	}
	if w.oneIn(2) {
		w.heal()
	}
}

// snapshotAll leaves a slow call running. A follower's call may wait for a leader that can commit, and
// the later steps may be needed to get one.
func (w *twins) snapshotAll() {
	for _, r := range replicas(w.machines()) {
		f, done := r.Snapshot(), make(chan error, 1)
		w.runningSnapshots.Add(1)
		go func() {
			defer w.runningSnapshots.Add(-1)
			done <- f.Error()
		}()
		select {
		case err := <-done:
			if err == nil {
				w.note(snapshotTaken, r)
			}
		case <-time.After(10 * electionTimeout):
		}
	}
}

// checkSnapshotsEnded is for a settled cluster, in which no call has a reason to wait.
func (w *twins) checkSnapshotsEnded() error {
	if n := w.runningSnapshots.Load(); n > 0 {
		return fmt.Errorf("%d calls of Snapshot have not returned", n)
	}
	return nil
}

func (w *twins) transfer() {
	if leader, _ := w.leader(); leader != nil && leader.LeadershipTransfer().Error() == nil {
		w.note(transferred, leader)
	}
}

// gather does one step of the work that seats all members, with the same state, and returns
// nil when that is done. Moves may leave no majority for AddVoter. The members then return
// to the addresses in the newest log.
func (w *twins) gather() error {
	for range 4 {
		if leader, voters := w.leader(); leader != nil && w.write(leader) == nil {
			w.endSwaps(leader)
			if w.enlist(); len(filter(w.servers, leader.seats)) < len(w.servers) {
				return fmt.Errorf("the voters are %v", voters)
			}
			time.Sleep(electionTimeout) // lets the followers apply the write
			return w.disagreement(replicas(w.servers))
		}
	}
	w.keepIntruders()
	newest := withNewestLog(w.servers)
	for _, srv := range w.servers {
		if addr := newest.transport.addressOf(srv.id); addr != "" && addr != srv.addr {
			w.vacate(addr)
			w.startAt(movedBack, srv, addr)
		}
	}
	w.resetEarlyVoter(newest)
	return errors.New("no leader can commit")
}

// endSwaps gives a new address to a follower that stays at another member's listed address, where
// AddVoter can't list it. A leader records no swap with an empty server, or with a voter that it needs.
func (w *twins) endSwaps(leader *replica) {
	isDisplacing := func(srv *server) bool {
		return srv.run != leader && slices.ContainsFunc(leader.Status().Members, func(m raft.Member) bool {
			return m.Address == srv.addr && m.ID != srv.id
		})
	}
	if !slices.ContainsFunc(w.servers, isDisplacing) {
		return
	}
	time.Sleep(5 * electionTimeout)
	for _, srv := range filter(w.servers, isDisplacing) {
		w.startAt(swapEnded, srv, w.newAddress(srv.id))
	}
}

// keepIntruders makes a member of each discarded machine that the cluster has taken for one. A
// machine whose join list names the cluster can replace a silent member, like any copy, and so can one
// at the listed address. It may then be the only one with a write, so the operator can't do without it.
func (w *twins) keepIntruders() {
	newest := withNewestLog(w.machines())
	for i, srv := range w.servers {
		addr := newest.transport.addressOf(srv.id)
		intruder, _ := w.intruders.Load(addr)
		k := slices.IndexFunc(w.discarded, func(old *server) bool { return old.id == srv.id && (old.drive == intruder || old.addr == addr) })
		if k < 0 || srv.lastEntry().reaches(w.discarded[k].lastEntry()) {
			continue
		}
		w.stop(srv)
		w.servers[i], w.discarded[k] = w.discarded[k], srv
		w.vacate(addr)
		w.startAt(twinKept, w.servers[i], addr)
	}
}

// vacate moves the member that runs at an address, if there is one, to a new address.
func (w *twins) vacate(addr raft.ServerAddress) {
	for _, srv := range w.servers {
		if srv.isUp && srv.addr == addr {
			w.startAt(moved, srv, w.newAddress(srv.id))
		}
	}
}

func withNewestLog(servers []*server) *server {
	newest := servers[0]
	for _, srv := range servers {
		if srv.lastEntry().reaches(newest.lastEntry()) {
			newest = srv
		}
	}
	return newest
}

// resetEarlyVoter takes the manual's way out for a voter that is left with an empty joiner as its
// second voter, and has then lost the lead. The joiner votes only after a leader has admitted it,
// so it must start on an empty disk without JoinCluster. newest is the member with the newest log.
func (w *twins) resetEarlyVoter(newest *server) {
	srv := w.earlyVoter
	if !slices.Contains(w.servers, srv) || srv.hasLog() {
		return
	}
	voters := votersOf(newest.run.Raft)
	if len(voters) != 2 || !slices.Contains(voters, srv.id) || newest.run.State() == raft.Leader {
		return
	}
	w.earlyVoter = nil
	w.stop(srv)
	srv.drive = w.emptyDrive(w.lineage, srv.id)
	srv.list = nil
	w.startAt(joinerReset, srv, srv.addr)
}

// --- Machines and their addresses

func (w *twins) machines() []*server { return slices.Concat(w.servers, w.discarded) }

func positionIn(positions *sync.Map, d *drive) (p position, ok bool) {
	value, _ := positions.Load(d)
	p, ok = value.(position)
	return p, ok
}

func (w *twins) newAddress(id raft.ServerID) raft.ServerAddress {
	used := w.addresses[id]
	addr := raft.ServerAddress(fmt.Sprintf("%s.%d", used[0], len(used)))
	w.addresses[id] = append(used, addr)
	return addr
}

// freeAddress returns a new address, or one that srv's ID has had and no other machine occupies.
func (w *twins) freeAddress(srv *server) raft.ServerAddress {
	addr := pick(w.history, w.addresses[srv.id])
	if w.oneIn(2) || slices.ContainsFunc(w.machines(), func(other *server) bool {
		return other != srv && other.addr == addr && (other.isUp || slices.Contains(w.servers, other))
	}) {
		return w.newAddress(srv.id)
	}
	return addr
}

// joinList returns the addresses of srv and of the other members.
func (w *twins) joinList(srv *server) (list []raft.ServerAddress) {
	for _, member := range w.servers {
		if member.id == srv.id {
			member = srv
		}
		list = append(list, member.addr)
	}
	return list
}

// startAt restarts a machine at an address, and records the event e.
func (w *twins) startAt(e event, srv *server, addr raft.ServerAddress) {
	w.note(e, srv, addr)
	w.stop(srv)
	w.routes.CompareAndDelete(srv.addr, srv.transport)
	if srv.addr = addr; srv.list != nil {
		srv.list = w.joinList(srv)
	}
	w.start(srv)
}

// addressIn returns the address of a member, or "" if the configuration omits it.
func addressIn(c raft.Configuration, id raft.ServerID) raft.ServerAddress {
	if i := slices.IndexFunc(c.Servers, func(s raft.Server) bool { return s.ID == id }); i >= 0 {
		return c.Servers[i].Address
	}
	return ""
}

// addressOf returns the address at which the transport's server lists a member, or "".
func (t *transport) addressOf(id raft.ServerID) raft.ServerAddress {
	if r := t.owner.Load(); r != nil {
		return addressIn(r.GetConfiguration().Configuration(), id)
	}
	return ""
}

// isSearch reports whether the sender asks if the receiver is a member that has moved.
func (c *call) isSearch() bool {
	req, ok := c.request.(*raft.ForwardRequest)
	return ok && req.Kind == raft.ForwardStatus
}

// lastSnapshot describes the newest snapshot on the disk. The result is zero if there is none.
func (d *drive) lastSnapshot() raft.SnapshotMeta {
	if snapshots, _ := d.snaps.List(); len(snapshots) > 0 { // stores in memory do not fail
		return *snapshots[0]
	}
	return raft.SnapshotMeta{}
}

// lastEntry returns the last durable entry, which may be part of a snapshot.
func (d *drive) lastEntry() position {
	snapshot := d.lastSnapshot()
	last, _ := d.store.LastIndex()
	if e := new(raft.Log); last > snapshot.Index && d.store.GetLog(last, e) == nil && e.Term >= snapshot.Term {
		return position{e.Term, e.Index}
	}
	return position{snapshot.Term, snapshot.Index}
}
