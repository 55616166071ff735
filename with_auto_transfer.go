package raft

import (
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/pacing"
	"github.com/hashicorp/raft/internal/progress"
)

// This file decides when a leader transfers its leadership unasked, and to whom.
//
// R25: A leader starts a transfer on its own only if it has evidence that another server would be a
// better leader.

// transferReasons is the whole policy by which a leader gives up its leadership unasked (R25).
// docs/reference/failures.md lists them for users. If several reasons hold, the first one sets the
// pause, and the successor must show what any of them needs and none of them waives.
//
// Most reasons need a fitter voter. Servers report their drawbacks, the reasons why they should not
// lead, in heartbeat responses. Package internal/health orders those strictly, so that
// transfers cannot cycle. A server with drawbacks also campaigns later (shouldDelayCampaign).
//
// Each attempt holds up writes, so the next waits for up to ten election timeouts. After low space,
// a hung FSM, AvoidLeadership or a priority it waits for a minute, which doubles whenever the
// successor soon loses the leadership. A busy leader that is being drained, or has AvoidLeadership,
// may get the leadership back from a voter that is far behind.
//
// A leader with an inherited backlog stays if no voter is known to keep up, or if a restore has
// reached it first. If it hands over, the calls of Apply and Barrier that it has committed fail a
// minute later, unless its FSM has got through the earlier terms by then.
var transferReasons = [...]transferReason{
	diskStalls: {
		holds: func(l *leadership) bool { return l.autoTransfer.probeIndex > 0 },
		needs: fasterDisks, waives: committedTerm, pause: noPause, // nextTestAt spaces the tests
	},
	packetsGetLost: {
		holds: func(l *leadership) bool { return l.lossFlag() != 0 },
		needs: cleanLinks, waives: committedTerm, pause: shortPause,
	},
	// A leader without a sound state can't send the snapshot that its first commit may need.
	stateIsUnusable: {
		holds: func(l *leadership) bool { return l.node.fsmWork.isStateUnknown() },
		needs: fitter, waives: committedTerm | roomOnDisk, pause: shortPause,
	},
	hostDrains: {
		holds: func(l *leadership) bool { return l.node.conf().Coordinator.drains() },
		needs: fitter, pause: shortPause,
	},
	stateHasDiverged: {
		holds: func(l *leadership) bool { return l.node.isDiverged() },
		needs: fitter, waives: committedTerm, pause: longPause,
	},
	// A leader whose FSM answers no write takes the risk that its successor lacks space.
	backlogIsInherited: {
		holds: (*leadership).hasInheritedBacklog,
		needs: fitter | lessLag | reportOnFSM, waives: reportOnSpace, pause: longPause,
	},
	fsmHangs: {
		holds: func(l *leadership) bool { return l.node.hasHungFSM() },
		needs: fitter | lessLag | reportOnFSM, waives: reportOnSpace, pause: fitnessPause,
	},
	spaceIsLow: {
		holds: func(l *leadership) bool { return l.node.diskSpace.spaceFlags()&DiskLow != 0 },
		needs: fitter | reportOnSpace, pause: fitnessPause,
	},
	hostDiskStalls: {
		holds: func(l *leadership) bool { return l.node.conf().Coordinator.diskDrawback() != 0 },
		needs: fitter, pause: fitnessPause,
	},
	leadershipIsAvoided: {
		holds: func(l *leadership) bool { return l.node.conf().AvoidLeadership },
		needs: fitter, pause: fitnessPause,
	},
	peerOutranks: {
		holds: func(l *leadership) bool { return l.autoTransfer.wantsToBalance() },
		needs: committedTerm | higherPriority, pause: priorityPause,
	},
}

// These are the rows of transferReasons, the most urgent first.
const (
	diskStalls = iota
	packetsGetLost
	stateIsUnusable
	hostDrains
	stateHasDiverged
	backlogIsInherited
	fsmHangs
	spaceIsLow
	hostDiskStalls
	leadershipIsAvoided
	peerOutranks
)

// transferReason says when a leader wants to hand over, what it must know first, and how long it
// waits before another attempt.
type transferReason struct {
	holds         func(*leadership) bool
	needs, waives evidence
	pause         transferPause
}

// evidence is a set of facts that a leader must have before it transfers its leadership.
type evidence uint16

