package raft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/protocol/health"
	"github.com/hashicorp/raft/internal/telemetry/failurelog"
)

// This file finds the conditions of a server and of its peers.

// --- A server's own conditions
//
// This section finds a server's own conditions, and keeps them for Status and the log. Package
// internal/protocol/health has the list of conditions, and the abilities that each takes away.

// selfCheck holds what a server records only in order to know its conditions, the flags for its
// health problems.
type selfCheck struct {
	findings   *findings // the present conditions, with their causes and ages
	examinedAt time.Time // when findings was last brought up to date

	// replayTo is the leader's commit index after the start or the last restore; 0 until that is
	// known.
	replayTo uint64

	replayBegan   time.Time
	fsmLag        health.Lag
	commitLag     health.Lag // times the wait for commits, across terms and roles
	compactionErr error      // why the last compaction failed; nil if it succeeded

	// refusedKeys is why the StableStore refuses a key that this library adds; nil if it accepts
	// all.
	refusedKeys error

	leaderLink leaderLink     // the test of whether this follower can connect to the leader
	lasting    failurelog.Log // limits the one log line for all conditions without their own
}

// conditions returns this server's conditions, a set of flags for its health problems, as far as
// its main loop knows. They concern its disk, its FSM, its membership, the comparison of FSM
// states, a log that conflicts with the leader's (Disputing), and a version below the required one.
func (n *node) conditions() health.Conditions {
	return n.diskConditions() | n.fsmConditions() | n.memberConditions() | n.comparisons.conditions(&n.environment, n.configs.latest().config) |
		health.If(n.forks.dispute != nil, health.Disputing) |
		health.If(n.versions.lacked.Load() > n.versions.supported, health.TooOld)
}

// diskConditions returns the health flags that concern this server's disk and stores: they are
// slow, hung, failing, short of space or unreadable, or cannot hold this library's keys. The result
// also has the flag for Config.AvoidLeadership.
func (n *node) diskConditions() health.Conditions {
	// drawbacks has the flags for a slow disk and AvoidLeadership, and capabilities those for disk
	// space. The supported version is below the configured one if the StableStore cannot store it.
	return conditionsIn(n.writer.drawbacks(n.conf(), n.now)|n.space.capabilities()) |
		health.If(n.writer.times.usual > health.SlowWrite && !n.writer.times.isOutdated(n.now), health.DiskSlow) |
		health.If(n.space.unfit.err != nil, health.SnapshotTooLarge) |
		health.If(n.writer.hangs(&n.environment), health.DiskHangs) |
		health.If(n.storeOutage != nil, health.DiskFails) |
		health.If(n.log.damage != nil || !n.work.unreadable.IsZero(), health.LogUnreadable) |
		health.If(n.snapshotFailure() != nil, health.SnapshotsFail) |
		health.If(n.self.refusedKeys != nil || n.versions.supported < n.conf().Version, health.LimitedStore)
}

// fsmConditions returns the health flags that concern the FSM: it replays the log, lags behind the
// commit index, has applied nothing since it was logged as hung, or has no usable state.
func (n *node) fsmConditions() health.Conditions {
	w, applied := &n.work, n.applied()
	return health.If(n.isReplaying(applied), health.Replaying) |
		health.If(n.self.fsmLag.IsLate(), health.FSMLags) |
		health.If(n.note.hungFSM.Lasts() && applied == w.watch.applied, health.FSMHangs) |
		health.If(w.broken, health.NoState)
}

// isReplaying reports whether the FSM is restoring a snapshot, or has not yet applied the entries
// that were committed at this server's start or last restore. Until a leader has said which entries
// those are, the whole log counts.
func (n *node) isReplaying(applied uint64) bool {
	switch {
	case n.work.restore != nil:
		return true
	// replayTo is the commit index that a leader has named.
	case n.self.replayTo > 0:
		return applied < min(n.self.replayTo, n.log.last.index)
	default:
		follows := n.leading == nil && n.leader != (serverRef{})
		// A log with only the entries of the bootstrap has nothing to replay.
		return n.log.last.index > bootstrapEntries && (applied < n.commit || follows && applied < n.log.last.index)
	}
}

