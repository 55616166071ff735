package raft

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/logbase"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file aims the simulator's faults. A fault at a random time rarely falls into the few
// milliseconds after a vote, an election or a truncation, in which Raft's rules matter. So half of
// the seeds also watch for such moments, and follow some of them with a fault. Each seed has its
// own choice of both, because a cluster that gets every fault at every moment makes no progress.

// A moment is a change of a server's state that a fault can follow.
type moment int

const (
	atStart moment = iota
	atCandidacy
	atVote
	atElection
	atFirstCommit
	atCommit
	atAppend
	atTruncation
	atConfiguration
	atSnapshotArrival // from a leader or a client, and each further stage on its way to the FSM
	atNewSnapshot
	atTransfer
	moments
)

// aimer injects faults right after moments.
type aimer struct {
	*sim
	odds    [moments]float64   // the share of each kind of moment that a fault follows
	strikes []func(*simServer) // the seed's faults
	seen    map[ServerID]sighting

	reign    time.Duration // the mean time after which a leader is deposed; 0 for never
	compacts bool          // a new leader soon takes a snapshot, and no server keeps trailing entries
	echo     float64       // the share of requests that arrive once more, after some later moment

	stalled map[link]int // the number of stalls on each link
	held    []heldMessage
}

// sighting is a server's state after a step.
type sighting struct {
	life           int
	state          RaftState
	hardState      hardState
	last, snap     entryID
	commit, config uint64
	arrival        snapshotArrival
	isTransferring bool
}

// snapshotArrival says how far a snapshot from a leader or a client has got.
type snapshotArrival struct {
	isReceived, isStored, isFromClient, isReplacing bool

	pending entryID // the snapshot that is about to become the log's base
	stage   int     // the stage of a state replacement
}

// planAim gives half of the seeds aimed faults. It must be called before play.
func (s *sim) planAim() {
	if s.seed%4 != 1 && s.seed%4 != 2 {
		return
	}
	a := &aimer{sim: s, seen: map[ServerID]sighting{}, stalled: map[link]int{}}
	a.drawOdds()
	a.drawStrikes()
	a.adjustPlan()
	s.aimer, s.intercept = a, a.intercept
	s.in(0, a.showMercy)
}

func (a *aimer) drawOdds() {
	for m := range moments {
		a.odds[m] = []float64{0, 0.15, 0.5}[a.rng.IntN(3)]
	}
	a.odds[atElection] = max(a.odds[atElection], 0.15)
	// These two are far more frequent than the others.
	a.odds[atCommit] /= 4
	a.odds[atAppend] /= 4
	a.echo = []float64{0, 0.05, 0.2}[a.rng.IntN(3)]
	a.reign = []time.Duration{0, 2, 5, 15}[a.rng.IntN(4)] * (a.plan.sync + a.plan.latency + time.Millisecond)
	a.compacts = a.rng.IntN(3) == 0
}

// adjustPlan favors clusters in which an aimed fault can do harm, and thins out the random faults.
func (a *aimer) adjustPlan() {
	p := &a.plan
	p.size = max(p.size, 3)
	p.keepsMembers = a.rng.IntN(3) == 0
	p.faultGap *= time.Duration(1 + a.rng.IntN(8))
	p.leases = p.leases && a.rng.IntN(2) == 0 // Only clocks without leases may jump.
	for i, sv := range a.servers {
		sv.idle = i >= p.size
		sv.conf.LeaseReads = sv.conf.LeaseReads && p.leases
		if a.rng.IntN(2) == 0 {
			sv.conf.MaxAppendEntries = 1
		}
		if a.compacts {
			sv.conf.TrailingLogs = 0
		}
	}
	a.ordered = a.hasLegacyEnd
}

// hasLegacyEnd reports whether a link has the model of hashicorp/raft at one end, which relies on
// the order of messages.
func (a *aimer) hasLegacyEnd(from, to ServerID) bool {
	return a.peers[from] != nil || a.peers[to] != nil
}

func sight(n *simNode) sighting {
	r := n.raft
	is := sighting{
		life: n.life, state: r.state, hardState: r.hardState, last: r.log.last, snap: r.log.snapshotEnd,
		commit: r.commit, config: r.configs.latest().index, isTransferring: r.leadership != nil && r.leadership.transfer.isRunning(),
	}
	is.arrival.isFromClient, is.arrival.pending = r.isRestoringUserSnapshot, r.fsmWork.pendingSnapshotEnd()
	if in := r.incomingSnapshot; in != nil {
		is.arrival.isReceived, is.arrival.isStored = true, in.isStored
	}
	if w := r.historyGuard.stateReplacement; w != nil {
		is.arrival.isReplacing, is.arrival.stage = true, int(w.stage)
	}
	return is
}

// momentBetween returns the most telling change that a node's last step has made.
func momentBetween(was, is sighting, r *node) (m moment, ok bool) {
	switch leads := is.state == Leader; {
	case is.life != was.life:
		return atStart, true
	case leads && was.state != Leader:
		return atElection, true
	case is.hardState != was.hardState && is.state == Candidate:
		return atCandidacy, true
	case is.hardState != was.hardState && is.hardState.vote != serverRef{}:
		return atVote, true
	case is.arrival != was.arrival && is.arrival != snapshotArrival{}:
		return atSnapshotArrival, true
	case is.snap != was.snap:
		return atNewSnapshot, true
	case is.last != was.last && !r.log.contains(was.last):
		return atTruncation, true
	case is.config != was.config:
		return atConfiguration, true
	case is.isTransferring && !was.isTransferring:
		return atTransfer, true
	case leads && was.commit < r.leadership.firstIndexOfTerm && is.commit >= r.leadership.firstIndexOfTerm:
		return atFirstCommit, true
	case leads && is.commit != was.commit:
		return atCommit, true
	}
	return atAppend, is.last != was.last
}

// watch is called after each step of a node.
func (a *aimer) watch(n *simNode) {
	was, is, sv := a.seen[n.id], sight(n), a.server(n.id)
	a.seen[n.id] = is
	m, ok := momentBetween(was, is, n.raft)
	if !ok {
		return
	}
	if a.rng.Float64() < a.odds[m] {
		a.strikeSoon(sv)
	}
	switch {
	case m == atElection && a.reign > 0:
		a.limitReign(sv)
	case m == atFirstCommit && a.compacts:
		a.mendIn(a.around(2*a.plan.apply), func() {
			if !a.pauses[sv.id] {
				a.snapshot(sv)
			}
		})
	}
}

// strikeSoon lets a fault hit the server, or at times a leader: at once, or within about two writes
// and a round trip.
func (a *aimer) strikeSoon(sv *simServer) {
	var wait time.Duration
	if a.rng.IntN(2) == 0 {
		wait = a.upTo(2*a.plan.sync + 2*a.plan.latency)
	}
	a.mendIn(wait, func() {
		if a.rng.IntN(4) == 0 {
			sv = a.anyLeader()
		}
		if sv.node != nil && a.up(sv) {
			a.count("aimed fault")
			a.strikes[a.rng.IntN(len(a.strikes))](sv)
		}
	})
}

func (a *aimer) upTo(d time.Duration) time.Duration { return time.Duration(a.rng.Int64N(int64(d))) }

// limitReign may give a new leader the held messages of earlier terms, and deposes it soon. It goes
// on taking writes meanwhile, so the logs diverge in almost every term.
func (a *aimer) limitReign(sv *simServer) {
	l := sv.node.raft.leadership
	if a.rng.IntN(2) == 0 {
		a.endStalls()
		a.releaseHeld()
	}
	a.mendIn(a.upTo(2*a.reign), func() {
		if !a.up(sv) || sv.node.raft.leadership != l {
			return
		}
		a.tracef("# depose %s\n", sv.id)
		a.endStalls()
		a.stallFor(sv, 2*a.while())
		a.writeBurst(sv)
		a.mendIn(a.around(2*a.reign), func() { a.poke(sv) })
	})
}