const (
	// fasterDisks: a majority of the voters has overtaken the stalled write (fromStalledDisk).
	fasterDisks evidence = 1 << iota

	// cleanLinks: the successor and a majority lose no packets to each other (byLinks).
	cleanLinks

	// smallerDrawbacks: the successor has smaller drawbacks and a sound state, and has kept up with
	// the log for a HeartbeatTimeout. While a host's disk stalls, all committed entries suffice
	// (toFitter).
	smallerDrawbacks

	// higherPriority: the successor outranks the leader, and has kept up likewise (byPriority).
	higherPriority

	committedTerm // the leader has committed an entry of its term
	roomOnDisk    // the successor's disk is not full

	// lessLag: the lag of the FSMs counts among the drawbacks. Otherwise the leader's own lag does
	// not, because it would follow the leadership.
	lessLag

	// The successor would report a lagging FSM, or low space. One that can't may be as badly off as
	// the leader.
	reportOnFSM
	reportOnSpace

	fitter = committedTerm | smallerDrawbacks | roomOnDisk
)

func (e evidence) has(fact evidence) bool { return e&fact != 0 }

// transferPause is how long a server waits after an automatic transfer before it makes the next.
type transferPause int

const (
	noPause    transferPause = iota
	shortPause               // two election timeouts
	longPause                // ten, because each attempt holds writes up, and the attempts never end

	// These two last a minute, and double while successors soon lose the leadership. They are
	// separate, so that a transfer by priority never delays one away from a bad disk.
	fitnessPause
	priorityPause
)

// add returns the demands of r together with those of a less urgent reason.
func (r transferReason) add(next *transferReason) transferReason {
	if r.needs == 0 {
		r.pause = next.pause
	}
	r.waives |= next.waives
	r.needs = (r.needs | next.needs) &^ r.waives
	return r
}

// reasonsToTransfer adds up the reasons that hold. The result needs nothing if there is none.
func (l *leadership) reasonsToTransfer() (all transferReason) {
	for i := range transferReasons {
		if r := &transferReasons[i]; r.holds(l) {
			all = all.add(r)
		}
	}
	return all
}

// advanceAutoTransfer begins an automatic leadership transfer if another server would be a better
// leader.
func (l *leadership) advanceAutoTransfer() {
	n := l.node
	a := &l.autoTransfer
	if l.transfer.isRunning() || l.restoreKeepsLeader() {
		return
	}
	var best *peer
	why, timeout := l.reasonsToTransfer(), n.conf().ElectionTimeout
	switch {
	case n.succession.isPaused(why.pause, n.now), why.needs.has(committedTerm) && n.commit < l.firstIndexOfTerm:
	case why.needs.has(fasterDisks):
		best, timeout = a.fromStalledDisk()
	case why.needs.has(cleanLinks):
		best = a.byLinks()
	case why.needs.has(smallerDrawbacks):
		best = a.toFitter(why.needs, n.commit)
	case why.needs.has(higherPriority):
		best = a.byPriority(n.commit, n.conf().Coordinator.permitsBalancing)
	}
	if best != nil {
		n.succession.pause(why.pause, &n.stepInputs)
		n.logAutoTransfer(why.needs, best.server)
		l.beginTransfer(best.server, automatic, newFuture(), timeout)
	}
}

func (n *node) logAutoTransfer(shown evidence, to Server) {
	switch {
	case shown.has(fasterDisks):
		n.telemetry.leavesDisk(n.writer.age(n.now), to)
	case shown.has(cleanLinks):
		n.logger.Warn("this server's network loses too many packets, transferring leadership", "to", to.ID,
			"hint", "the other voters lose none to each other; check this server's network card, cable and switch port")
	case n.isDiverged():
		n.logger.Warn("this server's state has diverged, transferring leadership", "to", to.ID)
	case shown.has(lessLag):
		n.logger.Warn("this server's state machine keeps its clients waiting, transferring leadership", "to", to.ID)
	case shown.has(reportOnSpace):
		n.logger.Warn("this server is short of disk space, transferring leadership", "to", to.ID)
	case shown.has(smallerDrawbacks):
		n.telemetry.yields(to)
	default:
		n.logger.Info("another server has a higher priority, transferring leadership", "to", to.ID)
	}
}

