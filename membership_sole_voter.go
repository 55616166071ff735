package raft

import (
	"fmt"
	"slices"
)

// This file keeps a member of a larger cluster from leading as its only voter.
//
// A sole voter needs nobody's vote, so nobody can tell it that its configuration is false. The
// configuration is false on a member that was bootstrapped or recovered alone by mistake, since
// logs match by index and term alone. It is outdated on a server that replays the log of a time
// when it was alone.
//
// R43: A sole voter that follows another leader stores that leader's term, the followed-leader
// record, before it stores the leader's entries or snapshot. It then does not campaign, and votes
// like a server without a configuration. That needs no help from the leader or the transport, and
// ends in one of three ways:
//
//   - The server gets a configuration with another voter.
//   - A leader has made its configuration, and its log has reached the record's term. The leader of
//     that term has no vote in its own log then, and so has really left this server alone.
//   - The server is recovered. Every recovery that does not know the record leaves a new snapshot
//     with the configuration index 1, and an empty log. A server with the record therefore never
//     empties its log by a snapshot of its own.

// followedLeader is the durable record that a server has followed another leader while its own
// configuration had no other voter. The record keeps the server from electing itself.
type followedLeader struct {
	term uint64 // the term of the last such leader; 0 for no record

	// knownSnapshot is the last entry of the newest snapshot that looks like a recovery's, but that
	// this server already knows of. A start with an empty log and a snapshot whose configuration
	// has index 1 normally means that the server was recovered, and removes the record. A start
	// with this snapshot does not. knownSnapshot is stored only if term is set.
	knownSnapshot entryID

	// isSnapshotNewlyReceived is true if knownSnapshot was received since the last start. A
	// custom SnapshotStore may list such a snapshot under another ID after a restart.
	isSnapshotNewlyReceived bool
}

// followedLeaderFormat is the text form in which a followedLeader is stored: the term, the index
// and term of knownSnapshot, and isSnapshotNewlyReceived. The text is one line of the value of the
// StableStore's key UnrestoredSnapshot.
const followedLeaderFormat = "followed %d %d@%d %t"

// String returns the record as the line of text that is kept in the StableStore.
func (m followedLeader) String() string {
	return fmt.Sprintf(followedLeaderFormat, m.term, m.knownSnapshot.index, m.knownSnapshot.term, m.isSnapshotNewlyReceived)
}

// parseFollowedLeader decodes a line of the StableStore that followedLeader.String has written. ok
// is false for any other line.
func parseFollowedLeader(line string) (m followedLeader, ok bool) {
	_, err := fmt.Sscanf(line, followedLeaderFormat, &m.term, &m.knownSnapshot.index, &m.knownSnapshot.term, &m.isSnapshotNewlyReceived)
	return m, err == nil
}

// forbidsLeadingAlone reports whether this server, having followed the leader of m.term, must not
// lead as the sole voter of c. last is the log's last entry. The server must not lead if its log
// has not reached that term, or if the log ends in that term and no leader has made c. An entry of
// a later term, from a recovery or another version's run, lifts the ban.
func (m followedLeader) forbidsLeadingAlone(c configEntry, last entryID) bool {
	return last.term < m.term || last.term == m.term && c.isFromBootstrapOrRecovery()
}

// isFromBootstrapOrRecovery reports whether a configuration comes from a bootstrap or from a
// recovery's snapshot, and not from a leader. Both give their configuration the index 1.
func (c configEntry) isFromBootstrapOrRecovery() bool { return c.index == 1 }

// isSoleVoterIn reports whether this server is the only voter of a configuration.
func (s *shared) isSoleVoterIn(c configEntry) bool {
	isOther := func(member Server) bool { return member.Suffrage == Voter && member.ID != s.localID }
	return !slices.ContainsFunc(c.config.Servers, isOther) && c.config.isVoter(s.localID)
}

// mustNotLeadAlone reports whether this server is the only voter of its latest configuration, but
// must not lead, because it has followed another leader and so belongs to a larger cluster.
func (n *node) mustNotLeadAlone() bool {
	latest := n.configs.latest()
	return n.historyGuard.persistent.followedLeader.forbidsLeadingAlone(latest, n.log.last) && n.isSoleVoterIn(latest)
}