// showMercy mends all links whenever no election has succeeded for long. Fruitless campaigns would
// otherwise use up most of the steps.
func (a *aimer) showMercy() {
	patience := 10*(a.plan.sync+a.plan.latency) + 20*time.Millisecond
	if a.plan.leases {
		patience += 200 * time.Millisecond
	}
	terms := len(a.check.leaders)
	a.mendIn(patience, func() {
		if a.leader() == nil && len(a.check.leaders) == terms {
			a.tracef("# mend all\n")
			a.endStalls()
			clear(a.cut)
		}
		a.showMercy()
	})
}

// stop ends all aimed faults.
func (a *aimer) stop() {
	a.sim.aimer, a.sim.intercept = nil, nil
	a.endStalls()
	a.releaseHeld()
	for _, n := range a.nodes {
		n.disk.readErr = nil
	}
}

// drawStrikes chooses about half of the faults. Those that are listed repeatedly are more frequent.
func (a *aimer) drawStrikes() {
	all := []func(*simServer){
		a.stall, a.stall, a.stall, a.poke, a.poke, a.raiseRival, a.raiseRival, a.bounce, a.crashInWrite, a.shutDown,
		a.compactBehind, a.compactBehind, a.freeze, a.hangDisk, a.hangFSM, a.failWrites, a.failReads, func(*simServer) { a.releaseHeld() },
	}
	for len(a.strikes) < 2 {
		a.strikes = slices.DeleteFunc(slices.Clone(all), func(func(*simServer)) bool { return a.rng.IntN(2) == 0 })
	}
}

// This section has the faults that are aimed at a server. Most are brief, and many let the other
// servers elect a leader at once, while the messages of the old term are still under way.

// briefly returns a duration that is often shorter than an election timeout.
func (a *aimer) briefly() time.Duration { return a.while() >> (2 * a.rng.IntN(4)) }

// --- Processes

func (a *aimer) bounce(sv *simServer) {
	a.crash(sv)
	a.restartIn(sv, a.briefly()/4)
}

func (a *aimer) crashInWrite(sv *simServer) { sv.crashIn = 1 + a.rng.IntN(3) }

func (a *aimer) shutDown(sv *simServer) {
	a.tracef("# shut down %s\n", sv.id)
	sv.node.step(stopEvent{})
}

// freeze pauses a server. The clients that have waited for it call as soon as it runs again.
func (a *aimer) freeze(sv *simServer) {
	a.tracef("# pause %s\n", sv.id)
	sv.node.pause()
	a.mendIn(a.briefly(), func() {
		a.tracef("# resume %s\n", sv.id)
		sv.node.resume()
		a.poke(sv)
	})
	a.hurryElection(sv)
}

// poke makes a burst of calls: on the given server, and on each that takes itself for the leader.
func (a *aimer) poke(subject *simServer) {
	write := func(sv *simServer) { a.write(sv, func(error) {}) }
	for _, sv := range a.servers {
		for _, call := range []func(*simServer){a.read, a.callAnywhere, a.change, write, a.snapshot, a.read} {
			isReady := sv.node != nil && a.up(sv) && !a.pauses[sv.id]
			if isReady && (sv == subject || sv.node.raft.state == Leader) && a.rng.IntN(2) == 0 {
				call(sv)
			}
		}
	}
}

// writeBurst makes a few writes at once, or at times so many that the next leader's snapshot ends
// among them.
func (a *aimer) writeBurst(sv *simServer) {
	for range a.rng.IntN([]int{6, 6, 30}[a.rng.IntN(3)]) {
		a.write(sv, func(error) {})
	}
}

// --- Disks and FSMs

func (a *aimer) hangDisk(sv *simServer) {
	a.hang(sv, a.briefly())
	a.hurryElection(sv)
}

func (a *aimer) hangFSM(sv *simServer) {
	a.holdFSM(sv)
	if lead := a.anyLeader(); lead.node != nil && a.rng.IntN(2) == 0 {
		a.stall(lead)
	}
}

// failWrites lets one kind of write fail for a while, also those to the StableStore.
func (a *aimer) failWrites(sv *simServer) {
	op := []string{"set", "set", "store", "delete", "close"}[a.rng.IntN(5)]
	a.tracef("# fill the disk of %s for %s\n", sv.id, op)
	sv.full[op] = true
	a.mendIn(a.briefly(), func() { delete(sv.full, op) })
}

// failReads keeps a server from reading its log for a while, or until it restarts.
func (a *aimer) failReads(sv *simServer) {
	a.tracef("# %s can't read its log\n", sv.id)
	disk := sv.node.disk
	sv.node.raft.log.trimTo(0)
	disk.readErr = syscall.EMFILE
	a.mendIn(a.briefly(), func() { disk.readErr = nil })
}

// compactBehind lets the leader compact entries that a follower has stored, but whose
// acknowledgements are lost. The follower then gets a snapshot that ends within its log.
func (a *aimer) compactBehind(follower *simServer) {
	lead := a.leader()
	if lead == nil || lead.node == nil || a.pauses[lead.id] {
		return
	}
	if follower == lead {
		follower = a.servers[a.rng.IntN(len(a.servers))]
	}
	back, roundTrip := link{follower.id, lead.id}, 2*a.plan.latency+a.plan.sync+a.plan.apply
	a.tracef("# cut %v\n", back)
	a.cut[back] = true
	if follower.node != nil && a.up(follower) {
		follower.node.holdFSM = true // It would not even look at a snapshot of what it has applied.
		a.mendIn(a.around(3*slowLossNotice), follower.node.release)
	}
	a.writeBurst(lead)
	a.mendIn(a.around(2*roundTrip), func() {
		if !a.pauses[lead.id] {
			a.snapshot(lead)
		}
		a.writeBurst(lead)
	})
	a.mendIn(a.around(5*roundTrip), func() { delete(a.cut, back) })
}

// --- Messages

type heldMessage struct {
	link
	arrive func()
}

// stall holds back the messages between a server, perhaps with a friend, and the others. Unlike a
// cut, it catches those under way, tells the sender nothing, and may deliver them later.
func (a *aimer) stall(sv *simServer) { a.stallFor(sv, a.briefly()) }

func (a *aimer) stallFor(sv *simServer, d time.Duration) {
	links, stalled := a.drawLinks(sv), a.stalled // endStalls may replace the map
	a.tracef("# stall %v\n", links)
	for _, l := range links {
		stalled[l]++
	}
	a.mendIn(d, func() {
		a.tracef("# unstall %v\n", links)
		for _, l := range links {
			stalled[l]--
		}
		if a.rng.IntN(4) == 0 {
			a.releaseHeld()
		}
	})
	a.hurryElection(sv)
}

// drawLinks returns the links from a server and perhaps a friend, those to them, or usually both.
func (a *aimer) drawLinks(sv *simServer) (links []link) {
	friend, ways := sv, a.rng.IntN(5)
	if a.rng.IntN(3) == 0 {
		friend = a.servers[a.rng.IntN(len(a.servers))]
	}
	for _, inside := range []*simServer{sv, friend} {
		for _, outside := range a.servers {
			if outside == sv || outside == friend || a.hasLegacyEnd(inside.id, outside.id) {
				continue
			}
			if ways != 0 {
				links = append(links, link{inside.id, outside.id})
			}
			if ways != 1 {
				links = append(links, link{outside.id, inside.id})
			}
		}
	}
	return links
}

// endStalls lets new messages pass. The held ones stay held.
func (a *aimer) endStalls() { a.stalled = map[link]int{} }

// intercept delivers a message unless its link is stalled, and holds a copy of some requests.
func (a *aimer) intercept(l link, msg any, arrive func()) {
	if a.stalled[l] > 0 {
		a.held = append(a.held, heldMessage{l, arrive})
		return
	}
	if isWorthAnEcho(msg) && !a.hasLegacyEnd(l.from, l.to) && a.rng.Float64() < a.echo {
		a.held = append(a.held, heldMessage{l, arrive})
	}
	arrive()
}

func isWorthAnEcho(msg any) bool {
	switch req := msg.(type) {
	case *AppendEntriesRequest:
		return !isHeartbeat(req)
	case *RequestVoteRequest, *InstallSnapshotRequest, *TimeoutNowRequest:
		return true
	}
	return false
}