// autoTransfer gathers a leader's evidence on whether another server would be a better leader.
type autoTransfer struct {
	*stepInputs
	members      *members
	writer       *writer
	succession   *succession
	ownDrawbacks func() health.Conditions

	// probedAt is when the leader last tested whether the followers' disks are faster than its own.
	probedAt time.Time

	probeIndex uint64     // the last index when the running test began, 0 if there is no test
	tried      []ServerID // transfer targets already tried during the current write

	// isChosen is true if a caller chose this leader by an explicit transfer, so a peer with a
	// higher priority does not replace it.
	isChosen bool

	lossyLeader ServerID // the last leader that this server has seen lose packets, if any

	electedAt time.Time
}

const (
	// firstYieldPause is the minimum time between two transfers by a server that keeps being
	// elected despite AvoidLeadership. The pause doubles with each transfer, because a successor
	// may report itself fit to lead and yet keep losing the leadership.
	firstYieldPause = time.Minute
	maxYieldPause   = 1 << 10 * firstYieldPause
)

// succession is what a server remembers of transfers from one leadership to the next.
type succession struct {
	urgentAt                time.Time // the end of a shortPause or a longPause
	forFitness, forPriority yieldPause

	// toLagging is the pause between transfers to a voter whose FSM lags. That voter may be far
	// behind, and hand the leadership back. Unlike the pause forFitness, this one then goes on.
	toLagging yieldPause

	isAnnounced  bool   // the last heartbeat announced a transfer whose target no caller has chosen
	chosenInTerm uint64 // the last term in which this server campaigned because a caller chose it
}

// pause begins the pause after a transfer.
func (s *succession) pause(p transferPause, in *stepInputs) {
	switch p {
	case shortPause:
		s.urgentAt = in.now.Add(2 * in.conf().ElectionTimeout)
	case longPause:
		s.urgentAt = in.now.Add(10 * in.conf().ElectionTimeout)
	case fitnessPause:
		s.forFitness.begin(in.now)
	case priorityPause:
		s.forPriority.begin(in.now)
	}
}

func (s *succession) isPaused(p transferPause, now time.Time) bool {
	switch p {
	case shortPause, longPause:
		return now.Before(s.urgentAt)
	case fitnessPause:
		return now.Before(s.forFitness.until)
	case priorityPause:
		return now.Before(s.forPriority.until)
	default:
		return false
	}
}

func (s *succession) hearHeartbeat(flags Capabilities) { s.isAnnounced = flags&YieldsLeadership != 0 }

// takeOver records that this server obeys TimeoutNow, and campaigns in the given term.
func (s *succession) takeOver(term uint64) {
	if s.isAnnounced {
		s.forFitness.end() // the leader hands the leadership back deliberately
	} else {
		s.chosenInTerm = term
	}
}

// yieldPause spaces a server's automatic transfers. It grows whenever the successor soon loses the
// leadership.
type yieldPause struct {
	until   time.Time
	backoff pacing.Backoff
}

func (y *yieldPause) begin(now time.Time) {
	if now.Sub(y.until) >= y.backoff.Delay(firstYieldPause, maxYieldPause) {
		y.backoff.Reset() // the previous successor stayed leader long enough
	} else {
		y.backoff.Fail()
	}
	y.until = now.Add(y.backoff.Delay(firstYieldPause, maxYieldPause))
}

func (y *yieldPause) end() { y.until = time.Time{} }

// --- A fitter voter

// ownDrawbacks returns this server's own reasons not to lead, as a leader would see them in a
// follower.
func (n *node) ownDrawbacks() health.Conditions {
	return (conditionsFromFlags(n.reportedFlags(n.now)) | health.If(n.fsmWork.isStateUnknown(), health.NoState)).Against(health.Lead)
}

