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
// R43: A sole voter that follows another leader stores that leader's term, the followed-leader record, before
// it stores the leader's entries or snapshot. It then does not campaign, and votes like a server
// without a configuration. That needs no help from the leader or the transport, and ends in one of
// three ways:
//
//   - The server gets a configuration with another voter.
//   - A leader has made its configuration, and its log has reached the record's term. The leader of
//     that term has no vote in its own log then, and so has really left this server alone.
//   - The server is recovered. Every recovery that does not know the record leaves a new snapshot
//     with the configuration index 1, and an empty log. A server with the record therefore never
//     empties its log by a snapshot of its own.

// followedLeader is the durable record that a server has followed another leader while its own
// configuration had no other voter. The record keeps the server from electing itself (R43).
type followedLeader struct {
	term uint64 // the term of the last such leader; 0 for no record

	// knownSnapshot is the last entry of the newest snapshot that looks like a recovery's, but that this
	// server already knows of. A start with an empty log and a snapshot whose configuration has
	// index 1 normally means that the server was recovered, and removes the record. A start with this
	// snapshot does not. base is stored only if term is set.
	knownSnapshot entryID

	// isSnapshotNewlyReceived is true if the snapshot at base was received since the last start. A
	// custom SnapshotStore may list such a snapshot under another ID after a restart.
	isSnapshotNewlyReceived bool
}

// followedLeaderFormat is the text form in which a followedLeader is stored: the term, the index and term of
// base, and isSnapshotNewlyReceived. The text is one line of the value of the StableStore's key
// UnrestoredSnapshot.
const followedLeaderFormat = "followed %d %d@%d %t"

// String returns the record as the line of text that is kept in the StableStore.
func (m followedLeader) String() string {
	return fmt.Sprintf(followedLeaderFormat, m.term, m.knownSnapshot.index, m.knownSnapshot.term, m.isSnapshotNewlyReceived)
}

// parseFollowedLeader decodes a stored line in followedLeaderFormat. ok is false for any other line. The line
// is a followed-leader record, the record that a sole voter has followed another leader.
func parseFollowedLeader(line string) (m followedLeader, ok bool) {
	_, err := fmt.Sscanf(line, followedLeaderFormat, &m.term, &m.knownSnapshot.index, &m.knownSnapshot.term, &m.isSnapshotNewlyReceived)
	return m, err == nil
}

// forbidsLeadingAlone reports whether the record, the term of a leader that this server has followed,
// forbids the server to lead as the sole voter of c. last is the log's last entry. The record forbids
// that if last is of an earlier term, or if last is of the record's term and c comes from a bootstrap
// or a recovery. An entry of a later term, from a recovery or another version's run, voids the
// record.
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
// must not lead, because its followed-leader record shows that it belongs to another leader's cluster (R43).
// The record is the stored term of a leader that this server has followed.
func (n *node) mustNotLeadAlone() bool {
	latest := n.configs.latest()
	return n.historyGuard.persistent.followedLeader.forbidsLeadingAlone(latest, n.log.last) && n.isSoleVoterIn(latest)
}

// recordLeaderOnAppend sets the followed-leader record after this server has accepted the AppendEntries
// request that plan describes, if a restart could leave the server as the only voter. The follow
// record is the durable record that keeps such a server from electing itself (R43).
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

// recordLeaderOnSnapshot sets the followed-leader record before this server receives a leader's snapshot, if
// a restart could leave the server as the only voter: by its present configuration, or by config,
// the snapshot's. The followed-leader record is the durable record that keeps such a server from electing
// itself (R43).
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

// recordFollowedLeader records that this server follows the leader of the current term. If the server's
// configuration wrongly lists only itself, that record, the followed-leader record, keeps it from electing
// itself (R43). A write to the StableStore is queued if the record has changed.
func (n *node) recordFollowedLeader() {
	record := n.historyGuard.persistent
	record.followedLeader.term = n.hardState.term
	n.historyGuard.setPersistent(record)
}

// recordKnownSnapshot records in the followed-leader record which snapshot the log continues, if that
// snapshot looks like the result of a recovery of this server alone. The next start then does not
// mistake it for a new recovery, which would remove the record. The record is the durable record that
// keeps a sole voter that has followed a leader from electing itself (R43).
func (n *node) recordKnownSnapshot(isNewlyReceived bool) {
	m, latest := &n.historyGuard.persistent.followedLeader, n.configs.latest()
	if latest.isFromBootstrapOrRecovery() && n.isSoleVoterIn(latest) {
		m.knownSnapshot, m.isSnapshotNewlyReceived = n.log.snapshotEnd, isNewlyReceived
		if m.term > 0 {
			n.saveSnapshotRecord()
		}
	}
}

// protectFollowedLeaderRecord protects the followed-leader record from a compaction, and returns how many
// entries the compaction must leave. The next start would mistake a new snapshot with an empty log
// for a recovery, and remove the record. So at least one durable entry must stay.
//
// That does not help a LogStore in memory, which is empty after every restart. The new snapshot is
// therefore also recorded in the record, as one that no recovery has made. A real recovery may write
// a snapshot with the same index and term, which only its ID tells apart. So the snapshot is
// recorded only with this package's stores, in which a recovery is sure to get another ID.
func (n *node) protectFollowedLeaderRecord() (trailing uint64) {
	// The record, the durable record that this server has followed a leader, matters only while it
	// keeps this server from leading as the only voter (R43).
	if !n.mustNotLeadAlone() {
		return 0
	}
	if isBuiltinStore(n.snaps) && n.historyGuard.persistent.followedLeader.knownSnapshot != n.log.snapshotEnd {
		n.recordKnownSnapshot(false)
	}
	return n.log.last.index - n.log.durable + 1
}

// forgetLeaderIfRecovered runs at the start. If the server has been recovered, it removes the followed-leader record,
// the durable record that keeps a sole voter from electing itself (R43). A recovery leaves an empty
// log, and a new snapshot whose configuration has index 1.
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