// releaseHeld delivers most of the held messages whose links work again, and loses the rest.
func (a *aimer) releaseHeld() {
	a.held = slices.DeleteFunc(a.held, func(m heldMessage) bool {
		if a.stalled[m.link] > 0 {
			return false
		}
		if a.rng.IntN(4) > 0 {
			a.in(a.around(a.plan.latency), m.arrive)
		}
		return true
	})
}

// --- Clocks

// hurryElection usually lets the clocks of all other servers jump beyond their timeouts. The
// election then costs few steps, and overtakes messages.
func (a *aimer) hurryElection(except *simServer) {
	if a.rng.IntN(8) == 0 {
		return
	}
	first := a.servers[a.rng.IntN(len(a.servers))]
	for _, sv := range a.servers {
		switch timeout := sv.conf.HeartbeatTimeout; sv {
		case except:
		case first:
			a.jump(sv, 2*timeout)
		default:
			a.jump(sv, timeout+a.upTo(timeout))
		}
	}
}

// raiseRival lets another server campaign, just as the given one gives up on its leader.
func (a *aimer) raiseRival(sv *simServer) {
	rival := a.servers[a.rng.IntN(len(a.servers))]
	a.jump(rival, 2*rival.conf.ElectionTimeout)
	a.jump(sv, sv.conf.HeartbeatTimeout)
}

// jump puts a server's clock forward, unless the cluster has leases. Only they depend on clocks.
func (a *aimer) jump(sv *simServer, d time.Duration) {
	if a.plan.leases || sv.node == nil || !a.up(sv) {
		return
	}
	a.tracef("# the clock of %s jumps by %v\n", sv.id, d)
	sv.node.skew += d
	sv.node.wakeAt = time.Time{}
	sv.node.pumpTimer()
}

// --- Episodes

// This section gives the simulator episodes: histories that brief random faults do not produce, or
// beside which Raft would promise nothing. An episode begins once the cluster has settled, and
// draws its details from the seed. The checker sees each step, and the cluster must settle again.
// It also adds Raft.Restore and groups with a Coordinator to the simulator.
//
// Groups, and clusters with the model of hashicorp/raft, play no episodes. An episode leaves out
// what the manual lists as a limit or a way to lose a write, such as a second vote of a new disk in
// one term, a recovery with unequal lists, or two voters whose entries get lost.

// planEpisode chooses the seed's episode. A mixed cluster has none, because the model of
// hashicorp/raft lacks the rules that episodes test.
func (s *sim) planEpisode() {
	if s.plan.mixed {
		return
	}
	episodes := []func(){s.deposeUnnoticed, s.replaceDisk, s.lastingFaults, s.recoverSurvivors, s.mergeLoneServer, s.refuseDuringSnapshot}
	if i := int(s.seed % 7); i < len(episodes) {
		s.episode = episodes[i]
	}
	if s.seed%7 == 1 {
		s.episode = func() {
			if s.seed%21 != 1 {
				s.replaceDisk()
				s.settle()
				s.removeExtraVoter()
				s.settle()
			}
			for range 3 {
				s.electAfterLostDisk()
				s.settle()
			}
		}
	}
	// A wrong list stays in force only if no membership change or snapshot follows it. So some
	// clusters have no history before their episode.
	if s.episode != nil && s.seed%4 == 0 {
		s.limit = 0
	}
	if s.episode == nil {
		s.episode = s.losePackets
	}
}

// playEpisode stops the servers that are no members, brings the cluster to three or five voters,
// and plays the episode.
func (s *sim) playEpisode() {
	s.tracef("# episode\n")
	// A leader that has moved without a join list, or without followers, keeps its former address from
	// any new member, until an operator gives it the new one.
	if sv := s.leader(); sv.node.raft.moves.isUnlisted() && (!sv.node.hasJoinList || len(sv.node.raft.leadership.members.peers) == 0) {
		s.changeAndSettle(AddVoter, sv)
	}
	members := s.viewOf(s.leader()).config.config
	for _, sv := range s.servers {
		if _, ok := members.find(sv.id); !ok {
			s.retire(sv)
		}
	}
	for _, sv := range s.servers {
		if voters := s.voters(); !slices.Contains(voters, sv) && (len(voters) < 3 || len(voters) == 4) {
			s.start(sv)
			s.changeAndSettle(AddVoter, sv)
		}
	}
	s.episode()
	s.settle()
}

// retire stops a server until an episode starts it.
func (s *sim) retire(sv *simServer) {
	s.crash(sv)
	sv.idle = true
}

// voters returns the voters of a settled cluster: the leader, and then the others in random order.
func (s *sim) voters() []*simServer {
	lead := s.leader()
	all := []*simServer{lead}
	for _, id := range lead.node.raft.leadership.members.votersWithout(lead.id) {
		all = slices.Insert(all, 1+s.rng.IntN(len(all)), s.server(id))
	}
	return all
}

// runUntil runs the cluster for at most d, and reports whether the condition came true.
func (s *sim) runUntil(d time.Duration, isMet func() bool) bool {
	isOver := false
	s.in(d, func() { isOver = true })
	for !isMet() {
		if isOver || !s.tick() {
			return false
		}
	}
	return true
}

func (s *sim) runFor(d time.Duration) { s.runUntil(d, func() bool { return false }) }

// crashBriefly crashes one of the given servers if it runs, and restarts it after a while.
func (s *sim) crashBriefly(among []*simServer) {
	if sv := among[s.rng.IntN(len(among))]; s.up(sv) {
		s.crash(sv)
		s.restartIn(sv, s.while())
	}
}

// settle ends the random faults of messages, and fails unless the cluster converges.
func (s *sim) settle() {
	s.isNoisy = false
	if err := s.converge(); err != nil {
		breakf("%v", err)
	}
}

// changeAndSettle repeats a membership change until it succeeds.
func (s *sim) changeAndSettle(command ConfigurationChangeCommand, sv *simServer) {
	for range 10 {
		s.tracef("# %v %s\n", command, sv.id)
		f := newLogFuture(Log{})
		s.leader().node.step(&membershipCall{change: membershipChange{command, sv.id, sv.node.addr, 0}, future: f})
		isDone := s.runUntil(time.Minute, f.set.Load)
		if s.settle(); isDone && f.err == nil {
			return
		}
		s.runFor(100 * time.Millisecond)
		s.settle()
	}
	breakf("%v %s keeps failing in a healthy cluster", command, sv.id)
}

// slowDown gives a server timeouts of one second, with which a minute takes few steps.
func (s *sim) slowDown(sv *simServer) {
	c := sv.conf
	c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout = time.Second, time.Second, time.Second
	c.CommitTimeout, c.SnapshotInterval = time.Second/2, 5*time.Second
	if s.up(sv) {
		sv.node.reload(*c)
	}
}

// separate cuts the links between the given servers and the others, and mends all other links.
func (s *sim) separate(side ...*simServer) {
	for _, a := range s.servers {
		for _, b := range s.servers {
			s.cut[link{a.id, b.id}] = slices.Contains(side, a) != slices.Contains(side, b)
		}
	}
}

// writeWithin reports whether the latest leader acknowledges a write within d.
func (s *sim) writeWithin(d time.Duration) (isWritten bool) {
	for i := 0; i < 5 && !isWritten; i++ {
		if lead := s.leader(); lead != nil {
			s.write(lead, func(err error) { isWritten = isWritten || err == nil })
		}
		s.runUntil(d/5, func() bool { return isWritten })
	}
	return isWritten
}

// readOften sends a server several reads per round trip, so that their rounds overlap.
func (s *sim) readOften(sv *simServer) {
	for i := 0; i < 6 && s.up(sv); i++ {
		s.read(sv)
		if l := sv.node.raft.leadership; l != nil && l.reads.round > l.reads.heartbeatRound {
			s.count("overlapping read")
		}
		s.runFor(s.around(s.plan.latency / 2))
	}
}