// toFitter returns the best of the voters that have smaller drawbacks than this leader and show
// what else it needs, or nil.
func (a *autoTransfer) toFitter(needs evidence, commit uint64) *peer {
	m, own := a.members, a.ownDrawbacks()
	// If all FSMs are behind, the first to catch up is no better unless it stays ahead.
	onlyLags := own == health.Replaying
	// A leader that lags under its own load can't expect its voters not to.
	lagsByLoad := own.Has(health.Replaying) && !needs.has(lessLag)
	forgivesLag := lagsByLoad && (own.Has(health.DiskStalled) || !a.now.Before(a.succession.toLagging.until))
	if lagsByLoad {
		own &^= health.Replaying
	}
	best := bestSuccessor(m.votersWhere(func(p *peer) bool {
		its := m.conditionsOf(p).Against(health.Lead)
		keepsUp := m.trackCatchUp(p, !(onlyLags && its.Has(health.Replaying))) ||
			(a.conf().Coordinator.isWellIntoStall(p.health.reportedAt) && p.progress.Match >= commit)
		if forgivesLag {
			its &^= health.Replaying
		}
		switch {
		case a.isStillLossy(p),
			needs.has(roomOnDisk) && its.Has(health.DiskFull),
			needs.has(reportOnSpace) && !p.watchesDisk,
			needs.has(reportOnFSM) && !p.install.canResume: // it runs hashicorp/raft
			return false
		default:
			return keepsUp && p.contact.heartbeatRound > 0 && its < own && !its.Has(withoutState)
		}
	}), m.conditionsOf)
	if best != nil && lagsByLoad && best.conditions().Has(health.Replaying) {
		a.succession.toLagging.begin(a.now)
	}
	return best
}

// maxHang is how long a leader's FSM may hang before the leader looks for a successor. Some
// commands take long on every server, and a shorter limit would move the leadership for each of
// them.
const maxHang = time.Minute

// hasHungFSM reports whether the FSM has hung for maxHang.
func (n *node) hasHungFSM() bool {
	f := n.ownHealth.conditions
	// The hang was noticed fsmWarnAfter after it began.
	return f.flags().Has(health.FSMHangs) && n.now.Sub(f.byCondition[health.FSMHangs].at) >= maxHang-fsmWarnAfter
}

// hasInheritedBacklog reports whether the FSM lags with the entries of earlier terms, as after a
// start, or after it was too slow as a follower. A caller's choice of this leader outweighs that
// for maxHang. An FSM that only lags under this leader's own load is no reason for a transfer: the
// load would follow the leadership.
func (l *leadership) hasInheritedBacklog() bool {
	return l.node.ownHealth.conditions.flags().Has(health.FSMLags) && l.node.appliedIndex() < l.firstIndexOfTerm &&
		(!l.autoTransfer.isChosen || l.node.now.Sub(l.autoTransfer.electedAt) >= maxHang)
}

// --- A stalled disk
//
// A write has stalled once it has run for ten times the usual duration, and for at least 300 ms (or
// three tenths of HeartbeatTimeout, if that is less). The leader transfers if a test shows that a
// majority of the voters write faster (see below). The leader does not count toward that majority,
// because its vote would wait behind the stalled write. If the first target does not campaign, the
// next is tried. If the test never succeeds, the leader steps down after five election timeouts. A
// transfer was wasted if the write completes within twice HeartbeatTimeout (two seconds at most).
// This server's stall threshold then doubles, up to that same limit. A transfer that was not wasted
// resets the threshold, and so does a day without a stall. If a former leader cannot write an
// entry, the call that proposed the entry fails with ErrLeadershipLost.
//
// A slow write alone proves nothing: the followers may share the disk or have equally slow disks.
// So the leader tests them by their acknowledgements. Let T be how long its write has run.
// Followers that form a majority of the voters can elect a faster leader if they have stored the
// entries of that write within T/2, and store the rest of the log within another T/2. Otherwise the
// leader repeats the test when its write has run for 2T. The test appends no entry of its own,
// because services wait for their FSM to reach the commit index.
//
// The test ignores that followers begin earlier if the entries wait for the leader's previous
// write. So a needless transfer can occur when all disks turn slow at once. Counting that head
// start would let a past pause of the followers keep a hung leader in place.
//
// Most disks pause occasionally and recover. A leader change costs a service more than such a
// pause, so a server whose disk recovered soon after a transfer waits longer the next time. A stall
// counts as a drawback for a minute, or for up to an hour after repeated long stalls.
//
// Until the transfer, followers apply nothing that the leader has not stored, except in groups. A
// committed membership change waits until the leader steps down, unless the FSM is a
// ConfigurationStore. Followers with equally slow disks do not keep a leader in place whose log
// store modifies entries. If the write has hung for five seconds and nobody can take over, new
// calls of Apply time out, and earlier ones wait for the disk.
//
// A server whose disk hangs keeps the requests that wait for it, which on a host are about 4,000
// calls. One behind a link that is too slow for the load likewise keeps several hundred abandoned
// connections. If the transport has no pipeline, syncs that take over twice its timeout make the
// requests shrink, so that a write takes up to five times as long.

