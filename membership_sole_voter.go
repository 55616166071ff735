package raft

import (
	"fmt"
	"slices"
)

// This file keeps a member of a larger cluster from leading as its only voter.
//
// A sole voter needs nobody's vote, so nobody can tell it that its configuration is false. It is
// false on a member that was bootstrapped or recovered alone by mistake, since logs match by index
// and term alone. It is outdated on a server that replays the log of a time when it was alone.
//
// R43: A sole voter that follows another leader marks that leader's term, before it stores the
// leader's entries or snapshot. It then does not campaign, and votes like a server without a
// configuration. That needs no help from the leader or the transport, and ends in one of three
// ways:
//
//   - The server gets a configuration with another voter.
//   - A leader has made its configuration, and its log has reached the marked term. The leader of
//     that term has no vote in its own log then, and so has really left this server alone.
//   - The server is recovered. Every recovery that does not know the mark leaves a new snapshot
//     with the configuration index 1, and an empty log. A marked server therefore never empties its
//     log by a snapshot of its own.

// followMark records that a sole voter has followed another leader.
type followMark struct {
	term uint64 // the term of the last such leader; 0 for no mark

	// base is the last snapshot with a forced configuration that this sole voter may find with an
	// empty log, although it was not recovered. It is stored only with a term.
	base entryID

	// isFresh is true if base was received since the last start, so its store may yet rename it.
	isFresh bool
}

// followFormat is the line that holds a followMark in the record of unrestored snapshots.
const followFormat = "followed %d %d@%d %t"

func (m followMark) String() string {
	return fmt.Sprintf(followFormat, m.term, m.base.index, m.base.term, m.isFresh)
}

func parseFollowMark(line string) (m followMark, ok bool) {
	_, err := fmt.Sscanf(line, followFormat, &m.term, &m.base.index, &m.base.term, &m.isFresh)
	return m, err == nil
}

// refutes reports whether the mark forbids a sole voter to lead by the configuration c, if its log
// ends with the given entry. An entry of a later term than the mark comes from a recovery, or from
// a run of another version.
func (m followMark) refutes(c configEntry, last entryID) bool {
	return last.term < m.term || last.term == m.term && c.isForced()
}

// isForced reports whether a configuration comes from a bootstrap or from a recovery's snapshot,
// and not from a leader.
func (c configEntry) isForced() bool { return c.index == 1 }

// isSoleVoterIn reports whether this server is the only voter of a configuration.
func (s *shared) isSoleVoterIn(c configEntry) bool {
	isOther := func(member Server) bool { return member.Suffrage == Voter && member.ID != s.localID }
	return !slices.ContainsFunc(c.config.Servers, isOther) && c.config.isVoter(s.localID)
}

// isFalselyAlone reports whether this server is the only voter of a configuration by which it must
// not lead.
func (n *node) isFalselyAlone() bool {
	latest := n.configs.latest()
	return n.forks.record.followed.refutes(latest, n.log.last) && n.isSoleVoterIn(latest)
}

// followEntries sets the mark after this server has carried out a plan for a leader's request. A
// request that matches only the start of the log proves nothing, because all logs start alike. A
// leader whose removal is not committed may be elected again, so a configuration that a leader has
// made is put in doubt only by new entries.
func (n *node) followEntries(plan appendPlan) {
	isEvidence := plan.match >= n.log.last.index && (len(plan.entries) > 0 || n.configs.latest().isForced())
	if isEvidence && n.mayRestartAlone() {
		n.setFollowMark()
	}
}

// followSnapshot sets the mark before this server receives a leader's snapshot with the given
// configuration.
func (n *node) followSnapshot(config configEntry) {
	if n.mayRestartAlone() || n.isSoleVoterIn(config) {
		n.setFollowMark()
	}
}

// mayRestartAlone reports whether a crash could leave this server as the only voter. Any number of
// the entries that are not durable yet may survive.
func (n *node) mayRestartAlone() bool {
	for _, c := range slices.Backward(n.configs.list) {
		if isAlone := n.isSoleVoterIn(c); isAlone || c.index <= n.log.durable {
			return isAlone
		}
	}
	return false
}

// setFollowMark queues a write of the mark for the current term, if that is news.
func (n *node) setFollowMark() {
	m := n.forks.record
	m.followed.term = n.hard.term
	n.forks.setRecord(m)
}

// markBase keeps the next start from taking the log's base for the snapshot of a new recovery.
func (n *node) markBase(isFresh bool) {
	m, latest := &n.forks.record.followed, n.configs.latest()
	if latest.isForced() && n.isSoleVoterIn(latest) {
		m.base, m.isFresh = n.log.snap, isFresh
		if m.term > 0 {
			n.saveSnapshotRecord()
		}
	}
}

// keepMarkThroughCompaction returns how many entries a compaction must leave, because an empty log
// would pass for a recovery. A log in memory is empty after a restart anyway, so the mark also
// names the new snapshot, if a recovery is sure to get another ID.
func (n *node) keepMarkThroughCompaction() (trailing uint64) {
	if !n.isFalselyAlone() {
		return 0
	}
	if isOwnStore(n.snaps) && n.forks.record.followed.base != n.log.snap {
		n.markBase(false)
	}
	return n.log.last.index - n.log.durable + 1
}

// loadFollowMark removes the mark at the start if the server has been recovered since. base is the
// snapshot that the log continues, or nil. listed are the store's snapshots.
func (n *node) loadFollowMark(base *SnapshotMeta, listed []*SnapshotMeta, record unrestored) error {
	if base == nil || n.log.last != n.log.snap || !n.configs.latest().isForced() {
		return nil
	}
	if hasEntry, err := endsWith(n.logs, n.log.last); hasEntry || err != nil {
		return err
	}
	m := n.forks.record
	mayBeRenamed := m.followed.isFresh && !isOwnStore(n.snaps) && !hasID(listed, record.base)
	isSame := m.followed.base == endOf(base) && (base.ID == record.base || mayBeRenamed)
	if !isSame && !record.has(base) {
		m.followed = followMark{}
		n.forks.setRecord(m)
	}
	n.markBase(false)
	return nil
}