// deposeUnnoticed cuts off a distant leader with long timeouts, while the majority elects another
// and writes. The old leader must then confirm no read (R14). Nor may it commit when one of that
// majority comes over to its side with a new disk (R30).
func (s *sim) deposeUnnoticed() {
	// A leader remembers its shortest round trips, so only a new one finds its followers distant.
	s.plan.latency = 8 * time.Millisecond
	former := s.leader()
	s.crash(former)
	s.start(former)
	s.settle()
	voters := s.voters()
	old, minority, majority := voters[0], voters[:len(voters)/2], voters[len(voters)/2:]
	if !s.runUntil(10*time.Second, func() bool { return s.hearsAll(old) }) {
		return
	}
	s.readOften(old)
	s.slowDown(old)
	s.separate(minority...)
	defer s.separate()

	// A leader suspends a voter only if it has heard from the others within its HeartbeatTimeout.
	// Later Raft promises nothing, so the limits below add up to less than that.
	hasSuccessor := func() bool { return slices.Contains(majority, s.leader()) }
	if !s.runUntil(450*time.Millisecond, hasSuccessor) || !s.writeWithin(150*time.Millisecond) {
		return
	}
	s.readOften(old)
	sv := majority[s.rng.IntN(len(majority))]
	s.loseDisk(sv)
	term := sv.forgets.term
	sv.forgets.term = 0 // The library itself must cope with the forgotten term.
	s.separate(append(slices.Clone(minority), sv)...)
	s.start(sv)
	s.count("new disk beside a deposed leader")
	s.write(old, func(error) {})
	s.runFor(250 * time.Millisecond)
	sv.forgets.term = term
}

// hearsAll reports whether a leader has just heard from every member. Even in a settled cluster,
// a member's answers may still queue behind one that a fault has delayed.
func (s *sim) hearsAll(sv *simServer) bool {
	r := sv.node.raft
	isOverdue := func(p *peer) bool { return r.now.Sub(p.contact.at) > 100*time.Millisecond }
	return r != nil && r.leadership != nil && !slices.ContainsFunc(r.leadership.members.peers, isOverdue)
}

// lastingFaults gives one or two voters a fault that outlasts the library's thresholds of ten
// seconds or of a minute. If the others are a majority, they must take writes meanwhile.
func (s *sim) lastingFaults() {
	voters := s.voters()
	for _, sv := range s.servers {
		s.slowDown(sv)
	}
	faulty := voters[s.rng.IntN(2):][:1+s.rng.IntN(2)]
	var kinds []string
	for _, sv := range faulty {
		kinds = append(kinds, s.beginLastingFault(sv))
	}
	length := []time.Duration{13, 13, 13, 25, 75}[s.rng.IntN(5)] * time.Second
	s.count("lasting fault")
	s.isNoisy = true
	healthy := slices.DeleteFunc(slices.Clone(voters), func(sv *simServer) bool { return slices.Contains(faulty, sv) })
	for range 12 {
		if s.rng.IntN(16) == 0 {
			s.crashBriefly(healthy)
		}
		if sv := s.anyLeader(); s.up(sv) {
			s.read(sv)
			s.write(sv, func(error) {})
		}
		s.runFor(length / 12)
	}
	s.isNoisy = false
	// Beside another voter that disturbs elections, one that loses entries can be elected again and
	// again, so the manual says to stop it.
	if i := slices.Index(kinds, "loss of entries"); i >= 0 && len(kinds) == 2 && (kinds[1-i] == kinds[i] || kinds[1-i] == "one-way cut") {
		s.retire(faulty[i])
	}
	patience := 30 * time.Second
	if slices.Contains(kinds, "loss of entries") {
		patience += 15 * time.Second // a leader that has missed an acknowledgement waits twice
	}
	if len(healthy) >= quorumSize(len(voters)) && !s.writeWithin(patience) {
		breakf("a healthy majority commits nothing")
	}
	s.separate()
	s.refuses = s.forgotten
	for _, sv := range faulty {
		clear(sv.full)
		sv.node.release()
		s.start(sv)
	}
}

func (s *sim) beginLastingFault(sv *simServer) (kind string) {
	kind = []string{"crash", "cut", "one-way cut", "full disk", "hung disk", "loss of entries"}[s.rng.IntN(6)]
	s.tracef("# %s has a lasting %s\n", sv.id, kind)
	switch kind {
	case "crash":
		s.retire(sv)
	case "cut", "one-way cut":
		for _, other := range s.servers {
			s.cut[link{other.id, sv.id}] = true
			if kind == "cut" {
				s.cut[link{sv.id, other.id}] = true
			}
		}
	case "full disk":
		sv.full["store"] = true
	case "hung disk":
		sv.node.holdDisk = true
	case "loss of entries":
		refuses := s.refuses
		s.refuses = func(to ServerID, cmd any) bool {
			m, ok := cmd.(*AppendEntriesRequest)
			return ok && len(m.Entries) > 0 && (to == sv.id || ServerID(m.ID) == sv.id) || refuses(to, cmd)
		}
	}
	return kind
}

// In the following episodes an operator replaces, bootstraps or recovers a disk.

// offline works on the disk of a stopped server, without faults and unseen by the checker.
func (s *sim) offline(sv *simServer, work func(*simDisk) error) {
	d := sv.node.disk
	fail, watch := d.fail, d.watch
	d.fail, d.watch = nil, nil
	if err := work(d); err != nil {
		breakf("the operator's work on %s fails: %v", sv.id, err)
	}
	d.fail, d.watch = fail, watch
	s.check.books[sv.id].term = d.numbers[string(keyCurrentTerm)]
}

func simList(voters ...*simServer) (c Configuration) {
	for _, sv := range voters {
		c.Servers = append(c.Servers, Server{Voter, sv.id, sv.node.addr})
	}
	return c
}

func (s *sim) bootstrapWith(sv *simServer, c Configuration) {
	s.tracef("# bootstrap %s with %v\n", sv.id, c)
	s.check.hasSeveralLists = true
	s.offline(sv, func(d *simDisk) error { return BootstrapCluster(sv.conf, d, d, d, simTransport{sv.node}, c) })
}

// replaceDisk gives a voter a new disk with no list, the right one, only itself, or one voter too
// many. Once the voter has caught up it is cut off, and must not lead (R43). The leader must
// correct its list (R44).
//
// Until then Raft promises nothing if the voter stands or votes, so beforeStep and forgotten keep
// it from that.
func (s *sim) replaceDisk() {
	s.count("new disk of a member")
	s.isNoisy = true
	voters := s.voters()
	sv, list := voters[1], s.viewOf(voters[0]).config.config.Clone()
	s.write(voters[0], func(error) {})
	s.runFor(s.around(2*s.plan.latency + s.plan.sync))
	s.loseDisk(sv)
	switch s.rng.IntN(4) {
	case 0:
		s.bootstrapWith(sv, list)
	case 1:
		s.bootstrapWith(sv, simList(sv))
	case 2:
		if i := slices.IndexFunc(s.servers, func(o *simServer) bool { return o.idle && o != sv }); i >= 0 {
			s.extraVoter = s.servers[i]
			s.bootstrapWith(sv, simList(append(voters, s.extraVoter)...))
		}
	}
	s.start(sv)
	s.write(voters[0], func(error) {})
	s.runUntil(time.Second, func() bool { return sv.node.disk.lastID().atLeast(sv.forgets.last) })
	s.separate(sv)
	if s.rng.IntN(2) == 0 {
		s.crash(sv)
		s.start(sv)
	}
	s.runFor(300 * time.Millisecond)
	s.separate()
}

