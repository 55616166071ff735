package raft

import (
	"time"

	"github.com/hashicorp/raft/internal/protocol/health"
	"github.com/hashicorp/raft/internal/protocol/progress"
	"github.com/hashicorp/raft/internal/telemetry/failurelog"
)

// This file finds the conditions of a leader's peers.
//
// A peer may answer heartbeats and yet take no entries. The evidence for that is always a failed
// request, and never a lack of progress: a slow line, a slow disk or a long restore keeps a healthy
// peer's match index still for minutes.

// peerHealth is the leader's evidence of a peer's conditions.
type peerHealth struct {
	reportedFlags     Capabilities // the flags of its last heartbeat response, such as DiskFull
	reportedAt        time.Time    // when that heartbeat was sent
	reportedLastIndex uint64       // the last index in that response, durable or not

	// observedConditions are the problems that the leader derives itself, from the peer's progress
	// and failed requests.
	observedConditions health.Conditions

	lag health.Lag // times how long the peer's match index stays behind the log

	// compactedIndex is the leader's last compacted index when the peer was found below it, or 0.
	// isLooping is true if the peer has reached such an index, and is below a later one.
	compactedIndex uint64
	isLooping      bool

	// failingSince is when the first request failed since the peer last took entries; zero if none
	// has.
	failingSince time.Time

	// followsSince is when the leader sent the first heartbeat whose answer found the peer with an
	// entry of this term; zero until then.
	followsSince time.Time

	// A peer that answers heartbeats, and to which no request has failed, is normally assumed to
	// take entries. After a first failed request, or the peer's return from silence, that
	// assumption is off until needsAckUntil, one peerFailureTimeout later, and for as long as
	// failingSince is set. The doubt ends at once if the peer acknowledges entries, or needs none.
	needsAckUntil time.Time

	// snapshotBytesSent is how many bytes of the running snapshot transfer were sent at the last
	// heartbeat.
	snapshotBytesSent int64

	snapshotProgressAt time.Time // when that number last grew
}

// conditions returns those of the peer's conditions that do not depend on the time of the last
// contact.
func (p *peer) conditions() health.Conditions {
	return p.health.observedConditions | conditionsFromFlags(p.health.reportedFlags) |
		health.If(p.loss.hasLostLog, health.LostLog) |
		health.If(p.install.needsSnapshot, health.NoState) |
		health.If(p.reportedConfig.hasOtherVoters, health.VotersDiffer)
}

// peerFailureTimeout is how long a peer must fail to take entries before the leader treats that as
// a health problem, and not as a passing fault.
func (c *Config) peerFailureTimeout() time.Duration {
	return max(failurelog.Lasting, c.hungWriteTimeout())
}

// fail records that a request with entries or a snapshot has failed.
func (h *peerHealth) fail(now time.Time, c *Config) {
	if h.failingSince.IsZero() {
		h.failingSince, h.needsAckUntil = now, now.Add(c.peerFailureTimeout())
	}
}

// answersAgain forgets the requests that failed while the peer was away. The peer has yet to be
// tried; see needsAckUntil.
func (h *peerHealth) answersAgain(now time.Time, c *Config) {
	if now.Sub(h.reportedAt) >= health.Late {
		h.compactedIndex = 0 // a long absence explains the need for the next snapshot
	}
	h.failingSince, h.needsAckUntil = time.Time{}, now.Add(c.peerFailureTimeout())
}

// clearFailures forgets the failed requests and the conditions that came from them, because the
// peer has taken entries or needs none.
func (h *peerHealth) clearFailures() {
	h.failingSince, h.needsAckUntil = time.Time{}, time.Time{}
	h.observedConditions &^= health.NoEntries | health.SnapshotTooLarge
}

// hearFullDisk takes the flags of an acknowledgement. A disk counts as full until a heartbeat
// response says otherwise.
func (h *peerHealth) hearFullDisk(flags Capabilities) { h.reportedFlags |= flags & DiskFull }

// hearHeartbeat records the response to the heartbeat that was sent at the given time.
func (h *peerHealth) hearHeartbeat(resp *AppendEntriesResponse, sent time.Time, hasEntryOfTerm bool) {
	h.reportedFlags, h.reportedAt, h.reportedLastIndex = resp.Capabilities, sent, resp.LastLog
	if h.followsSince.IsZero() && hasEntryOfTerm {
		h.followsSince = sent
	}
}