// diskCheckAt returns when the leader must next check its disk for a stall, or the zero time if
// there is nothing to check. For groups, the Coordinator decides whether the disk stalls.
func (l *leadership) diskCheckAt() time.Time {
	if l.transfer.isRunning() || l.node.group != nil {
		return time.Time{}
	}
	return l.autoTransfer.nextTestAt()
}

// nextTestAt returns when to test the followers against the write in flight, or zero without one.
func (a *autoTransfer) nextTestAt() time.Time {
	switch at, since := a.writer.stallsAt(a.conf()), a.writer.since; {
	case at.IsZero():
		return at
	case a.probedAt.After(since): // the followers were already tested during this write
		return a.probedAt.Add(a.probedAt.Sub(since))
	default:
		return since.Add(a.writer.times.transferBackoff.Delay(at.Sub(since), worthMoving(a.conf())))
	}
}

// testFollowers begins the test of whether the followers write faster than the stalled leader.
func (a *autoTransfer) testFollowers(mayTransfer bool) {
	m := a.members
	if !a.probedAt.After(a.writer.since) {
		a.tried = nil
	}
	a.probedAt, a.probeIndex = a.now, 0
	inTime := a.writer.since.Add(a.writer.age(a.now) / 2)
	faster := m.votersWhere(func(p *peer) bool {
		return m.isPeerAbleTo(p, health.Acknowledge|health.Vote) && a.writer.isOvertakenBy(p.progress.Match, m.log.durable) && !p.overtookAt.After(inTime)
	})
	if mayTransfer && len(faster) >= quorumSize(len(m.voters)) {
		a.probeIndex = m.log.last.index
	}
}

// fromStalledDisk returns the target of a transfer and its timeout, once a majority of the voters
// has passed the test. If the target does not campaign, the next call picks another.
func (a *autoTransfer) fromStalledDisk() (best *peer, timeout time.Duration) {
	age, took := a.probedAt.Sub(a.writer.since), a.now.Sub(a.probedAt)
	if a.writer.inFlightBatch == nil || age <= 0 || took > age/2 {
		a.probeIndex = 0 // the write has completed, or the followers are no faster
		return nil, 0
	}
	ready := a.members.votersWhere(func(p *peer) bool { return p.progress.Match >= a.probeIndex })
	if len(ready) < quorumSize(len(a.members.voters)) {
		return nil, 0
	}
	ready = slices.DeleteFunc(ready, func(p *peer) bool { return slices.Contains(a.tried, p.server.ID) })
	best = bestSuccessor(ready, a.members.conditionsOf)
	if best == nil {
		a.probeIndex, a.tried = 0, nil
		return nil, 0
	}
	a.tried = append(a.tried, best.server.ID)
	a.writer.times.blameForTransfer()
	return best, age
}

// --- A leader without a state

// withoutState are the conditions in which a server has no state that it could send to others.
const withoutState = health.NoState | health.Diverged

// strandedTimeouts is the number of election timeouts for which a leader without a usable state
// waits for a successor.
const strandedTimeouts = 20

// checkStranded stops the leader if its FSM is unusable, there is no snapshot to restore, and no
// reachable voter has a usable FSM either. In that case only a restart, which applies the log to a
// new FSM, can rebuild the cluster's state.
func (l *leadership) checkStranded() {
	n := l.node
	c := n.conf()
	isStranded := n.fsmWork.isStateUnknown() && errors.Is(n.fsmWork.unusableErr, errStranded)
	if !isStranded || n.now.Sub(l.autoTransfer.electedAt)/strandedTimeouts < c.ElectionTimeout {
		return
	}
	isUsable := func(p *peer) bool {
		return !l.members.conditionsOf(p).Has(health.Down | withoutState)
	}
	if len(l.members.votersWhere(isUsable)) == 0 {
		n.stopWith(fmt.Errorf("no reachable voter has a usable FSM state; start this server again to rebuild its state from the log: %w", n.fsmWork.firstErr))
	}
}

// --- Priorities