// memberConditions returns the health flags that concern this server's place in the cluster, such
// as a missing leader or a lost log. A stopped or removed server gets only Down or Removed.
func (n *node) memberConditions() (c health.Conditions) {
	latest := n.configs.latest()
	self, _ := latest.config.find(n.localID)
	switch {
	case n.state == Shutdown:
		return health.Down
	case n.ownRemoval.index > 0 && n.isRemoved():
		return health.Removed
	case n.leader == (serverRef{}):
		c = health.NoLeader
	case n.leading == nil:
		c = health.If(n.self.leaderLink.failure(n.hard.term) != nil, health.CannotForward)
	default:
		c = health.If(n.leading.lacksMajority(), health.NoMajority)
	}
	// A log counts as lost if it lacks entries that a DurableFSM has (work.lost), or if this voter
	// may not vote until it has caught up. isFalselyAlone means that the server lists only itself
	// as a voter, but has followed another leader. A stranger is a server that it keeps refusing.
	return c | health.If(self.Suffrage == Staging, health.Staging) |
		health.If(n.work.lost != nil || latest.index > 0 && self.Suffrage == Voter && !n.admission.Load().MayVote(n.caughtUpTo()), health.LostLog) |
		health.If(n.note.lateAnswers.Recurring(n.now) != nil, health.SlowNetwork) |
		health.If(n.isFalselyAlone(), health.VotersDiffer) |
		health.If(n.stranger() != nil, health.Stranger)
}

// stranger returns the reason why this server keeps refusing another server's requests, such as a
// wrong cluster ID or server ID. It returns nil if the server refuses none.
func (n *node) stranger() error {
	// The three records are of requests from another cluster, of duplicate server IDs, and of
	// unrecognized servers. Only a refusal that keeps recurring counts.
	return cmp.Or(n.cluster.refusals.Recurring(n.now), n.addressBook.doubles.Recurring(n.now), n.addressBook.strangers.Recurring(n.now))
}

// snapshotFailure returns the lasting reason why snapshots do not shorten the log, or nil. Failed
// snapshots are forgotten after a while if no snapshot is due, because nothing would try again.
func (n *node) snapshotFailure() error {
	t := &n.taking
	// Repeated returns the latest failure only if it followed another without a success in between.
	switch at, err := n.note.failedSnapshots.Repeated(); {
	case t.busy && n.now.Sub(t.since) > snapshotWarnAfter:
		return errSnapshotHangs
	// The store is not at fault if no leader has confirmed the FSM's state, or that state is
	// unusable.
	case err == nil, errors.Is(err, errTentative), errors.Is(err, errBrokenFSM):
	case n.now.Sub(at) < snapshotWarnAfter, n.space.isSnapshotDue(&n.log):
		return err
	}
	// The log also stays long if the FSM's LastDurable fails, or the compaction itself.
	if err := n.fsm.unknownDurable.Load(); err != nil {
		return *err
	}
	return n.self.compactionErr
}

var errSnapshotHangs = fmt.Errorf("a snapshot has been running for more than %v", snapshotWarnAfter)

// cause returns the error behind one of this server's conditions, or nil if there is none. c is a
// single health flag.
func (n *node) cause(c health.Conditions) error {
	switch {
	case c == health.Down:
		return n.failure
	case c == health.Disputing:
		return n.forks.dispute
	case c == health.DiskFails:
		return n.storeOutage.err
	case c == health.TooOld:
		return errTooOld(n.localID, n.versions.supported, n.versions.lacked.Load())
	case c == health.SnapshotTooLarge:
		return n.space.unfit.err
	case c == health.NoState:
		return n.work.cause
	case c == health.LogUnreadable && n.log.damage != nil:
		return n.log.damage
	case c == health.LostLog && n.work.lost != nil:
		return n.work.lost
	case c == health.CannotForward:
		return n.self.leaderLink.failure(n.hard.term)
	case c == health.LimitedStore:
		return n.self.refusedKeys
	case c == health.SnapshotsFail:
		return n.snapshotFailure()
	case c == health.SlowNetwork:
		return n.note.lateAnswers.Recurring(n.now)
	case c == health.Stranger:
		return n.stranger()
	case c == health.Uncompared:
		return n.comparisons.missed
	default:
		return nil
	}
}

