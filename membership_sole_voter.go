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
// configuration had no other voter. Such a server belongs to a larger cluster, and the record keeps
// it from electing itself (R43).
//
// An operator can lift that ban with RecoverCluster, which forces a new configuration on a stopped
// server. The next start recognizes such a recovery by what it leaves: an empty log, and a new
// snapshot whose configuration has index 1.
type followedLeader struct {
	term uint64 // the term of the last such leader; 0 for no record

	// knownSnapshot is the index and term of the newest snapshot that a start must not mistake for
	// a new recovery. An ordinary snapshot has a configuration of index 1 too, if the members have
	// not changed since the bootstrap, and the log is empty after a leader has sent it.
	// knownSnapshot is stored only if term is set.
	knownSnapshot entryID

	// isSnapshotNewlyReceived is true if that snapshot was received since the last start. A custom
	// SnapshotStore may list it under another SnapshotMeta.ID after a restart, so the next start
	// does not take a changed ID for a sign of a recovery.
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

// forbidsLeadingAlone reports whether a server that has followed the leader of m.term must not
// elect itself, although it is the only voter of c. If c is wrong, the server would commit entries
// beside the real cluster, and the two histories would fork. last is the last log entry. The ban
// holds in two cases (R43):
//
//   - The log has not reached m.term. The server is still catching up, so c may be outdated.
//   - The log ends in m.term, but c comes from a bootstrap or from RecoverCluster. An operator
//     wrote c on this server, and the leader may never have had it.
//
// An entry of a later term lifts the ban, since the record is then out of date. Such an entry may
// come from RecoverCluster, from a run with a Raft library that does not keep this record, or from
// a later leader, once the configuration has listed other voters.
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
// must not lead, because it has followed another leader and so belongs to a larger cluster (R43).
func (n *node) mustNotLeadAlone() bool {
	latest := n.configs.latest()
	return n.historyGuard.persistent.followedLeader.forbidsLeadingAlone(latest, n.log.last) && n.isSoleVoterIn(latest)
}

// recordLeaderOnAppend runs when this server has accepted the AppendEntries request that plan
// describes. If a restart could leave the server as the only voter of its configuration, it would
// elect itself beside the request's leader. To prevent that, the server stores that it has followed
// a leader (R43). It does so only if the request casts doubt on the configuration.
func (n *node) recordLeaderOnAppend(plan appendPlan) {
	// A match of the first entries shows nothing. Even separately bootstrapped logs begin with the
	// same indexes and terms.
	matchesWholeLog := plan.match >= n.log.last.index
	// New entries show that this server is behind, so its configuration may be outdated. A
	// configuration from a bootstrap or a recovery may be an operator's mistake.
	//
	// Otherwise the configuration may well be right. For example, of the voters A and B, A removes
	// itself, and is elected again before that commits. B follows A, yet is rightly the only voter.
	isConfigInDoubt := len(plan.entries) > 0 || n.configs.latest().isFromBootstrapOrRecovery()
	if matchesWholeLog && isConfigInDoubt && n.mayRestartAsSoleVoter() {
		n.recordFollowedLeader()
	}
}

// recordLeaderOnSnapshot records that this server follows a leader, before the server receives that
// leader's snapshot (R43). The record is needed only if a restart could leave the server as the
// only voter, which would elect itself: by its present configuration, or by config, the snapshot's.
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
// server does not elect itself if its configuration wrongly lists no other voter (R43). A changed
// record is queued for the StableStore.
func (n *node) recordFollowedLeader() {
	record := n.historyGuard.persistent
	record.followedLeader.term = n.hardState.term
	n.historyGuard.setPersistent(record)
}

// recordKnownSnapshot keeps the next start from mistaking the current snapshot for the work of
// RecoverCluster (R43).
//
// A server that lists only itself as a voter, but has followed a leader, stores a ban on electing
// itself. A start lifts the ban if it finds an unknown snapshot that looks like a recovery's. So
// this function notes the current snapshot's index and term in the ban.
//
// isNewlyReceived says that a leader has sent the snapshot in this run. The start also compares the
// snapshot's ID, which is stored separately. It must know that a custom SnapshotStore may list a
// received snapshot under another ID after a restart.
func (n *node) recordKnownSnapshot(isNewlyReceived bool) {
	ban, latest := &n.historyGuard.persistent.followedLeader, n.configs.latest()
	// Only a snapshot with such a configuration looks like the recovery of a cluster of one.
	if latest.isFromBootstrapOrRecovery() && n.isSoleVoterIn(latest) {
		ban.knownSnapshot, ban.isSnapshotNewlyReceived = n.log.snapshotEnd, isNewlyReceived
		if ban.term > 0 { // with term 0 there is no ban to store yet
			n.base.save()
		}
	}
}

// protectFollowedLeaderRecord runs before a compaction, and returns how many entries the compaction
// must leave in the log. The result is 0 except on a server that lists only itself as a voter, but
// has followed a leader. That server has stored a ban on electing itself, since it would fork the
// leader's cluster. A start that finds a new snapshot and an empty log assumes that an operator has
// run RecoverCluster, and lifts the ban. So at least one durable entry must stay (R43).
func (n *node) protectFollowedLeaderRecord() (trailing uint64) {
	if !n.mustNotLeadAlone() {
		return 0
	}
	// Keeping an entry does not help if the LogStore is in memory. So also note the snapshot's
	// index and term in the ban, which tells the next start that the snapshot is not new.
	//
	// A real recovery may write a snapshot with the same index and term. The start can tell the two
	// apart only by their IDs, and only this package's SnapshotStores are sure to choose a new ID.
	if isBuiltinStore(n.snaps) && n.historyGuard.persistent.followedLeader.knownSnapshot != n.log.snapshotEnd {
		n.recordKnownSnapshot(false) // false: not newly received from a leader
	}
	return n.log.last.index - n.log.durable + 1
}

// forgetLeaderIfRecovered runs at the start. A server that lists only itself as a voter, but has
// followed a leader, has stored a ban on electing itself (followedLeader). This function lifts the
// ban if an operator has run RecoverCluster since the last run (R43). A recovery leaves an empty
// log, and a snapshot that the last run did not have, whose configuration has index 1.
//
// base is the snapshot that the log continues, or nil. listed are the store's snapshots. lastRun is
// what the last run has stored about its snapshots.
func (n *node) forgetLeaderIfRecovered(base *SnapshotMeta, listed []*SnapshotMeta, lastRun snapshotRecord) error {
	if base == nil || n.log.last != n.log.snapshotEnd || !n.configs.latest().isFromBootstrapOrRecovery() {
		return nil
	}
	// The log ends at the snapshot, but the LogStore may still hold entries that the snapshot
	// covers. A recovery would have deleted those.
	if hasEntry, err := logStoreEndsWith(n.logs, n.log.last); hasEntry || err != nil {
		return err
	}
	m := n.historyGuard.persistent
	// lastRun.base is the ID of the snapshot that the log continued in the last run. If a leader
	// sent that snapshot, a custom store may now list it under another ID.
	mayHaveNewID := m.followedLeader.isSnapshotNewlyReceived && !isBuiltinStore(n.snaps) && !hasSnapshotID(listed, lastRun.base)
	// An ordinary snapshot has a configuration of index 1 too, if the members have not changed
	// since the bootstrap. The last run has noted such a snapshot's index and term in
	// knownSnapshot.
	isKnown := m.followedLeader.knownSnapshot == lastEntryOf(base) && (base.ID == lastRun.base || mayHaveNewID)
	wasAwaitingRestore := lastRun.has(base) // the last run stored base, but did not restore it
	if !isKnown && !wasAwaitingRestore {
		m.followedLeader = followedLeader{} // lift the ban
		n.historyGuard.setPersistent(m)
	}
	// Note base, so that later starts do not take it for another recovery. It was not received in
	// this run, hence false.
	n.recordKnownSnapshot(false)
	return nil
}