// ranking holds the facts that determine how suitable a peer is as the next leader. They come from
// its last heartbeat response.
//
// Config.LeaderPriority is the weakest of the reasons for an automatic transfer (R25). Each server
// announces its own priority in its heartbeat responses. All servers therefore see the same order,
// and transfers cannot cycle. A server that announces no priority, such as a server of an earlier
// release, is never a target.
//
// Priorities never replace a leader that a caller has chosen by an explicit transfer. TimeoutNow
// has no field that says that a transfer is automatic. So the old leader first announces an
// automatic transfer in a round of heartbeats. The target treats an unannounced transfer as a
// caller's choice.
type ranking struct {
	hasPriority bool
	priority    int
	watchesDisk bool // the peer measures its disk space, and would report a shortage
}

// announcePriority returns the Capabilities that tell a leader this server's priority. The result
// is 0 if neither this server nor the leader has set a priority.
func (c *Config) announcePriority(leaders Capabilities) Capabilities {
	if c.LeaderPriority == 0 && leaders&HasPriority == 0 {
		return 0
	}
	return priorityCapabilities(c.LeaderPriority)
}

// rankingOf extracts a server's priority as a leader, and whether it watches its disk, from the
// flags of its message.
func rankingOf(c Capabilities) ranking {
	return ranking{c&HasPriority != 0, c.priority(), c&WatchesDisk != 0}
}

// outranks reports whether a peer should lead because of its priority alone.
func (a *autoTransfer) outranks(p *peer) bool {
	hasHigherPriority := p.hasPriority && p.priority > a.conf().LeaderPriority
	if !hasHigherPriority || a.isChosen || a.isStillLossy(p) {
		return false
	}
	return p.isVoter() && a.members.isPeerAbleTo(p, health.Serve) && p.conditions().Against(health.Lead) <= a.ownDrawbacks()
}

// settleTimeouts is the number of heartbeat timeouts for which a new leader ignores priorities. The
// leader waits because the fault that caused its election may not be over, and because the election
// has just interrupted the clients.
const settleTimeouts = 10

// wantsToBalance reports whether this leader should transfer leadership because a peer outranks it.
// It returns false for a while after this leader's election, and after an earlier transfer for the
// same reason.
func (a *autoTransfer) wantsToBalance() bool {
	return slices.ContainsFunc(a.members.peers, a.outranks) &&
		a.now.Sub(a.electedAt)/settleTimeouts >= a.conf().HeartbeatTimeout && !a.succession.isPaused(priorityPause, a.now)
}

// byPriority returns the peer with the highest priority among those that outrank this leader and
// have kept up for a while, or nil. isPermitted has the last word.
func (a *autoTransfer) byPriority(commit uint64, isPermitted func() bool) (best *peer) {
	for _, p := range a.members.peers {
		isReady := a.outranks(p) && a.members.trackCatchUp(p, true) && (p.progress.Match >= commit || a.isOnlyDistant(p))
		if isReady && (best == nil || p.priority > best.priority) {
			best = p
		}
	}
	if best == nil || !isPermitted() {
		return nil
	}
	return best
}

// isOnlyDistant reports whether the round trip to a peer explains why it lacks committed entries,
// as one beyond the quorum always does under steady writes. A slow disk would slow all writes once
// the peer leads. The transfer must also have the time to deliver those entries and TimeoutNow.
func (a *autoTransfer) isOnlyDistant(p *peer) bool {
	trip := p.route.Shortest // an entry may have to wait for the request before it, so it takes two
	return p.catchUp.Lag(a.now) <= 2*trip+health.SlowWrite && trip*5/2 <= a.conf().ElectionTimeout
}

// --- A leader that loses packets

// This section finds a successor for a leader whose own network loses many packets (R25).
//
// Suppose that the leader's network card drops a third of its packets. Entries need many packets in
// a row, so hardly a write commits. But heartbeats are small and overlap, so enough of them arrive
// to keep the leader in office. It would not help to step down: this server has the longest log,
// and would win again.
//
//  1. The leader sees that its links to a majority lose packets, and that its entries are late. It
//     sets TestsLinks in its heartbeats.
//  2. The fault may be the whole network's, so the followers test their links to each other. One
//     that passes sets TestsLinks in its answers.
//  3. The leader transfers to a follower that has passed, and that can win without the leader. That
//     follower does not catch up first, since entries hardly get through. This is as safe as any
//     election: the entries that it lacks are not committed, or it loses.
//  4. The followers that have passed hand no leadership back to that server while it loses packets.
//
// Late commits alone are no evidence, because an import over thin lines has them under any leader.
// Groups share one connection, on which no heartbeat overtakes another, so this is not for them.
//
// The leader notices a loss of a fifth or more. An import on a line below 64 KiB/s that drops so
// much can be taken for this fault. So can a transfer that is asked for within a second after all
// links were repaired, and a server with a higher priority may then take the leadership back.