// electAfterLostDisk lets a minority miss a write, and one of the others lose its disk. That server
// then votes freely, whether it is empty or a leader has begun to refill it. The servers that have
// the write meet faults of their own, and a witness decides whether the write may be lost (R49).
func (s *sim) electAfterLostDisk() {
	voters := s.voters()
	lead, sv := voters[0], voters[1]
	hasWrite, lacksWrite := voters[:len(voters)/2+1], voters[len(voters)/2+1:]
	s.separate(lacksWrite...)
	defer s.separate()
	for range 1 + s.rng.IntN(4) {
		if !s.writeWithin(time.Second) || s.leader() != lead {
			return
		}
	}
	s.watchElections()
	s.loseDisk(sv)
	sv.forgets.last = entryID{}
	if s.rng.IntN(4) == 0 {
		s.bootstrapWith(sv, s.viewOf(lead).config.config)
	}
	missed, isRefilled := lead.node.raft.commit, s.rng.IntN(3) > 0
	hasCopied := func() bool { return sv.node.disk.lastID().index > 1 }
	refuses := s.refuses
	if isRefilled { // The leader's last entries don't arrive.
		s.refuses = func(to ServerID, cmd any) bool {
			m, ok := cmd.(*AppendEntriesRequest)
			return ok && to == sv.id && len(m.Entries) > 0 && m.PrevLogEntry < missed && lastIndexIn(m) >= missed || refuses(to, cmd)
		}
		s.start(sv)
		s.runUntil(time.Second/2, hasCopied)
	}
	switch s.rng.IntN(3) {
	case 0: // a fast failover
		s.start(sv)
		s.crash(lead)
	case 1:
		s.crash(sv)
		if isRefilled && hasCopied() && sv.node.disk.lastID().index < missed {
			s.count("restart during a refill")
		}
		fallthrough
	default:
		for _, other := range voters {
			if other != sv {
				s.retire(other)
			}
		}
		s.runFor(s.around(time.Second / 2))
	}
	s.refuses = refuses
	if s.up(sv) && sv.node.raft.log.last.index < sv.node.raft.lostDiskGuard.heard.index {
		s.count("voter that lacks a heard commit index")
	}
	s.separate()
	s.isNoisy = s.rng.IntN(4) == 0
	for _, other := range voters {
		if other != sv && slices.Contains(hasWrite, other) {
			s.hinder(other)
		} else {
			s.start(other)
		}
	}
	isHeld := func(o *simServer) bool { return s.up(o) && o.node.raft.lostDiskGuard.heldBy != "" }
	if s.runUntil(time.Second, func() bool { return slices.ContainsFunc(voters, isHeld) }) {
		s.count("election held by a voter that is ahead")
	}
	s.runFor(s.around(2 * time.Second))
	s.isNoisy = false
	s.separate()
	for _, other := range voters {
		clear(other.full)
		s.start(other)
	}
}

// hinder makes it hard for a server to be elected. It may stay down.
func (s *sim) hinder(sv *simServer) {
	fault := s.rng.IntN(8)
	if fault == 0 {
		// This fault must end too. Without pre-votes, a quicker voter that does not reach this server
		// can raise the term before each of its campaigns, as in any Raft.
		c, before := sv.conf, *sv.conf
		s.slowDown(sv)
		s.in(30*time.Second, func() {
			c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout = before.HeartbeatTimeout, before.ElectionTimeout, before.LeaderLeaseTimeout
			if s.up(sv) {
				sv.node.reload(*c)
			}
		})
	}
	if fault != 1 {
		s.in(s.around(sv.conf.HeartbeatTimeout/2), func() { s.start(sv) })
	}
	switch fault {
	case 2:
		sv.full["store"], sv.full["set"] = true, true
	case 3: // It answers, but its own requests get lost.
		refuses, end := s.refuses, s.now.Add(3*time.Second)
		s.refuses = func(to ServerID, cmd any) bool {
			return s.now.Before(end) && ServerID(cmd.(WithRPCHeader).GetRPCHeader().ID) == sv.id || refuses(to, cmd)
		}
	case 4: // It starts twice.
		s.in(sv.conf.HeartbeatTimeout, func() { s.crash(sv) })
		s.restartIn(sv, s.around(time.Second))
	}
}

// removeExtraVoter corrects the list of a member that was elected before a leader could do so, as the
// manual tells an operator to.
func (s *sim) removeExtraVoter() {
	if lead := s.leader(); lead != nil && s.extraVoter != nil && s.viewOf(lead).config.config.isVoter(s.extraVoter.id) {
		s.tracef("# remove the extra voter %s\n", s.extraVoter.id)
		lead.node.step(&membershipCall{change: membershipChange{command: RemoveServer, server: s.extraVoter.id}, future: newLogFuture(Log{})})
	}
}

// overwriteLists has the leader add itself again, as the manual tells an operator to, if the member
// with the extra voter also lists another address for a third. The leader then corrects nothing.
func (s *sim) overwriteLists() {
	lead := s.leader()
	if lead == nil || s.extraVoter == nil {
		return
	}
	right := s.viewOf(lead).config.config
	hasOtherAddress := func(m Server) bool { return right.isVoter(m.ID) && right.addressOf(m.ID) != m.Address }
	for _, sv := range s.servers {
		if !right.isVoter(sv.id) || !s.up(sv) {
			continue
		}
		if list := s.viewOf(sv).config.config; list.isVoter(s.extraVoter.id) && slices.ContainsFunc(list.Servers, hasOtherAddress) {
			s.tracef("# overwrite the list of %s\n", sv.id)
			again := membershipChange{command: AddVoter, server: lead.id, address: right.addressOf(lead.id)}
			lead.node.step(&membershipCall{change: again, future: newLogFuture(Log{})})
			return
		}
	}
}

// mergeLoneServer adds a server that was bootstrapped alone and leads itself (R24). Its terms and
// entries are those of another cluster, so the checker sees it only once it has joined.
func (s *sim) mergeLoneServer() {
	i := slices.IndexFunc(s.servers, func(sv *simServer) bool { return sv.idle && !sv.isVault })
	if i < 0 {
		return
	}
	s.count("separate bootstrap")
	sv := s.servers[i]
	s.loseDisk(sv)
	sv.forgets.term, sv.forgets.last = 0, entryID{}
	sv.conf.SnapshotThreshold = 1000 // A snapshot might hold commands, and would prevent the merge.
	s.bootstrapWith(sv, simList(sv))
	d := sv.node.disk
	sv.isApart, d.watch = true, nil
	s.start(sv)
	s.runUntil(time.Second, func() bool { return sv.node.raft.commit >= bootstrapEntries })
	s.settle()
	s.isNoisy = true
	s.changeAndSettle(AddNonvoter, sv)
	b := s.check.open(sv.id, d)
	sv.isApart, b.term = false, d.numbers[string(keyCurrentTerm)]
	s.check.step(sv.node.view())
	s.changeAndSettle(AddVoter, sv)
}

// recoverSurvivors stops the cluster, recovers one, some or all voters with one list, and adds
// another voter again, with a new disk. The cluster is at rest before, because a recovery may
// otherwise lose acknowledged writes and commit refused ones.
func (s *sim) recoverSurvivors() {
	voters := s.voters()
	slices.Reverse(voters)
	// A simVault can't restore the snapshot that it lists.
	voters = slices.DeleteFunc(voters, func(sv *simServer) bool { return sv.isVault })
	if len(voters) == 0 {
		return
	}
	s.count("recovery")
	s.runUntil(time.Second, func() bool { return !slices.ContainsFunc(voters, s.isStoring) })
	for _, sv := range s.servers {
		s.retire(sv)
	}
	s.runFor(time.Minute) // The messages in flight are lost.
	n := keepMostComplete(voters[:1+s.rng.IntN(len(voters))])
	hasNoFSM := s.seed%5 < 2
	if hasNoFSM {
		n = 1
	}
	last := voters[0].node.disk.lastID()
	s.check.commitByRecovery(last, last.term)
	s.check.hasRecovered = true
	for _, sv := range voters[:n] {
		if hasNoFSM {
			s.recoverWithoutFSM(sv)
		} else {
			s.recoverWith(sv, simList(voters[:n]...))
		}
		sv.idle = false
		s.restartIn(sv, s.around(100*time.Millisecond))
	}
	s.isNoisy = true
	s.runFor(s.around(300 * time.Millisecond))
	s.crashBriefly(voters[:n])
	s.runFor(300 * time.Millisecond)
	s.settle()
	if n < len(voters) {
		s.loseDisk(voters[n])
		s.start(voters[n])
		s.changeAndSettle(AddVoter, voters[n])
	}
}