// findings is an immutable record of a server's conditions, with the start and the cause of each.
// The nil record is that of a healthy server.
type findings struct {
	conditions health.Conditions
	each       map[health.Conditions]failure
}

// set returns the recorded conditions, which are none for a nil record.
func (f *findings) set() health.Conditions {
	if f == nil {
		return 0
	}
	return f.conditions
}

// with returns a new record of the given conditions, a server's health problems, without modifying
// f. cause returns the error behind one condition. A condition that f already has keeps its start
// time.
func (f *findings) with(conditions health.Conditions, now time.Time, cause func(health.Conditions) error) *findings {
	if conditions == 0 {
		return nil
	}
	next := &findings{conditions, map[health.Conditions]failure{}}
	for c := range conditions.Each() {
		since := now
		// Uncompared, the wait for a comparison of FSM states, counts from the end of a replay,
		// since no comparison begins before that.
		if f.set().Has(c) && !f.each[c].at.IsZero() && !(c == health.Uncompared && f.set().Has(health.Replaying)) {
			since = f.each[c].at
		}
		next.each[c] = failure{cause(c), since}
	}
	return next
}

// problems returns the recorded health problems in the form that Status reports. The argument "of"
// is the server that has them.
func (f *findings) problems(of ServerID, now time.Time) (all []Problem) {
	for c := range f.set().Each() {
		p := Problem{Server: of, Condition: c.String()}
		if since := f.each[c].at; !since.IsZero() {
			p.Lasted.Duration = now.Sub(since)
		}
		if err := f.each[c].err; err != nil {
			p.Error = err.Error()
		}
		all = append(all, p)
	}
	return all
}

// examine updates the record of this server's conditions, its health problems, and the measurements
// behind them: how far the FSM must replay, and how long entries wait to be committed and applied.
// The causes are read again only if the conditions have changed or isDue is set, so that an
// ordinary step allocates nothing. Preferences are left out, because those flags only rank the
// servers that could lead, and are no problems.
func (n *node) examine(isDue bool) {
	s := &n.self
	if n.work.restore != nil {
		// A restore replaces the FSM's state. The replay begins anew, and the new state has neither
		// been compared with the other members' nor been built from the log alone.
		s.replayTo, n.comparisons.isProven, n.comparisons.isFromLog = 0, false, false
	} else if l := n.leading; l != nil && l.commit >= l.termStart {
		s.hearCommit(n.now, l.commit, n.applied())
	} else {
		s.hearCommit(n.now, n.forwarding.commit, n.applied())
	}
	if n.now.IsZero() {
		// The node has no clock before its first step, which will date these conditions.
		s.findings = s.findings.with(n.conditions()&^health.Preferences, n.now, n.cause)
		return
	}
	isDue = isDue || s.examinedAt.IsZero()
	// A leader's snapshot that did not fit on the disk may have ceased to be a problem.
	n.reviewUnfit()
	s.fsmLag.Observe(n.now, n.applied(), min(n.commit, n.log.durable))
	if !isDue && n.mayExamineLater() {
		return
	}
	s.examinedAt = n.now
	s.commitLag.Observe(n.now, n.commit, n.log.last.index)
	if c := n.conditions() &^ health.Preferences; isDue || c != s.findings.set() {
		s.findings = s.findings.with(c, n.now, n.cause)
	}
}

// mayExamineLater reports whether this step of the main loop may save time by not updating the
// server's health flags. That is so if the server was healthy a moment ago, and a write or a read
// is under way. The step that ends that write or read, or else the next timer, updates the flags.
func (n *node) mayExamineLater() bool {
	s, applied := &n.self, n.applied()
	isBusy := applied < n.log.last.index || n.leading != nil && n.leading.reads.underWay()
	// replayTo is the commit index that the FSM must reach after a start or a restore, and findings
	// is nil while the server has no health problem.
	hasReplayed := s.replayTo > 0 && applied >= s.replayTo
	isHealthy := s.findings == nil && hasReplayed && n.leader.id != "" && n.storeOutage == nil
	return isBusy && isHealthy && n.now.Sub(s.examinedAt) < time.Millisecond
}

