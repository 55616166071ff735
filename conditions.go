package raft

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft/internal/failurelog"
	"github.com/hashicorp/raft/internal/health"
)

// This file finds a server's own conditions, and keeps them for Status and the log. Package
// internal/health has the list of conditions, and the abilities that each takes away.

// selfCheck holds what a server records only in order to know its conditions.
type selfCheck struct {
	findings      *findings
	examinedAt    time.Time // when findings was last brought up to date
	replayTo      uint64    // the leader's commit index after the start or the last restore; 0 until that is known
	replayBegan   time.Time
	fsmLag        health.Lag
	commitLag     health.Lag // times the wait for commits, across terms and roles
	compactionErr error      // why the last compaction failed; nil if it succeeded
	refusedKeys   error      // why the StableStore refuses a key that this library adds; nil if it accepts all
	leaderLink    leaderLink
	lasting       failurelog.Log // rate-limits the log line about the unlogged conditions
}

// conditions returns the conditions that this server is in, as far as its main loop knows.
func (n *node) conditions() health.Conditions {
	return n.diskConditions() | n.fsmConditions() | n.memberConditions() | n.comparisons.conditions(&n.environment, n.configs.latest().config) |
		health.If(n.forks.dispute != nil, health.Disputing) |
		health.If(n.versions.lacked.Load() > n.versions.supported, health.TooOld)
}

func (n *node) diskConditions() health.Conditions {
	return conditionsIn(n.writer.drawbacks(n.conf(), n.now)|n.space.capabilities()) |
		health.If(n.writer.times.usual > health.SlowWrite, health.DiskSlow) |
		health.If(n.writer.hangs(&n.environment), health.DiskHangs) |
		health.If(n.storeOutage != nil, health.DiskFails) |
		health.If(n.log.damage != nil || !n.work.unreadable.IsZero(), health.LogUnreadable) |
		health.If(n.snapshotFailure() != nil, health.SnapshotsFail) |
		health.If(n.self.refusedKeys != nil || n.versions.supported < n.conf().Version, health.LimitedStore)
}

func (n *node) fsmConditions() health.Conditions {
	w, applied := &n.work, n.applied()
	return health.If(n.isReplaying(applied), health.Replaying) |
		health.If(n.self.fsmLag.IsLate(), health.FSMLags) |
		health.If(n.note.hungFSM.Lasts() && applied == w.watch.applied, health.FSMHangs) |
		health.If(w.broken, health.NoState)
}

// isReplaying reports whether the FSM is restoring a snapshot, or has not yet applied the entries
// that were committed at this server's start or last restore. Until a leader has said which entries those are,
// the whole log counts.
func (n *node) isReplaying(applied uint64) bool {
	switch {
	case n.work.restore != nil:
		return true
	case n.self.replayTo > 0:
		return applied < min(n.self.replayTo, n.log.last.index)
	default:
		follows := n.leading == nil && n.leader != (serverRef{})
		return n.log.last.index > bootstrapEntries && (applied < n.commit || follows && applied < n.log.last.index)
	}
}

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
	return c | health.If(self.Suffrage == Staging, health.Staging) |
		health.If(n.work.lost != nil || latest.index > 0 && self.Suffrage == Voter && !n.admission.Load().MayVote(latest.index), health.LostLog) |
		health.If(n.note.lateAnswers.Recurring(n.now) != nil, health.SlowNetwork) |
		health.If(n.stranger() != nil, health.Stranger)
}

// stranger returns why this server keeps refusing another, or nil if it refuses none.
func (n *node) stranger() error {
	return cmp.Or(n.cluster.refusals.Recurring(n.now), n.addressBook.doubles.Recurring(n.now), n.addressBook.strangers.Recurring(n.now))
}

// snapshotFailure returns the lasting reason why snapshots do not shorten the log, or nil. Failed
// snapshots are forgotten after a while if no snapshot is due, because nothing would try again.
func (n *node) snapshotFailure() error {
	t := &n.taking
	switch at, err := n.note.failedSnapshots.Repeated(); {
	case t.busy && n.now.Sub(t.since) > snapshotWarnAfter:
		return errSnapshotHangs
	case err == nil, errors.Is(err, errTentative), errors.Is(err, errBrokenFSM):
	case n.now.Sub(at) < snapshotWarnAfter, n.log.hasGrownBy(n.conf().SnapshotThreshold):
		return err
	}
	if err := n.fsm.unknownDurable.Load(); err != nil {
		return *err
	}
	return n.self.compactionErr
}

