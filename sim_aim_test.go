package raft

import (
	"slices"
	"time"
)

// This file aims the simulator's faults. A fault at a random time rarely falls into the few
// milliseconds after a vote, an election or a truncation, in which Raft's rules matter. So half of
// the seeds also watch for such moments, and follow some of them with a fault from
// sim_strikes_test.go. Each seed has its own choice of both, because a cluster that gets every fault
// at every moment makes no progress.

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