// hearCommit notes a leader's commit index as the index up to which the FSM must apply entries
// before this server stops counting as Replaying. A leader's first requests understate its commit
// index, so the index may still rise for a second.
func (s *selfCheck) hearCommit(now time.Time, commit, applied uint64) {
	switch {
	case s.replayTo == 0 && commit >= applied:
		s.replayTo, s.replayBegan = commit, now
	case applied < s.replayTo && now.Sub(s.replayBegan) < time.Second:
		s.replayTo = max(s.replayTo, commit)
	}
}

// unlogged are the conditions that no event announces with a log line of its own.
const unlogged = health.DiskSlow | health.CannotForward | health.FSMLags | health.Replaying | health.NoMajority

// checkConditions refreshes the causes of this server's conditions, its health problems. It logs
// those that last and have no log line of their own, and tests the link to the leader. It runs
// periodically, when the gauges are emitted.
func (n *node) checkConditions() {
	n.examine(true)
	var lasting health.Conditions
	// unlogged is the set of conditions without a log line of their own.
	for c := range (n.self.findings.set() & unlogged).Each() {
		lasting |= health.If(n.now.Sub(n.self.findings.each[c].at) >= failurelog.Lasting, c)
	}
	if lasting == 0 {
		n.self.lasting.Over(n.now, n.logger.Info, "this server's lasting problem is over")
	} else {
		n.self.lasting.Failed(n.now, n.logger.Warn, "this server has a lasting problem", "conditions", lasting.String(),
			"hint", "raftctl status says what to do")
	}
	if n.mayTestLink() {
		n.out.testLink(&n.self.leaderLink, n.leader, n.hard.term)
	}
}

// conditionsIn returns the conditions that the flags of a heartbeat response stand for. Conditions
// are the flags of package health. The flag Replays does not say why entries wait for the FSM, so
// it always becomes Replaying.
func conditionsIn(flags Capabilities) health.Conditions {
	return health.If(flags&AvoidsLeadership != 0, health.AvoidsLeadership) |
		health.If(flags&DiskStalls != 0, health.DiskStalled) |
		health.If(flags&DiskLow != 0, health.DiskLow) |
		health.If(flags&DiskFull != 0, health.DiskFull) |
		health.If(flags&Replays != 0, health.Replaying) |
		health.If(flags&StateDiverged != 0, health.Diverged) |
		health.If(flags&StateUnjudged != 0, health.Uncompared)
}

// reportedFlags returns the flags by which this server tells a leader about its conditions. It
// takes the time as an argument, because heartbeats are answered outside the main loop, where n.now
// is stale. The flag Replays stands for every condition that keeps entries waiting for the FSM.
func (n *node) reportedFlags(now time.Time) Capabilities {
	// These are the flags for a slow disk or AvoidLeadership, for disk space, and for the result of
	// comparing FSM states.
	c := n.writer.drawbacks(n.conf(), now) | n.space.capabilities() | n.stateCapabilities()
	// An FSM that is far behind the commit index is reported after a tenth of health.Late, so that
	// the leader soon prefers another server for a leadership transfer.
	isFallingBehind := n.commit >= n.applied()+farBehind && n.self.fsmLag.Waited(now) >= health.Late/10
	if isFallingBehind || n.fsmConditions().Has(health.OfFSM) {
		c |= Replays
	}
	return c
}

// farBehind is the number of waiting entries at which a follower reports Replays before the entries
// are late. That is no problem yet, but the leader should prefer another successor.
const farBehind = 256

// letsOthersGoFirst reports whether this server would lead badly, and so delays its campaign (R25).
// Low space causes no delay, because the disks of a cluster tend to fill together.
func (n *node) letsOthersGoFirst() bool {
	return !(n.conditions() &^ health.DiskLow).Allow(health.Lead) && len(n.otherVoters()) > 0
}

// --- The link to the leader