// keepMostComplete moves the servers with the most complete log to the front, and returns their
// number. An operator recovers only those, or the others could elect one of themselves.
func keepMostComplete(servers []*simServer) (n int) {
	var best entryID
	for _, sv := range servers {
		if last := sv.node.disk.lastID(); last.atLeast(best) {
			best = last
		}
	}
	for i, sv := range servers {
		if sv.node.disk.lastID() == best {
			servers[n], servers[i] = sv, servers[n]
			n++
		}
	}
	return n
}

// isStoring reports whether a server is writing to its disk, or installing a snapshot. A recovery
// may refuse such a server until its FSM has judged the snapshot, and the result is recorded.
func (s *sim) isStoring(sv *simServer) bool {
	r := sv.node.raft
	return s.up(sv) && (r.writer.inFlightBatch != nil || r.incomingSnapshot != nil)
}

// recoverWith calls RecoverCluster, and replaces its random term by one that the seed determines.
func (s *sim) recoverWith(sv *simServer, c Configuration) {
	s.tracef("# recover %s with %v\n", sv.id, c)
	s.offline(sv, func(d *simDisk) error {
		key := string(keyCurrentTerm)
		term := d.numbers[key] + recoveryTermJump + s.rng.Uint64N(recoverySpread)
		fsm := s.makeFSM(sv.node)
		if err := RecoverCluster(sv.conf, fsm, sv.node.logs, sv.node.stable, d, simTransport{sv.node}, c); err != nil {
			return err
		}
		record, _, err := keysOf(d).ReadCluster()
		if record.Term == d.numbers[key] {
			record.Term = term
			d.values[string(keyCluster)] = record.Encode()
		}
		d.numbers[key] = term
		return err
	})
}

// recoverWithoutFSM does what RecoverCluster does with a nil FSM, by the simulator's clock and seed.
func (s *sim) recoverWithoutFSM(sv *simServer) {
	s.tracef("# recover %s without an FSM\n", sv.id)
	s.count("recovery without an FSM")
	s.offline(sv, func(d *simDisk) error {
		search, err := searchStores(logbase.ToRecover, sv.node.logs, sv.node.stable, d)
		if err != nil {
			return err
		}
		search.setFSM(sv.conf, nil)
		return recoverInLog(sv.conf, search, sv.node.logs, sv.node.stable, simTransport{sv.node}, simList(sv), s.now, s.rng)
	})
	d := sv.node.disk
	entry := d.entry(d.lastID().index)
	before, _ := d.termBefore(entry.Index)
	s.check.note(entry, before)
	s.check.books[sv.id].decided[hardState{entry.Term, serverRef{sv.id, sv.node.addr}}] = true
}

// The following code adds Raft.Restore to the simulator: a client that calls Restore, the safety
// checks for restores (R39), and a snapshot store like that of HashiCorp Vault.

// restore calls Restore on a server with a new, unique state. The FSM refuses one restore in six.
func (s *sim) restore(sv *simServer) {
	// As in hashicorp/raft, the restore skips only a few log indexes. Servers that miss the restore
	// then soon reach the same indexes with different entries, which is the conflict to be tested.
	s.restoreWith(sv, 2+s.rng.Uint64N(40), s.rng.IntN(6) == 0, s.rng.IntN(2) == 0)
	if s.rng.IntN(4) > 0 {
		s.cutShort(sv)
	}
}

func (s *sim) restoreWith(sv *simServer, gap uint64, isRefused, savesOld bool) {
	s.writes++
	name := fmt.Sprintf("r%d", s.writes)
	state := simState{sum: chainHash(0, []byte(name))}.bytes()
	if isRefused {
		state = []byte(name)
	}
	u := &restoreCall{meta: &SnapshotMeta{Size: int64(len(state))}, reader: bytes.NewReader(state),
		aboveIndex: sv.node.raft.log.last.index + gap, savesOldState: savesOld}
	u.future.init()
	s.tracef("# %s: restore %s, refused: %t\n", sv.id, name, isRefused)
	s.check.restoreNames[string(state)] = name
	s.call(sv, "restore "+name, func() bool {
		done, err := u.future.completed()
		if done && err == nil {
			done, err = u.noop.completed()
		}
		switch {
		case !done:
			return false
		case err == nil:
			s.count("restore")
		case errors.Is(err, ErrNoEffect) && u.noop == nil:
			s.count("restore without effect")
			err = ErrNotLeader
		default:
			s.count("restore with an open outcome")
			err = ErrLeadershipLost
		}
		s.tracef("# %s: restored %s: %v %v\n", sv.id, name, u.lastEntry, u.future.err)
		s.check.done(name, u.lastEntry, err)
		return true
	})
	sv.node.step(u)
}

// deleteBelowRestores deletes the entries before each gap that a restore has left in a stored log.
// A server does that at once (writer.reset), but recognizes a restore only by the real gap's size.
func (s *sim) deleteBelowRestores(d *simDisk) {
	for id := range s.check.restores {
		if last, _ := d.LastIndex(); d.first < id.index && id.index < last && d.entry(id.index) == nil {
			d.removeEntries(d.first, id.index)
		}
	}
}

// cutShort crashes or partitions a leader in the middle of its restore, so that few or no other
// servers get the snapshot.
func (s *sim) cutShort(sv *simServer) {
	s.in(s.around(2*s.plan.sync+2*s.plan.apply+s.plan.latency), func() {
		switch {
		case s.healed:
		case s.rng.IntN(3) == 0:
			s.crash(sv)
			s.restartIn(sv, 2*s.while())
		default:
			friend := s.servers[s.rng.IntN(len(s.servers))]
			inside := func(id ServerID) bool { return id == sv.id || id == friend.id }
			s.sever(func(from, to ServerID) bool { return inside(from) != inside(to) })
		}
	})
}

// countForks counts two kinds of events: a server abandons an uncommitted restore, or a server
// replaces an uncommitted restore with an older snapshot from the leader. countForks also fails the
// run if a server reports a conflict with a committed entry, unless that server has received a
// forged request.
func (s *sim) countForks(sv *simServer, r *node) {
	if r.historyGuard.awaitsReplacement() && sv.yieldedIn != r.hardState.term {
		s.count("unconfirmed state given up")
		sv.yieldedIn = r.hardState.term
	}
	if w := r.historyGuard.stateReplacement; w != nil && w.stage == restoring && w != sv.stateReplacement {
		s.count("state replacement")
		sv.stateReplacement = w
	}
	if d := r.historyGuard.dispute; d != nil && !sv.isAccosted {
		breakf("%s disputes %v, although no server has lost data", sv.id, d.entry)
	}
}

// endDisputes clears each server's record of a conflict between its committed entries and a
// leader's log. Forged requests cause such conflicts, and a leader that has compacted the entry in
// question cannot resolve them.
func (s *sim) endDisputes() {
	for _, sv := range s.servers {
		if sv.node != nil && s.up(sv) && sv.node.raft.historyGuard.dispute != nil {
			sv.node.raft.historyGuard.endDispute()
		}
	}
}

// noteRestore records a stored snapshot if it contains the state that a client passed to Restore.
// Only the first snapshot of each such state is recorded.
func (c *checker) noteRestore(id entryID, state []byte) {
	if name, ok := c.restoreNames[string(state)]; ok && len(state) == stateSize && !slices.Contains(c.restored, name) {
		c.restored = append(c.restored, name)
		c.restores[id] = restoreFact{name, binary.BigEndian.Uint64(state)}
	}
}

// restoreFact is a user's restore that has reached a disk.
type restoreFact struct {
	name string
	sum  uint64
}