// recordLeaderOnAppend records that this server follows a leader, if a restart could leave the
// server as the only voter, which would elect itself. plan describes the AppendEntries request that
// the server has just accepted.
//
// The request must match the whole log, because all logs start alike. If a leader has made the
// configuration, the request must also bring new entries: a leader whose removal is not committed
// may be elected again, so its requests alone do not show that the configuration is outdated.
func (n *node) recordLeaderOnAppend(plan appendPlan) {
	isEvidence := plan.match >= n.log.last.index && (len(plan.entries) > 0 || n.configs.latest().isFromBootstrapOrRecovery())
	if isEvidence && n.mayRestartAsSoleVoter() {
		n.recordFollowedLeader()
	}
}

// recordLeaderOnSnapshot records that this server follows a leader, before the server receives that
// leader's snapshot. The record is needed only if a restart could leave the server as the only
// voter, which would elect itself: by its present configuration, or by config, the snapshot's.
func (n *node) recordLeaderOnSnapshot(config configEntry) {
	if n.mayRestartAsSoleVoter() || n.isSoleVoterIn(config) {
		n.recordFollowedLeader()
	}
}

// mayRestartAsSoleVoter reports whether a crash could leave this server as the only voter. Any
// number of the entries that are not durable yet may survive, so it checks the last durable
// configuration and every later one.
func (n *node) mayRestartAsSoleVoter() bool {
	for _, c := range slices.Backward(n.configs.list) {
		if isAlone := n.isSoleVoterIn(c); isAlone || c.index <= n.log.durable {
			return isAlone
		}
	}
	return false
}

// recordFollowedLeader records that this server follows the leader of the current term, so that the
// server does not elect itself if its configuration wrongly lists no other voter. A changed record
// is queued for the StableStore.
func (n *node) recordFollowedLeader() {
	record := n.historyGuard.persistent
	record.followedLeader.term = n.hardState.term
	n.historyGuard.setPersistent(record)
}

// recordKnownSnapshot adds the log's snapshot to the record that this server has followed a leader,
// if the snapshot looks like that of a recovery of this server alone. The next start would
// otherwise assume a new recovery, drop the record, and let the server elect itself.
func (n *node) recordKnownSnapshot(isNewlyReceived bool) {
	m, latest := &n.historyGuard.persistent.followedLeader, n.configs.latest()
	if latest.isFromBootstrapOrRecovery() && n.isSoleVoterIn(latest) {
		m.knownSnapshot, m.isSnapshotNewlyReceived = n.log.snapshotEnd, isNewlyReceived
		if m.term > 0 {
			n.saveSnapshotRecord()
		}
	}
}

// protectFollowedLeaderRecord returns how many entries a compaction must leave, so that a sole
// voter does not forget that it has followed a leader. At least one durable entry must stay,
// because the next start would mistake a new snapshot with an empty log for a recovery.
func (n *node) protectFollowedLeaderRecord() (trailing uint64) {
	if !n.mustNotLeadAlone() {
		return 0
	}
	// A LogStore in memory is empty after every restart, so the snapshot is also recorded as known.
	// Only its ID tells it from a real recovery's snapshot with the same index and term, and only
	// this package's stores are sure to give that one another ID.
	if isBuiltinStore(n.snaps) && n.historyGuard.persistent.followedLeader.knownSnapshot != n.log.snapshotEnd {
		n.recordKnownSnapshot(false)
	}
	return n.log.last.index - n.log.durable + 1
}

// forgetLeaderIfRecovered drops the record that this server has followed a leader, if the server
// has been recovered since its last run and so may lead alone. A recovery leaves an empty log, and
// a new snapshot whose configuration has index 1.
//
// base is the snapshot that the log continues, or nil. listed are the store's snapshots, and record
// is the last run's record of them.
func (n *node) forgetLeaderIfRecovered(base *SnapshotMeta, listed []*SnapshotMeta, record snapshotRecord) error {
	if base == nil || n.log.last != n.log.snapshotEnd || !n.configs.latest().isFromBootstrapOrRecovery() {
		return nil
	}
	if hasEntry, err := logStoreEndsWith(n.logs, n.log.last); hasEntry || err != nil {
		return err
	}
	m := n.historyGuard.persistent
	// A custom store may list a snapshot that the last run received under another ID.
	mayBeRenamed := m.followedLeader.isSnapshotNewlyReceived && !isBuiltinStore(n.snaps) && !hasSnapshotID(listed, record.base)
	isSame := m.followedLeader.knownSnapshot == lastEntryOf(base) && (base.ID == record.base || mayBeRenamed)
	// A snapshot in record is one that the last run had stored but not restored, and so is known
	// too.
	if !isSame && !record.has(base) {
		m.followedLeader = followedLeader{}
		n.historyGuard.setPersistent(m)
	}
	n.recordKnownSnapshot(false)
	return nil
}