// leaderLink tests whether a follower can reach its leader. Heartbeats and entries travel on the
// leader's connections, so a follower can be up to date although its calls never arrive. The groups
// of a host do not use a leaderLink, because the host tests its connections for all of them.
type leaderLink struct {
	isTesting atomic.Bool
	broken    atomic.Pointer[brokenLink]
	soughtIn  uint64 // the last term in which findLeader has done its work; owned by the main loop
}

// mayTestLink reports whether this server should test its link to the leader: it is a follower that
// is not one of many Raft groups on a host, and the leader accepts forwarded calls.
func (n *node) mayTestLink() bool {
	return n.leading == nil && n.group == nil && n.forwarding.offer == takesCalls
}

// findLeader tests at once whether this follower can reach a new leader that advertises another
// address than the configuration has for it, so that forwarded calls soon go to the address that
// works.
func (n *node) findLeader() {
	k := &n.self.leaderLink
	// The addresses are compared only once in each term.
	if k.soughtIn == n.hard.term || !n.mayTestLink() || k.isTesting.Load() {
		return
	}
	if s, ok := n.configs.latest().config.find(n.leader.id); ok {
		k.soughtIn = n.hard.term
		if s.Address != n.leader.addr {
			n.out.testLink(k, n.leader, n.hard.term)
		}
	}
}

// brokenLink is the reason why the leader of a term cannot be reached.
type brokenLink struct {
	term uint64
	err  error
}

// linkAttempts is how many requests must fail in a row before the link counts as broken.
const linkAttempts = 3

// failure returns why the leader of the given term cannot be reached, or nil.
func (k *leaderLink) failure(term uint64) error {
	if b := k.broken.Load(); b != nil && b.term == term {
		return b.err
	}
	return nil
}

// testLink asks the leader for its identity on a worker goroutine, until the leader answers or is
// replaced. It remembers the address that has worked, for later calls. After linkAttempts failures
// it records the error in k, for as long as the test goes on. At most one test runs at a time.
func (d dialer) testLink(k *leaderLink, leader serverRef, term uint64) {
	s := d.shared
	if s.forwarder == nil || !k.isTesting.CompareAndSwap(false, true) {
		return
	}
	s.workers.Go(func() {
		defer k.isTesting.Store(false)
		defer k.broken.Store(nil)
		for attempt := 1; s.status().leader.Term == term; attempt++ {
			pause := s.config.Load().answerTime()
			var err error
			for _, address := range s.leaderAddresses(leader) {
				failure := s.checkLink(Server{ID: leader.id, Address: address}, 2*pause)
				if failure == nil {
					s.leaderRoute.Store(&route{leader, address})
					return
				}
				err = cmp.Or(err, failure)
			}
			if attempt >= linkAttempts {
				k.broken.Store(&brokenLink{term, err})
			}
			select {
			case <-time.After(pause):
			case <-s.stopping:
				return
			}
		}
	})
}

// checkLink returns an error unless another server answers at its address within the timeout.
func (s *shared) checkLink(to Server, timeout time.Duration) error {
	ctx, cancel := s.whileRunning(context.Background(), timeout)
	defer cancel()
	resp, err := ask(ctx, s.trans, s.localID, to.ID, to.Address, plainRequest(ForwardIdentity))
	if err == nil && ServerID(resp.ID) == s.localID {
		// Either this server has answered itself, or the transport echoes headers (R26). A request
		// that no server takes from itself tells which. signed adds this server's header to the
		// request.
		resp, err = ask(ctx, s.trans, s.localID, to.ID, to.Address, s.signed(plainRequest(ForwardHistory)))
	}
	if err != nil {
		return err
	}
	return s.checkSender(to, resp)
}

// --- A leader's peers
//
// This section finds the conditions of a leader's peers, and counts the voters that have an
// ability.
//
// A peer may answer heartbeats and yet take no entries. The evidence for that is always a failed
// request, and never a lack of progress: a slow line, a slow disk or a long restore keeps a healthy
// peer's match index still for minutes.