// judge derives observedConditions after a heartbeat. others are those that the caller has found.
func (h *peerHealth) judge(in *stepInputs, pr *progress.Progress, install *peerInstall, log *raftLog, others health.Conditions) {
	h.lag.Observe(in.now, pr.Match, log.last.index)
	if pr.Match == log.last.index {
		h.clearFailures()
	}
	h.detectSnapshotLoop(pr, log.lastCompacted.index)
	keepsFailing := !h.failingSince.IsZero() && in.now.Sub(h.failingSince) >= in.conf().peerFailureTimeout()
	takesSnapshot := h.trackSnapshotTransfer(in, install)
	h.observedConditions = others | health.If(!takesSnapshot && keepsFailing, health.NoEntries) |
		health.If(install.awaitsSpace(pr) && keepsFailing, health.SnapshotTooLarge) |
		health.If(h.isLooping, health.SnapshotLoop) | health.If(h.lag.IsLate(), health.CatchingUp)
}

// detectSnapshotLoop finds out whether the leader compacts its log faster than the peer installs
// snapshots. For example, the peer needs a snapshot because the log is compacted up to index 100.
// By the time the peer has reached 100, the log is compacted up to 200.
//
// It relies on the peer's last index alone, which every version reports, because the response to a
// snapshot is lost if the restore outlasts the transport's timeout.
func (h *peerHealth) detectSnapshotLoop(pr *progress.Progress, compacted uint64) {
	switch {
	case !h.lag.IsLate(): // the peer has caught up
		h.compactedIndex, h.isLooping = 0, false
	case pr.State != progress.Installing || h.reportedLastIndex >= compacted:
		// The peer is behind, but needs no snapshot at present.
	case h.compactedIndex == 0: // the peer needs its first snapshot
		h.compactedIndex = compacted
	case h.reportedLastIndex >= h.compactedIndex:
		h.compactedIndex, h.isLooping = compacted, true
		h.clearFailures() // the peer has taken the last snapshot, even if the request has timed out
	}
}

// trackSnapshotTransfer reports whether the peer is restoring a snapshot, or receiving one that has
// advanced within peerFailureTimeout. The bytes that are sent at the start of a transfer prove
// nothing, because they may only have filled a buffer.
func (h *peerHealth) trackSnapshotTransfer(in *stepInputs, install *peerInstall) bool {
	if install.isRestoring() || install.outgoing == nil {
		return install.isRestoring()
	}
	data := install.outgoing.data.Load()
	if data == nil {
		return true // the transfer waits for its turn
	}
	if count := data.Count(); count != h.snapshotBytesSent {
		h.snapshotBytesSent = count
		if in.now.Sub(install.outgoing.sent) > in.conf().HeartbeatTimeout {
			h.snapshotProgressAt = in.now
		}
	}
	return in.now.Sub(h.snapshotProgressAt) < in.conf().peerFailureTimeout()
}

// delaysFirstCommit reports whether a peer is one of those that keep a new leader from committing
// the first entry of its term. Status then shows the peer as CatchingUp. The peer must lack that
// entry, and this server must have waited for a commit for five seconds (health.Late).
//
// That wait is timed across terms. A timer that began with this leadership would never expire while
// leaders change quickly.
func (l *leadership) delaysFirstCommit(p *peer) bool {
	return l.commit < l.firstIndexOfTerm && p.progress.Match < l.firstIndexOfTerm && l.ownHealth.commitLag.IsLate()
}

// isHealthUncertain reports whether it is too early to tell if a peer takes entries. Callers put
// off irreversible decisions, such as membership changes, meanwhile. It is too early if:
//
//   - the peer has not answered this leader yet, or has missed its last heartbeat; or
//   - the peer has acknowledged no entries since a request failed, or since it recently came back
//     from silence. A peer that needs no entries, or receives or restores a snapshot, is excused.
func (p *peer) isHealthUncertain(now time.Time) bool {
	owesAck := !p.health.failingSince.IsZero() || now.Before(p.health.needsAckUntil)
	getsSnapshot := p.install.outgoing != nil || p.install.isRestoring()
	return !p.contact.hasAnswered || p.contact.isSilent || owesAck && !getsSnapshot
}