// extendByRestore records a newly committed restore. The argument term is the term of the leader
// that committed it. A restore counts as a write that replaces the whole state, so its index must
// be above those of all committed entries.
func (c *checker) extendByRestore(id entryID, term uint64) {
	r, last := c.restores[id], entryID{c.last(), c.termOf(c.last())}
	if last.index >= id.index || last.term > id.term {
		breakf("the restore at %v is committed after %v", id, last)
	}
	if c.refused[r.name] {
		breakf("%q was refused, and is committed at %d", r.name, id.index)
	}
	// The restore skips these indexes, so they get placeholders that no server may commit or apply.
	for c.last() < id.index {
		c.committed, c.counted, c.chain = append(c.committed, fact{entry: &Log{}}), append(c.counted, term), append(c.chain, 2)
	}
	c.committed[id.index].entry.Term, c.chain[id.index], c.commands[r.name] = id.term, r.sum, id.index
}

// isCommitted reports whether an entry, or a restore, is known to be committed.
func (c *checker) isCommitted(id entryID) bool {
	return id.index <= c.last() && c.termOf(id.index) == id.term
}

// shows checks that the FSM state that a client or a snapshot sees is the committed state (R39).
func (c *checker) shows(id ServerID, index, sum uint64) {
	if index > c.last() || sum != c.chain[index] {
		breakf("%s shows a state at %d that is not the committed one (last %d)", id, index, c.last())
	}
}

// usableSnapshot returns the last entry of the snapshot that the server would load if it restarted
// now. It also reports whether the server would discard its log at that restart.
func (d *simDisk) usableSnapshot() (id entryID, isUnfinishedCopy bool) {
	var meta *SnapshotMeta
	if record := d.values[string(keyUnrestored)]; bytes.Contains(record, []byte("refused ")) ||
		bytes.Contains(record, []byte("marks")) && !bytes.HasSuffix(record, []byte(" 0@0 0@0 0")) {
		intact := d.copy() // it has no faults
		intact.state = d.state
		search, _ := searchStores(logbase.ToStart, intact, intact, intact)
		decision := logbase.Decide(search.facts)
		meta, isUnfinishedCopy = search.metas[cmp.Or(decision.Use, decision.Foremost)], decision.DiscardsLog
	} else if len(d.snaps) > 0 { // This is the usual case, and it avoids the slow parsing above.
		meta = &d.snaps[len(d.snaps)-1].meta
	}
	if meta == nil {
		return entryID{}, false
	}
	return entryID{meta.Index, meta.Term}, isUnfinishedCopy
}

// simVault is an FSM and a SnapshotStore like those of HashiCorp Vault. The FSM's state is a file,
// which the store lists as its only snapshot, so taking a snapshot copies nothing. A received
// snapshot is a separate file, which Restore renames over the state file.
type simVault struct {
	*simFSM
	*simDisk
	received []*simSnapshot
}

// vaultReader is an open snapshot that was received. Several may be open at once.
type vaultReader struct {
	io.ReadCloser
	from *simSnapshot
}

const vaultState = "state"

// list makes the store list the FSM's current state as its only snapshot.
func (v *simVault) list(meta SnapshotMeta) {
	meta.ID, meta.Version, meta.Size = vaultState, SnapshotVersionMax, stateSize
	v.snaps = []*simSnapshot{{meta: meta, buf: *bytes.NewBuffer(v.bytes())}}
}

func (v *simVault) listed() (meta SnapshotMeta) {
	if len(v.snaps) > 0 {
		meta = v.snaps[0].meta
	}
	return meta
}

func (v *simVault) ApplyBatch(entries []*Log) []any {
	responses, meta := simBatchFSM{v.simFSM}.ApplyBatch(entries), v.listed()
	for _, e := range entries {
		if e.Index <= meta.Index {
			continue
		}
		meta.Index, meta.Term = e.Index, e.Term
		if e.Type == LogConfiguration {
			meta.Configuration, meta.ConfigurationIndex = DecodeConfiguration(e.Data), e.Index
		}
	}
	v.list(meta)
	return responses
}

func (v *simVault) Snapshot() (FSMSnapshot, error) {
	_, err := v.simFSM.Snapshot()
	return vaultSnapshot{}, err
}

func (v *simVault) Restore(rc io.ReadCloser) error {
	opened, ok := rc.(ReadCloserWrapper).WrappedReadCloser().(vaultReader)
	if !ok {
		return errors.New("sim: only a received snapshot can be restored")
	}
	from := opened.from
	v.received = slices.DeleteFunc(v.received, func(s *simSnapshot) bool { return s == from })
	if err := v.simFSM.Restore(rc); err != nil {
		return err
	}
	v.watch.closedSnapshot(entryID{from.meta.Index, from.meta.Term}, v.bytes())
	v.list(from.meta)
	return nil
}

func (v *simVault) Create(version SnapshotVersion, index, term uint64, c Configuration, at uint64, t Transport) (SnapshotSink, error) {
	sink, err := v.simDisk.Create(version, index, term, c, at, t)
	if err != nil {
		return nil, err
	}
	return &vaultSink{sink.(*simSnapshot), v, false}, nil
}

func (v *simVault) Open(id string) (*SnapshotMeta, io.ReadCloser, error) {
	for _, s := range v.received {
		if s.meta.ID == id {
			return &s.meta, vaultReader{io.NopCloser(strings.NewReader(s.buf.String())), s}, nil
		}
	}
	return v.simDisk.Open(id)
}

type vaultSink struct {
	*simSnapshot
	vault *simVault
	isOwn bool
}

func (s *vaultSink) Close() error {
	if s.over || s.isOwn {
		return nil
	}
	s.over, s.meta.Size = true, int64(s.buf.Len())
	err := s.disk.check("close")
	if err == nil {
		s.vault.received = append(s.vault.received, s.simSnapshot)
	}
	return err
}

// vaultSnapshot is the FSMSnapshot of a simVault. Its Persist method copies no state, and only
// raises the index of the snapshot that the store lists. The listed snapshot then also covers
// entries that are never passed to the FSM.
type vaultSnapshot struct{}

func (vaultSnapshot) Release() {}

func (vaultSnapshot) Persist(sink SnapshotSink) error {
	s := sink.(*vaultSink)
	s.isOwn, s.meta.ID = true, vaultState
	if meta := s.vault.listed(); s.meta.Index >= meta.Index && s.meta.Term >= meta.Term {
		s.vault.list(s.meta)
	}
	return nil
}

// coordinated is a simulated world in which each node has its own Coordinator. The Coordinators'
// ticks and heartbeat batches are simulated events.
type coordinated struct {
	*world

	// isCrowded reports whether other groups use up the limit on concurrent elections; may be nil.
	isCrowded func() bool

	confirms  func(follower ServerID, term uint64) // is told of each confirmed heartbeat; may be nil
	confirmed int                                  // number of batched heartbeats that followers have confirmed
}

// coordinate gives a Coordinator to each node of w that starts from now on.
func coordinate(w *world, timeout time.Duration) *coordinated {
	c, plain := &coordinated{world: w}, w.conf
	w.conf = func(id ServerID) *Config {
		conf, n := plain(id), w.nodes[id]
		coordinator := newCoordinator(id, timeout, n.clock())
		conf.Group, conf.Coordinator = "g", coordinator
		w.in(0, func() {
			if hasCoordinator(n, coordinator) {
				n.raft.group.register()
				c.tickOn(n, coordinator)
				c.checkPausesOn(n, coordinator)
			}
		})
		return conf
	}
	return c
}

func hasCoordinator(n *simNode, c *Coordinator) bool {
	return n.raft != nil && n.raft.group.coordinator == c
}

// The method on runs f after the delay, as the Coordinator's goroutine would. If f sends wake-up
// signals to the main loop of node n, the node handles them right afterwards.
func (c *coordinated) on(n *simNode, coordinator *Coordinator, delay time.Duration, f func()) {
	c.in(delay, func() {
		if !hasCoordinator(n, coordinator) {
			return
		}
		n.unlessPaused(true, func() {
			f()
			for _, reason := range []wakeup{wakeForHeartbeats, wakeForTurn} {
				if n.raft != nil && n.woke(reason) {
					n.step(reason.next())
				}
			}
			n.pump()
		})
	})
}