// peerHealth is the leader's evidence of a peer's conditions, the flags for its health problems.
// observed holds those that the leader derives itself, from the peer's progress and failed
// requests.
type peerHealth struct {
	reported     Capabilities // the flags of the peer's last heartbeat response
	reportedAt   time.Time    // when that heartbeat was sent
	reportedLast uint64       // the last index in that response, durable or not
	observed     health.Conditions
	lag          health.Lag
	loop         snapshotLoop

	// refusedSince is when the first request failed since the peer last took entries; zero if none
	// has.
	refusedSince time.Time

	followsSince time.Time // the first heartbeat after the peer had an entry of this term
	doubtedUntil time.Time // until then, only an acknowledgement shows that the peer takes entries

	// sent is how many bytes of the running snapshot transfer were sent at the last heartbeat.
	sent int64

	movedAt time.Time // when that number last grew
}

// conditions returns the peer's health flags that do not depend on the time since the last contact:
// those that the leader has observed or the peer has reported, and those for a lost log, an
// unusable FSM state, and a configuration with other voters than the leader's.
func (p *peer) conditions() health.Conditions {
	return p.observed | conditionsIn(p.reported) | health.If(p.lostLog, health.LostLog) | health.If(p.needsSnapshot, health.NoState) |
		health.If(p.list.differs, health.VotersDiffer)
}

// holdsUpFirstCommit reports whether the peer lacks the first entry of this leader's term
// (termStart), that entry is uncommitted, and this server has waited for a commit for health.Late.
// The wait includes earlier terms: peer.lag restarts with each leadership, and so never expires
// while leaders change quickly.
func (l *leadership) holdsUpFirstCommit(p *peer) bool {
	return l.commit < l.termStart && p.progress.Match < l.termStart && l.self.commitLag.IsLate()
}

// conditionsOf returns the flags for a peer's health problems, as far as this leader knows. A peer
// that has not answered a new leader yet counts as up until a request fails or LeaderLeaseTimeout
// has passed.
func (l *leadership) conditionsOf(p *peer) health.Conditions {
	// The last heartbeat has failed, and no request that was sent since has succeeded.
	isStillSilent := p.silent && (!p.answered || p.contact.Before(p.missedAt))
	hasOnlyFailed := !p.answered && p.failures > 0
	return p.conditions() | health.If(isStillSilent || hasOnlyFailed || l.isOverdue(p), health.Down)
}

// isOverdue reports whether a peer's last answer arrived more than a LeaderLeaseTimeout ago.
func (l *leadership) isOverdue(p *peer) bool {
	// contact is when the answered request was sent, so a round trip is added. Until the peer's
	// first answer, the time that a vote took stands in for that.
	trip := p.roundTrip
	if !p.answered {
		trip = l.election.voteTook
	}
	return l.now.Sub(p.contact)-trip >= l.conf().LeaderLeaseTimeout
}

// can reports whether a peer's health allows all of the given abilities, such as acknowledging
// entries or leading.
func (l *leadership) can(p *peer, a health.Abilities) bool { return l.conditionsOf(p).Allow(a) }

// isInDoubt reports whether it is too early to tell if a peer takes entries: the peer has not
// answered yet, is silent or has just come back, or its latest requests have failed. Callers put
// off irreversible decisions meanwhile.
func (l *leadership) isInDoubt(p *peer) bool {
	// A request has failed since the peer last took entries, or the peer has only just come back.
	hasFailed := !p.refusedSince.IsZero() || l.now.Before(p.doubtedUntil)
	// The peer is being sent a snapshot, or has reported that it is restoring one.
	getsSnapshot := p.sending != nil || p.restores
	return !p.answered || p.silent || hasFailed && !getsSnapshot
}

// lastingAfter is how long a peer must fail to take entries before it counts as down.
func (c *Config) lastingAfter() time.Duration { return max(failurelog.Lasting, c.hungAfter()) }

// isMajority reports whether this leader and the peers for which counts is true are a majority of
// the given voters.
func (l *leadership) isMajority(voters []ServerID, counts func(*peer) bool) bool {
	found := 0
	for _, id := range voters {
		if p := l.peer(id); id == l.localID || p != nil && counts(p) {
			found++
		}
	}
	return found >= quorumSize(len(voters))
}

