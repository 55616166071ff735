package raft

import (
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/protocol/landmark"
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

// soleVoterGuard keeps the followed-leader record, and the evidence that stands in for it after an
// upgrade (membership_sole_voter_upgrade.go).
type soleVoterGuard struct {
	*environment
	hardState    *hardState
	log          *raftLog
	configs      *configurations
	cluster      *clusterIdentity
	base         *logBase
	historyGuard *historyGuard // stores the record

	// campaignDelay puts off the first campaign, to give a leader time to reach the server. It is 0
	// unless the stored vote suggests that the server has followed a leader.
	campaignDelay time.Duration

	// lastCommand and appendedAt identify the last command in the log at the start. The index is 0
	// if there is nothing to compare.
	lastCommand landmark.Mark
	appendedAt  time.Time
}

// followedLeader is the followed-leader record.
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
// has followed another leader.
func (g *soleVoterGuard) mustNotLeadAlone() bool {
	latest := g.configs.latest()
	return g.historyGuard.persistent.followedLeader.forbidsLeadingAlone(latest, g.log.last) && g.isSoleVoterIn(latest)
}

// recordLeaderOnAppend stores the record after an accepted AppendEntries request, if a restart
// could leave this server as the only voter, and the request casts doubt on that configuration.
func (g *soleVoterGuard) recordLeaderOnAppend(plan appendPlan) {
	// A match of the first entries shows nothing. Even separately bootstrapped logs begin with the
	// same indexes and terms.
	matchesWholeLog := plan.match >= g.log.last.index
	// New entries show that this server is behind, so its configuration may be outdated. A
	// configuration from a bootstrap or a recovery may be an operator's mistake.
	//
	// Otherwise the configuration may well be right. For example, of the voters A and B, A removes
	// itself, and is elected again before that commits. B follows A, yet is rightly the only voter.
	isConfigInDoubt := len(plan.entries) > 0 || g.configs.latest().isFromBootstrapOrRecovery()
	if matchesWholeLog && isConfigInDoubt && g.mayRestartAsSoleVoter() {
		g.recordFollowedLeader()
	}
}

// recordLeaderOnSnapshot stores the record before a leader's snapshot is received, if a restart
// could leave this server as the only voter: by its present configuration, or by config, the
// snapshot's.
func (g *soleVoterGuard) recordLeaderOnSnapshot(config configEntry) {
	if g.mayRestartAsSoleVoter() || g.isSoleVoterIn(config) {
		g.recordFollowedLeader()
	}
}

// mayRestartAsSoleVoter reports whether a crash could leave this server as the only voter. Any
// number of the entries that are not durable yet may survive, so it checks the last durable
// configuration and every later one.
func (g *soleVoterGuard) mayRestartAsSoleVoter() bool {
	for _, c := range slices.Backward(g.configs.list) {
		if isAlone := g.isSoleVoterIn(c); isAlone || c.index <= g.log.durable {
			return isAlone
		}
	}
	return false
}

// recordFollowedLeader records that this server follows the leader of the current term.
func (g *soleVoterGuard) recordFollowedLeader() {
	record := g.historyGuard.persistent
	record.followedLeader.term = g.hardState.term
	g.historyGuard.setPersistent(record)
}

// recordKnownSnapshot keeps the next start from mistaking the log's base for the work of
// RecoverCluster; see followedLeader.
func (g *soleVoterGuard) recordKnownSnapshot(isNewlyReceived bool) {
	// Only a snapshot with such a configuration looks like the recovery of a cluster of one.
	if latest := g.configs.latest(); latest.isFromBootstrapOrRecovery() && g.isSoleVoterIn(latest) {
		g.historyGuard.noteKnownSnapshot(isNewlyReceived)
	}
}

func (f *historyGuard) noteKnownSnapshot(isNewlyReceived bool) {
	term := f.persistent.followedLeader.term
	f.persistent.followedLeader = followedLeader{term, f.log.snapshotEnd, isNewlyReceived}
	if term > 0 { // with term 0 there is no record to store yet
		f.base.save()
	}
}

// protectFollowedLeaderRecord returns how many entries a compaction must leave in the log. A server
// that must not lead alone keeps a durable one, or its next start would look like a recovery.
func (g *soleVoterGuard) protectFollowedLeaderRecord() (trailing uint64) {
	if !g.mustNotLeadAlone() {
		return 0
	}
	// Keeping an entry does not help if the LogStore is in memory. So also note the snapshot.
	// A real recovery may write a snapshot with the same index and term. The start can tell the two
	// apart only by their IDs, and only this package's SnapshotStores are sure to choose a new ID.
	if isBuiltinStore(g.snaps) && g.historyGuard.persistent.followedLeader.knownSnapshot != g.log.snapshotEnd {
		g.recordKnownSnapshot(false)
	}
	return g.log.last.index - g.log.durable + 1
}

// forgetLeaderIfRecovered drops the record at a start, if RecoverCluster has run since the last
// run. base is the snapshot that the log continues, or nil. listed are the store's snapshots.
// lastRun is what the last run has stored about its snapshots.
func (g *soleVoterGuard) forgetLeaderIfRecovered(base *SnapshotMeta, listed []*SnapshotMeta, lastRun snapshotRecord) error {
	if base == nil || g.log.last != g.log.snapshotEnd || !g.configs.latest().isFromBootstrapOrRecovery() {
		return nil
	}
	// The log ends at the snapshot, but the LogStore may still hold entries that the snapshot
	// covers. A recovery would have deleted those.
	if hasEntry, err := logStoreEndsWith(g.logs, g.log.last); hasEntry || err != nil {
		return err
	}
	m := g.historyGuard.persistent
	mayHaveNewID := m.followedLeader.isSnapshotNewlyReceived && !isBuiltinStore(g.snaps) && !hasSnapshotID(listed, lastRun.base)
	isKnown := m.followedLeader.knownSnapshot == lastEntryOf(base) && (base.ID == lastRun.base || mayHaveNewID)
	wasAwaitingRestore := lastRun.has(base) // the last run stored base, but did not restore it
	if !isKnown && !wasAwaitingRestore {
		m.followedLeader = followedLeader{}
		g.historyGuard.setPersistent(m)
	}
	g.recordKnownSnapshot(false) // so that later starts do not take base for another recovery
	return nil
}