var errSnapshotHangs = fmt.Errorf("a snapshot has been running for more than %v", snapshotWarnAfter)

// cause returns the error behind one of this server's conditions, or nil if there is none.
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

func (f *findings) set() health.Conditions {
	if f == nil {
		return 0
	}
	return f.conditions
}

// with returns the record that follows f when the server is in the given conditions.
func (f *findings) with(conditions health.Conditions, now time.Time, cause func(health.Conditions) error) *findings {
	if conditions == 0 {
		return nil
	}
	next := &findings{conditions, map[health.Conditions]failure{}}
	for c := range conditions.Each() {
		since := now
		if f.set().Has(c) {
			since = f.each[c].at
		}
		next.each[c] = failure{cause(c), since}
	}
	return next
}

// problems returns the findings in the form that Status reports.
func (f *findings) problems(of ServerID, now time.Time) (all []Problem) {
	for c := range f.set().Each() {
		p := Problem{Server: of, Condition: c.String(), Lasted: Duration{now.Sub(f.each[c].at)}}
		if err := f.each[c].err; err != nil {
			p.Error = err.Error()
		}
		all = append(all, p)
	}
	return all
}

// examine updates the record of this server's conditions. The causes are read again only if the
// conditions have changed or isDue is set, so that an ordinary step allocates nothing.
func (n *node) examine(isDue bool) {
	s := &n.self
	if n.work.restore != nil {
		s.replayTo, n.comparisons.isProven = 0, false
	} else if l := n.leading; l != nil && l.commit >= l.termStart {
		s.hearCommit(n.now, l.commit, n.applied())
	} else {
		s.hearCommit(n.now, n.forwarding.commit, n.applied())
	}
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

// mayExamineLater reports whether this server was healthy a moment ago, and is in the middle of a write
// or a read. The step that ends the call, or else the next timer, then examines the server again.
func (n *node) mayExamineLater() bool {
	s, applied := &n.self, n.applied()
	isBusy := applied < n.log.last.index || n.leading != nil && n.leading.reads.underWay()
	return isBusy && s.findings == nil && s.replayTo > 0 && applied >= s.replayTo &&
		n.leader.id != "" && n.storeOutage == nil && n.now.Sub(s.examinedAt) < time.Millisecond
}

// hearCommit fixes the end of a replay from the leader's commit index. The first requests of a session
// understate that index, so the end may still move for a moment.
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

// checkConditions runs with the gauges. It refreshes the causes of this server's conditions, logs
// the conditions that last, and tests the way to the leader.
func (n *node) checkConditions() {
	n.examine(true)
	var lasting health.Conditions
	for c := range (n.self.findings.set() & unlogged).Each() {
		lasting |= health.If(n.now.Sub(n.self.findings.each[c].at) >= failurelog.Lasting, c)
	}
	if lasting == 0 {
		n.self.lasting.Over(n.now, n.logger.Info, "this server's lasting problem is over")
	} else {
		n.self.lasting.Failed(n.now, n.logger.Warn, "this server has a lasting problem", "conditions", lasting.String(),
			"hint", "raftctl status says what to do")
	}
	if n.leading == nil && n.group == nil && n.forwarding.offer == takesCalls {
		n.out.testLink(&n.self.leaderLink, n.leader, n.hard.term)
	}
}

// conditionsIn returns the conditions that the flags of a heartbeat response stand for. The flag
// Replays does not say why entries wait for the FSM.
func conditionsIn(flags Capabilities) health.Conditions {
	return health.If(flags&AvoidsLeadership != 0, health.AvoidsLeadership) |
		health.If(flags&DiskStalls != 0, health.DiskStalled) |
		health.If(flags&DiskLow != 0, health.DiskLow) |
		health.If(flags&DiskFull != 0, health.DiskFull) |
		health.If(flags&Replays != 0, health.Replaying) |
		health.If(flags&StateDiverged != 0, health.Diverged) |
		health.If(flags&StateUnjudged != 0, health.Uncompared)
}

// reportedFlags returns the flags by which this server tells a leader about its conditions. It takes
// the time as an argument, because heartbeats are answered between steps.
func (n *node) reportedFlags(now time.Time) Capabilities {
	c := n.writer.drawbacks(n.conf(), now) | n.space.capabilities() | n.stateCapabilities()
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