// votersWithout returns the voters other than the given server.
func (l *leadership) votersWithout(id ServerID) []ServerID {
	return slices.DeleteFunc(slices.Clone(l.voters), func(voter ServerID) bool { return voter == id })
}

// noteRefusal records that a request with entries or a snapshot to a peer has failed. If such
// failures go on for lastingAfter, the peer gets the health flag NoEntries. Until then
// (doubtedUntil), only an acknowledgement shows that the peer takes entries.
func (l *leadership) noteRefusal(p *peer) {
	if p.refusedSince.IsZero() {
		p.refusedSince, p.doubtedUntil = l.now, l.now.Add(l.conf().lastingAfter())
	}
}

// welcomeBack records that a silent peer answers again, and forgets the requests that failed while
// the peer was away. Until doubtedUntil, only an acknowledgement shows that the peer takes entries.
func (l *leadership) welcomeBack(p *peer) {
	// reportedAt is when the last heartbeat that the peer has answered was sent. p.loop detects a
	// peer that needs one snapshot after another.
	if l.now.Sub(p.reportedAt) >= health.Late {
		p.loop.floor = 0 // the absence explains why the peer needs another snapshot
	}
	p.refusedSince, p.doubtedUntil = time.Time{}, l.now.Add(l.conf().lastingAfter())
}

// forgive forgets a peer's failed requests and the conditions that came from them, because the peer
// has taken entries or needs none.
func (p *peer) forgive() {
	p.refusedSince, p.doubtedUntil, p.observed = time.Time{}, time.Time{}, p.observed&^(health.NoEntries|health.SnapshotTooLarge)
}

// examinePeer records a peer's response to the heartbeat sent at the given time, and derives from
// it the peer's conditions, the flags for its health problems.
func (l *leadership) examinePeer(p *peer, resp *AppendEntriesResponse, sent time.Time) {
	p.reported, p.reportedAt, p.reportedLast = resp.Capabilities, sent, resp.LastLog
	p.lag.Observe(l.now, p.progress.Match, l.log.last.index)
	if p.progress.Match == l.log.last.index {
		// The peer needs no entries, so its failed requests no longer count.
		p.forgive()
	}
	// termStart is the index of the first entry of this leader's term.
	if p.followsSince.IsZero() && p.progress.Match >= l.termStart {
		p.followsSince = sent
	}
	// loop is the flag for a peer that needs one snapshot after another. isRefusing means that
	// requests with entries have failed for too long to be a passing fault.
	loop := l.examineLoop(p)
	isRefusing := !p.refusedSince.IsZero() && l.now.Sub(p.refusedSince) >= l.conf().lastingAfter()
	takesSnapshot := l.trackSnapshot(p)
	p.observed = health.If(!takesSnapshot && isRefusing, health.NoEntries) |
		health.If(p.awaitsSpace() && isRefusing, health.SnapshotTooLarge) | loop |
		health.If(resp.Version < l.versions.required.Load(), health.TooOld) |
		health.If(p.lag.IsLate(), health.CatchingUp) |
		// A peer that waits to become a voter keeps failing to prove that it can reach this leader.
		health.If(p.server.Suffrage == Staging && p.failureLogs.callBack.Lasts(), health.CannotForward)
}

// trackSnapshot notes the progress of a snapshot transfer to a peer, and reports whether the peer
// is restoring a snapshot, or receiving one without a long stall (lastingAfter). The bytes that are
// sent at the start of a transfer prove nothing, because they may only have filled a buffer.
func (l *leadership) trackSnapshot(p *peer) bool {
	if p.restores || p.sending == nil {
		return p.restores
	}
	data := p.sending.data.Load()
	if data == nil {
		return true // the transfer waits for its turn
	}
	// p.sent is the number of bytes at the last heartbeat, and p.sending.sent the time at which the
	// transfer began.
	if sent := data.Count(); sent != p.sent {
		p.sent = sent
		if l.now.Sub(p.sending.sent) > l.conf().HeartbeatTimeout {
			p.movedAt = l.now
		}
	}
	return l.now.Sub(p.movedAt) < l.conf().lastingAfter()
}