// --- Lost packets: the leader

// overtakes tells lost packets from a thin or crowded line. A queue delays all heartbeats, and keeps
// their order. A lost packet delays one, and the next overtakes it at full speed.
type overtakes struct {
	newest uint64 // the number of the latest heartbeat that was answered
	recent uint64 // a bit for each of the last 64 answers, set if it was prompt and overtook another
}

func (o *overtakes) hear(number uint64, isPrompt bool) {
	if number <= o.newest {
		return
	}
	o.recent <<= 1
	if isPrompt && number > o.newest+1 {
		o.recent |= 1
	}
	o.newest = number
}

// areFrequent reports whether about a third of the last 16 answers overtake, as they do once a fifth
// of the packets is lost.
func (o *overtakes) areFrequent() bool { return bits.OnesCount16(uint16(o.recent)) >= 5 }

// haveEnded reports whether 64 heartbeats show hardly any loss.
func (o *overtakes) haveEnded() bool { return o.newest >= 64 && bits.OnesCount64(o.recent) <= 6 }

// continues reports whether the last answer has shown a loss.
func (o *overtakes) continues() bool { return o.recent&1 != 0 }

// lateTimeouts is for how many heartbeat timeouts an entry must wait. A change of leader fails the
// calls in flight, which is worse than a brief delay.
const lateTimeouts = 2

// lossFlag returns TestsLinks if the links to a majority lose many packets, and its entries are
// late. The oldest request first gets the time that it takes at 64 KiB/s, because a line that the
// entries fill would drop packets under any leader.
//
// While a commit has to wait for a snapshot, entries are late on any network. The followers then
// also lack what this leader has, such as a restore, and a successor would go on without it.
func (l *leadership) lossFlag() Capabilities {
	n := l.node
	getsEntries := func(p *peer) bool { return p.progress.State != progress.Installing }
	if l.isRestoreUncommitted() || !l.members.isMajority(l.members.voters, getsEntries) {
		return 0
	}
	lossy := l.members.votersWhere(func(p *peer) bool {
		if !p.overtakes.areFrequent() || p.health.lag.Waited(n.now) < lateTimeouts*n.conf().HeartbeatTimeout {
			return false
		}
		rep := p.session.replicator
		return rep == nil || n.now.Sub(rep.waits) >= timeOnSlowestLink(p.progress.Awaited())/4
	})
	if len(lossy) < quorumSize(len(l.members.voters)) {
		return 0
	}
	return TestsLinks
}

// hasCleanLinks reports whether the peer has passed the test that this leader has asked for.
func (p *peer) hasCleanLinks() bool { return p.health.reportedFlags&TestsLinks != 0 }

// winsByLinks reports whether the followers with clean links would elect p, as its log is now.
func (m *members) winsByLinks(p *peer) bool {
	backs := func(q *peer) bool {
		return q.hasCleanLinks() && q.health.reportedLastIndex <= p.health.reportedLastIndex
	}
	return p.hasCleanLinks() && len(m.votersWhere(backs)) >= quorumSize(len(m.voters))
}

// byLinks returns the best voter that wins by its links, or nil. The loss must go on, or else a
// fault of the whole network may just have ended.
func (a *autoTransfer) byLinks() *peer {
	m := a.members
	best := bestSuccessor(m.votersWhere(m.winsByLinks), m.conditionsOf)
	if best == nil || !best.overtakes.continues() {
		return nil
	}
	return best
}

// isStillLossy reports whether p has lost packets as a leader, and is not known to be mended. It may
// well keep up as a follower.
func (a *autoTransfer) isStillLossy(p *peer) bool {
	return p.server.ID == a.lossyLeader && !p.overtakes.haveEnded()
}

// --- Lost packets: the followers