func (c *coordinated) tickOn(n *simNode, coordinator *Coordinator) {
	c.on(n, coordinator, coordinator.interval(), func() {
		for _, b := range coordinator.tick(n.clock) {
			c.sendBatch(n, coordinator, b)
		}
		if t := &coordinator.turns; c.isCrowded != nil && c.isCrowded() {
			t.young = append(t.young, make([]*groupMember, maxElections-len(t.young)-len(t.old))...)
		}
		c.tickOn(n, coordinator)
	})
}

func (c *coordinated) checkPausesOn(n *simNode, coordinator *Coordinator) {
	c.on(n, coordinator, coordinator.pauses.Interval, func() {
		coordinator.pauses.Tick(n.clock())
		c.checkPausesOn(n, coordinator)
	})
}

func (c *coordinated) sendBatch(n *simNode, sender *Coordinator, b *heartbeatBatch) {
	isSettled := false
	settle := func(delay time.Duration, resp *ForwardResponse, err error) {
		c.on(n, sender, delay, func() {
			if !isSettled {
				isSettled = true
				b.settle(resp, err)
			}
		})
	}
	settle(sender.timeout, nil, errUnreachable)
	to := c.nodes[b.to.id]
	there, arrives := c.travel(n.id, b.to.id)
	if !arrives || to == nil || to.raft == nil || to.addr != b.to.addr {
		return
	}
	receiver, term := to.raft.group.coordinator, n.raft.hardState.term
	c.on(to, receiver, there, func() {
		resp, err := receiver.answerBatch(b.request(sender), to.clock)
		if err == nil && resp.Indexes[0] == beatSame {
			if c.confirmed++; to.disk.numbers[string(keyCurrentTerm)] != term || to.raft.state != Follower {
				breakf("%s confirms the leader of term %d, which it does not follow", to.id, term)
			}
			if c.confirms != nil {
				c.confirms(to.id, term)
			}
		}
		if back, arrives := c.travel(to.id, n.id); arrives {
			settle(back, resp, err)
		}
	})
}

// TestSimGroups is TestSim with batched heartbeats, a limit on concurrent elections, and clients
// that leave the group idle at times.
func TestSimGroups(t *testing.T) {
	need.Slow(t)
	var played time.Duration
	confirmed, seeds := 0, uint64(cmp.Or(*simSeeds, defaultSeeds()/4))
	for seed := *simFirst; seed < *simFirst+seeds; seed++ {
		s := newSim(t, seed, *simSteps)
		if s.plan.mixed {
			continue // hashicorp/raft does not support groups.
		}
		if *simTrace {
			s.trace = func(format string, args ...any) {
				fmt.Printf("%8.3f %s", s.elapsed().Seconds(), fmt.Sprintf(format, args...))
			}
		}
		s.plan.pace *= time.Duration(1 + s.rng.IntN(100))
		s.plan.faultGap *= time.Duration(1 + s.rng.IntN(10))
		// This is the shortest LeaderLeaseTimeout after the faults have ended.
		const timeout = 60 * time.Millisecond
		for _, sv := range s.servers {
			sv.conf.LeaderLeaseTimeout = max(sv.conf.LeaderLeaseTimeout, timeout)
			// Lease reads keep a leader from ever becoming idle. Most seeds turn them off, so that
			// idle groups are tested.
			sv.conf.LeaseReads = sv.conf.LeaseReads && seed%4 == 0
			sv.conf.SnapshotInterval *= 10
		}
		c := coordinate(s.world, timeout)
		c.isCrowded, c.confirms = func() bool { return s.rng.IntN(4) == 0 }, s.audit.accepts
		if err := s.play(); err != nil {
			t.Errorf("%v\n(%s)", err, replayCommand(fmt.Sprintf("TestSimGroups -sim.first=%d -sim.seeds=1", seed)))
		}
		played, confirmed = played+s.elapsed(), confirmed+c.confirmed
	}
	if t.Logf("%v of virtual time, %d batched heartbeats", played.Round(time.Second), confirmed); confirmed == 0 && seeds > 1 {
		t.Error("no heartbeat was batched")
	}
}

// --- Rollbacks

// This section has the simulator's episode in which an FSM goes back to the log's base while its
// server is still writing a newer snapshot.

// refuseDuringSnapshot has a server's FSM refuse a snapshot while the server writes one of its own.
// That one ends at a random moment of the rollback or of the replay, and a crash may follow.
func (s *sim) refuseDuringSnapshot() {
	voters := s.voters()
	lead, sv := voters[0], voters[s.rng.IntN(4)/3] // mostly the leader
	if sv.isVault {
		return
	}
	sv.node.disk.hasRevocableSinks = true // or a leader would stop, and not roll back
	s.plan.apply = max(s.plan.apply, time.Millisecond)
	s.keepNoTrailingLogs(lead)
	s.keepNoTrailingLogs(sv)
	s.snapshotAndWrite(sv)
	endSnapshot := s.beginSlowSnapshot(sv)
	if endSnapshot == nil {
		return
	}
	r := sv.node.raft
	if !s.provokeRollback(sv, lead) {
		endSnapshot()
		return
	}
	s.count("rollback during a snapshot")
	r.log.trimTo(0) // as if the entries were too many for the cache
	s.separate(sv)  // or the leader's next snapshot would hide a fault
	defer s.separate()
	if s.rng.IntN(2) == 0 { // the snapshot ends during the replay
		s.runUntil(time.Second, func() bool { return r.fsmWork.task == applyTask })
	}
	sv.node.holdFSM = true
	endSnapshot()
	s.runFor(s.around(4 * (s.plan.apply + s.plan.sync)))
	if s.rng.IntN(2) == 0 {
		sv.node.release()
		s.runFor(s.around(4 * s.plan.apply))
	}
	if r.failure != nil {
		breakf("%s stops after a rollback: %v", sv.id, r.failure)
	}
	if s.rng.IntN(2) == 0 {
		s.crash(sv)
		s.start(sv)
	}
	sv.node.release()
}

// provokeRollback gives a server a snapshot that its FSM refuses, and reports whether the FSM then
// begins to restore the log's base. Some kinds of FSM keep their state instead.
func (s *sim) provokeRollback(sv, lead *simServer) bool {
	r := sv.node.raft
	if sv == lead {
		s.restoreWith(sv, 2, true, false)
	} else {
		s.separate(sv)
		s.snapshotAndWrite(lead)
		s.snapshotAndWrite(lead)
		s.separate()
		sv.badFSM = 1
		defer func() { sv.badFSM = 0 }()
	}
	return s.runUntil(time.Second, func() bool { return r.fsmWork.task == restoreTask && r.fsmWork.restore.again })
}

// keepNoTrailingLogs lets a server compact its whole log, and take snapshots only on request.
func (s *sim) keepNoTrailingLogs(sv *simServer) {
	sv.conf.TrailingLogs, sv.conf.SnapshotThreshold = 0, 1000
	if s.up(sv) {
		sv.node.reload(*sv.conf)
	}
}

// snapshotAndWrite has a server take a snapshot, and the cluster add some entries after it.
func (s *sim) snapshotAndWrite(sv *simServer) {
	if s.up(sv) {
		s.runUntil(time.Second, sv.node.snapshot().set.Load)
	}
	for range 2 + s.rng.IntN(8) {
		s.writeWithin(time.Second)
	}
}

// beginSlowSnapshot has a server's FSM take a snapshot, whose Persist waits until end is called. It
// returns nil if the FSM takes none.
func (s *sim) beginSlowSnapshot(sv *simServer) (end func()) {
	n := sv.node
	if !s.up(sv) {
		return nil
	}
	n.snapshot()
	if !s.runUntil(time.Second, func() bool { return n.task == takeSnapshot{} }) {
		return nil
	}
	r, spawn := n.raft, n.raft.spawn
	var held []func()
	r.spawn = func(work func()) { held = append(held, work) }
	s.runUntil(time.Second, func() bool { return n.task != takeSnapshot{} })
	r.spawn = spawn
	return func() {
		for _, work := range held {
			spawn(work)
		}
	}
}