// probeForLoss tests the links to the other voters while the leader asks for that. It returns
// TestsLinks if a majority, this node included, has passed. A node that is unwell makes no test:
// its disk may be why entries are late, and a successor would need it.
func (n *node) probeForLoss(req *AppendEntriesRequest) Capabilities {
	if req.Capabilities&TestsLinks == 0 {
		return 0
	}
	isWell := (n.conditions() &^ (health.AvoidsLeadership | health.DiskLow)).Allow(health.Lead)
	if !isWell || !n.isVoter() || n.preVoter == nil {
		return 0
	}
	others := n.otherVoters()
	needed := quorumSize(len(others) + 1)
	followers := slices.DeleteFunc(others, func(s Server) bool { return s.ID == n.leader.id })
	for _, t := range n.lossProbes.renew(req.Term, followers) {
		n.sendLossProbe(t)
	}
	if 1+n.lossProbes.passed() < needed {
		return 0
	}
	n.lossProbes.blame(n.leader.id)
	return TestsLinks
}

// sendLossProbe asks for a pre-vote in term 0, which nobody grants. With LeaderLost, this library
// does not log the refusal, and marks its answer with NotLeading.
func (n *node) sendLossProbe(t *lossProbe) {
	req := n.preVoteRequest(0)
	req.LeaderLost = true
	n.outbound.ask(t.to, req, t)
}

// lossProbes has a follower's latest test of its link to each voter.
type lossProbes struct {
	*stepInputs
	term  uint64 // that of the leader that has asked for them
	tests []*lossProbe

	// This node has last told lossyLeader at blamedAt that the followers' links are clean.
	lossyLeader ServerID
	blamedAt    time.Time
}

// lossProbe is a series of probes, one after the other. It fails at the first late answer.
type lossProbe struct {
	to      Server
	answers int
	sentAt  time.Time     // when the last probe was sent
	fastest time.Duration // the shortest round trip so far
	pause   time.Duration // from sentAt until the next test
}

const (
	// lossProbeLength is so long that a link which loses a fifth of its packets passes one test in
	// 5,000.
	lossProbeLength = 20

	// foreignTestPause spaces the probes to a server of hashicorp/raft, which logs each of them.
	foreignTestPause = time.Minute
)

func (ts *lossProbes) blame(leader ServerID) { ts.lossyLeader, ts.blamedAt = leader, ts.now }

// explainTransfer reports whether a transfer by the given leader must be due to its lost packets.
func (ts *lossProbes) explainTransfer(from ServerID) bool {
	return from != "" && from == ts.lossyLeader && ts.now.Sub(ts.blamedAt) <= ts.conf().HeartbeatTimeout
}

// renew drops the tests whose pause is over, and returns new ones for the voters that have none.
func (ts *lossProbes) renew(term uint64, voters []Server) (begun []*lossProbe) {
	ts.tests = slices.DeleteFunc(ts.tests, func(t *lossProbe) bool {
		return term != ts.term || ts.now.Sub(t.sentAt) > t.pause || !slices.Contains(voters, t.to)
	})
	ts.term = term
	for _, s := range voters {
		if !slices.ContainsFunc(ts.tests, func(t *lossProbe) bool { return t.to == s }) {
			timeout := ts.conf().HeartbeatTimeout
			begun = append(begun, &lossProbe{to: s, sentAt: ts.now, fastest: timeout, pause: timeout})
		}
	}
	ts.tests = append(ts.tests, begun...)
	return begun
}

// hear takes the result of a probe, and reports whether the test needs another.
func (ts *lossProbes) hear(t *lossProbe, e askedEvent) bool {
	refusal := classifyRefusal(e.err)
	lacksPreVote := refusal == hangsUpOnPreVote || refusal == knowsNoPreVote
	if e.err == nil && !e.resp.NotLeading || lacksPreVote {
		t.pause = foreignTestPause // that server makes no test itself, so no successor counts on it
		return false
	}
	took := ts.now.Sub(t.sentAt)
	isFirst := t.answers == 0 // it may have needed a dial
	if e.err != nil || !isFirst && took > t.fastest+ts.conf().heartbeatInterval() {
		return false
	}
	if !isFirst {
		t.fastest = min(t.fastest, took)
	}
	t.answers, t.sentAt = t.answers+1, ts.now
	if t.answers == lossProbeLength { // a distant result must hold until the other followers have theirs
		t.pause = max(t.pause, 3*lossProbeLength*t.fastest)
	}
	return t.answers < lossProbeLength
}

// passed returns the number of links that have passed their latest test.
func (ts *lossProbes) passed() (count int) {
	for _, t := range ts.tests {
		if t.answers == lossProbeLength {
			count++
		}
	}
	return count
}
