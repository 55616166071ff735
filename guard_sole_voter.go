package raft

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/protocol/landmark"
	"github.com/hashicorp/raft/internal/storage/stablekeys"
	"github.com/hashicorp/raft/internal/transport"
)

// Suppose that A and B are bootstrapped with the voters A, B and C, but C by mistake with only
// itself. All three logs begin with an entry of index 1 and term 1, so they seem to match, and C
// follows the leader A without ever getting A's configuration. As soon as C misses A's heartbeats,
// it elects itself, and commits writes that A and B never see.
//
// This file keeps such a member of a larger cluster from leading. Servers that really were clusters
// of their own may join each other (guard_merge.go).
//
// A sole voter needs nobody's vote, so nobody can tell it that its configuration is wrong. The
// configuration is wrong on a member that was bootstrapped alone by mistake, or recovered alone,
// which means that an operator has made it a cluster of one with RecoverCluster (see guard.go). The
// configuration is outdated on a server that replays the log of a time when it was alone.
//
// R43: A sole voter that follows another leader stores that leader's term in the StableStore
// (followedLeader, "the record" below), before it stores the leader's entries or snapshot. If it has
// only its own set-up, or gives up its log for that leader, it does so at the first request. It
// then refuses to campaign, and takes every candidate for a voter, although it lists none of them.
// That needs no help from the leader or the transport, and ends in one of four ways:
//
//   - The server gets a configuration with another voter.
//   - Its configuration comes from a leader, and its log has reached the record's term. The leader
//     of that term then has the same configuration, so this server really is the only voter.
//   - Its log has an entry of a later term, so the record is out of date. A recovery without an FSM
//     appends such an entry.
//   - The server is recovered with an FSM. The recovery may be run by a version that does not know
//     the record, so no field can announce it. The next start recognizes it by what every such
//     recovery leaves: an empty log, and a new snapshot whose configuration claims to be from index
//     1. A server with the record therefore never empties its log by a snapshot of its own.
//
// The guard can't keep C from electing itself and taking writes before any leader has reached it,
// because C then looks exactly like a real cluster of one.
//
// A server that makes the record at the first request keeps waiting if its addition is then undone
// or lost, or if the leader expected another ID at its address. Two such servers that add each
// other can both end up waiting. Three that do so within a few round trips can stay apart, although
// hashicorp/raft merges them.
//
// The record is missing with a store that refuses added keys, and after an upgrade from
// hashicorp/raft or release 5. The server then goes by its stored vote, because a real sole voter
// has voted for itself in the term of its last entry:
//
//   - If it voted for another server in that term, or did not vote and has a cluster ID, it does
//     not lead. It needs a recovery if the others are lost.
//   - If it did not vote, but has no cluster ID or an outdated stable store, it waits ten election
//     timeouts for a leader, and then leads.
//   - If it voted for itself, or cast any vote under hashicorp/raft, which stores no ID with a
//     vote, it leads alone.

// soleVoterGuard records that a sole voter has followed another leader, and so must not lead alone
// (R43). It also keeps the evidence that stands in for that record after an upgrade.
type soleVoterGuard struct {
	env          *environment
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

// followedLeader records that this server has followed another leader while it was its own only
// voter (R43).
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
	if last.term == m.term {
		return c.isFromBootstrapOrRecovery()
	}
	return last.term < m.term
}

// mustNotLeadAlone reports whether this server is the only voter of its latest configuration, but
// has followed another leader.
func (g *soleVoterGuard) mustNotLeadAlone() bool {
	latest := g.configs.latest()
	return g.historyGuard.persistent.followedLeader.forbidsLeadingAlone(latest, g.log.last) && g.env.isSoleVoterIn(latest)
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

// recordLeaderOnContact stores the record on a server that has nothing but its own set-up. Such a
// server takes any leader's word at once, and so must not wait for a match.
func (g *soleVoterGuard) recordLeaderOnContact() {
	if !g.log.hasCommands && g.log.snapshotEnd.index == 0 && g.configs.latest().isFromBootstrapOrRecovery() {
		g.recordLeaderIfAlone(g.hardState.term)
	}
}

// recordLeaderIfAlone stores the record for the leader of term, if a restart could leave this
// server as the only voter.
func (g *soleVoterGuard) recordLeaderIfAlone(term uint64) {
	if g.mayRestartAsSoleVoter() {
		g.recordLeaderOf(term)
	}
}

// recordLeaderOnSnapshot stores the record before a leader's snapshot is received, if a restart
// could leave this server as the only voter: by its present configuration, or by config, the
// snapshot's.
func (g *soleVoterGuard) recordLeaderOnSnapshot(config configEntry) {
	if g.mayRestartAsSoleVoter() || g.env.isSoleVoterIn(config) {
		g.recordFollowedLeader()
	}
}

// mayRestartAsSoleVoter reports whether a crash could leave this server as the only voter. Any
// number of the entries that are not durable yet may survive, so it checks the last durable
// configuration and every later one.
func (g *soleVoterGuard) mayRestartAsSoleVoter() bool {
	for _, c := range slices.Backward(g.configs.list) {
		if isAlone := g.env.isSoleVoterIn(c); isAlone || c.index <= g.log.durable {
			return isAlone
		}
	}
	return false
}

// recordFollowedLeader records that this server follows the leader of the current term.
func (g *soleVoterGuard) recordFollowedLeader() { g.recordLeaderOf(g.hardState.term) }

func (g *soleVoterGuard) recordLeaderOf(term uint64) {
	record := g.historyGuard.persistent
	record.followedLeader.term = term
	g.historyGuard.setPersistent(record)
}

// recordKnownSnapshot keeps the next start from mistaking the snapshot that the log continues for
// the work of RecoverCluster; see followedLeader.
func (g *soleVoterGuard) recordKnownSnapshot(isNewlyReceived bool) {
	// Only a snapshot with such a configuration looks like the recovery of a cluster of one.
	if latest := g.configs.latest(); latest.isFromBootstrapOrRecovery() && g.env.isSoleVoterIn(latest) {
		g.historyGuard.noteKnownSnapshot(isNewlyReceived)
	}
}

func (g *historyGuard) noteKnownSnapshot(isNewlyReceived bool) {
	term := g.persistent.followedLeader.term
	g.persistent.followedLeader = followedLeader{term, g.log.snapshotEnd, isNewlyReceived}
	if term > 0 { // with term 0 there is no record to store yet
		g.base.save()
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
	if isBuiltinStore(g.env.snaps) && g.historyGuard.persistent.followedLeader.knownSnapshot != g.log.snapshotEnd {
		g.recordKnownSnapshot(false)
	}
	return g.log.last.index - g.log.durable + 1
}

// forgetLeaderIfRecovered drops the record at a start, if RecoverCluster has run since the last
// run. base is the snapshot that the log continues, or nil, which the search has chosen.
func (g *soleVoterGuard) forgetLeaderIfRecovered(base *SnapshotMeta, search *baseSearch) error {
	if base == nil || g.log.last != g.log.snapshotEnd || !g.configs.latest().isFromBootstrapOrRecovery() {
		return nil
	}
	// The log ends at the snapshot, but the LogStore may still hold entries that the snapshot
	// covers. A recovery would have deleted those.
	if hasEntry, err := logStoreEndsWith(g.env.logs, g.log.last); hasEntry || err != nil {
		return err
	}
	m, lastBase := g.historyGuard.persistent, search.record.BaseID
	mayHaveNewID := m.followedLeader.isSnapshotNewlyReceived && !isBuiltinStore(g.env.snaps) && !hasSnapshotID(search.listed, lastBase)
	isKnown := m.followedLeader.knownSnapshot == lastEntryOf(base) && (base.ID == lastBase || mayHaveNewID)
	wasAwaitingRestore := search.decision.IsStray // the last run stored base, but did not restore it
	if !isKnown && !wasAwaitingRestore {
		m.followedLeader = followedLeader{}
		g.historyGuard.setPersistent(m)
	}
	g.recordKnownSnapshot(false) // so that later starts do not take base for another recovery
	return nil
}

// --- After an upgrade

// A sole voter may have followed a leader while it ran hashicorp/raft or an earlier release, which
// do not store the record. So the fact must be inferred, from two kinds of evidence:
//
//   - A real sole voter has voted for itself in the term of each of its entries. The stored vote
//     shows the opposite at the start, unless the server has elected itself meanwhile.
//   - A leader with the same cluster ID has the server's last command. The server has then taken no
//     write of its own, and gives up the no-ops of the terms in which it has led.

// maxTrailingNoops is how many entries a sole voter reads back from the end of its log, at the
// start, to find its last command.
const maxTrailingNoops = 256

// inferFollowedLeader judges the stored vote at the start of a sole voter. If the log and the vote
// are usable as evidence at all, there are three outcomes:
//
//   - The server has not voted for itself in the term of its last entry. It stores the record.
//   - The vote is inconclusive. The server delays its campaign, so that a leader can reach it.
//   - The server may have elected itself. It prepares to rejoin the larger cluster, if there is
//     one.
//
// storedTerm is the term that the StableStore held.
func (g *soleVoterGuard) inferFollowedLeader(storedTerm uint64) error {
	// The first entry is that of the bootstrap, and proves nothing.
	last, latest := g.log.last, g.configs.latest()
	hasEntries := last.index > max(1, g.log.lastCompacted.index)
	wasSetUpAlone := latest.isFromBootstrapOrRecovery() && g.env.isSoleVoterIn(latest)
	if !hasEntries || !wasSetUpAlone || g.mustNotLeadAlone() {
		return nil
	}
	// There is no vote to judge by if this start has found the StableStore empty (hasLostID). The
	// vote is also no evidence if a recovery has left this server alone since the last entry.
	if g.cluster.hasLostID || g.historyGuard.isRecoveredSince(last) {
		return nil
	}
	votedIn, err := keysOf(g.env.stable).Uint64(stablekeys.LastVoteTerm)
	if err != nil {
		return fmt.Errorf("failed to load last vote term: %w", err)
	}
	isVoteForOther := g.hardState.vote.id != "" && g.hardState.vote.id != g.env.localID
	// The server's own vote may be missing because the StableStore was replaced at some earlier
	// time. A new store would have no cluster ID, and an old copy would have a term behind the log.
	mayBeReplaced := g.env.currentClusterID().ID() == 0 || storedTerm < last.term
	switch {
	case votedIn == last.term && isVoteForOther, votedIn < last.term && !mayBeReplaced:
		g.recordFollowedLeader()
	case votedIn < last.term:
		g.campaignDelay = g.cluster.memberWaitTime()
	default:
		// An earlier run may have delayed its campaign, and voted for another server meanwhile.
		// That vote has overwritten the evidence, so this run delays its campaign too.
		if votedIn > last.term && !g.hardState.vote.is(serverRef{g.env.localID, g.env.localAddr}) {
			g.campaignDelay = g.cluster.memberWaitTime()
		}
		// The server may have followed a leader first, and elected itself later. Recognizing a
		// leader of its cluster takes a final cluster ID.
		if g.env.currentClusterID().Bound() != 0 {
			g.findLastCommand()
		}
	}
	return nil
}

// mayHaveFollowedLeader reports whether the stored vote was inconclusive, and the log has not grown
// since. The server must then vote for candidates that its own configuration does not list.
func (g *soleVoterGuard) mayHaveFollowedLeader() bool {
	return g.campaignDelay > 0 && g.log.last.index == g.historyGuard.lastIndexAtStart
}

// findLastCommand remembers the last command among the last maxTrailingNoops entries. If it finds
// none, or cannot read an entry, the server cannot rejoin: an older write may be hidden further
// back.
func (g *soleVoterGuard) findLastCommand() {
	for index := g.log.last.index; index > g.log.lastCompacted.index && g.log.last.index-index < maxTrailingNoops; index-- {
		e, err := getLog(g.env.logs, index)
		// A command of an earlier term than the snapshot's is of no use. Rejoining would discard
		// the entries of later terms, and the snapshot already covers one of those.
		if err != nil || e.Term < g.log.snapshotEnd.term {
			return
		}
		if e.Type == LogCommand {
			g.lastCommand, g.appendedAt = landmarkOf(e), e.AppendedAt
			return
		}
	}
}

// noteCommand records that the log has got a newer command, which ends the comparison.
func (g *soleVoterGuard) noteCommand() { g.lastCommand.Index = 0 }

func (g *soleVoterGuard) dropEvidence() {
	g.campaignDelay, g.lastCommand, g.appendedAt = 0, landmark.Mark{}, time.Time{}
}

// matchesLastCommand reports whether a leader's entry is the last command that this server had at
// its start. A match shows that this server, which lists only itself as a voter, got the command
// from the leader's cluster, and loses no write by following that leader.
//
// Log Matching does not hold here: this server needs nobody's vote, so it may have led the same
// term as another server. The checksum and the time of appending are therefore compared too. The
// times need only be close, or missing, because some stores round or drop them.
func (g *soleVoterGuard) matchesLastCommand(e *Log) bool {
	lacksTime := e.AppendedAt.IsZero() || g.appendedAt.IsZero()
	return landmarkOf(e) == g.lastCommand && (lacksTime || e.AppendedAt.Sub(g.appendedAt).Abs() < time.Second)
}

// errLedAlone is a sole voter's answer to a leader of its cluster that has another command at the
// same index and term. The histories have forked, and only an operator can choose between them.
var errLedAlone = errors.New("this server has taken writes as its own only voter, in a term that another server has led too. " +
	"Keep its directory, which has the only copy of those writes, and start it on a new one")

// tryCompareLastCommand makes the leader send the entry at the index of this sole voter's last
// command, and compares the contents. Equal index and term prove nothing, because the server may
// have elected itself in the same term as the leader. If the entries are equal, the server rejoins
// the cluster. If they differ within the same term, it refuses the leader. Different terms are an
// ordinary conflict (R39). The result reports whether the request is answered.
func (n *node) tryCompareLastCommand(rpc transport.Responder, req *AppendEntriesRequest, from serverRef) bool {
	index := n.soleVoterGuard.lastCommand.Index
	if index == 0 || !n.soleVoterGuard.mayCompareLastCommand(req, from) {
		return false
	}
	if req.Term > n.hardState.term {
		n.follow(req.Term, from)
	}
	// The request ends before the command or begins after it. The response points the leader to the
	// command's index, unless the logs already conflict before it.
	if isBefore := req.PrevLogEntry+uint64(len(req.Entries)) < index; isBefore || req.PrevLogEntry >= index {
		// Such a conflict ends the comparison. The usual handling then refuses to overwrite entries
		// that this server knows to be committed (R39).
		if isBefore && planAppend(&n.log, n.log.last.index, req).consistency != fits {
			n.soleVoterGuard.dropEvidence()
			return false
		}
		// A request that ends too early succeeds, so that the leader goes on. The log already has
		// entries with those indexes and terms, so there is nothing to store. A request that begins
		// too late is rejected, so that the leader goes back.
		resp := n.appendResponse(isBefore)
		resp.LastLog, resp.NoRetryBackoff = index-1, true
		rpc.Respond(resp, nil)
		return true
	}
	switch theirs := req.Entries[index-req.PrevLogEntry-1]; {
	case theirs.Term != n.soleVoterGuard.lastCommand.Term:
		n.soleVoterGuard.dropEvidence()
	case !n.soleVoterGuard.matchesLastCommand(theirs):
		rpc.Respond(nil, errLedAlone)
		return true
	// The FSM or the stores are busy, so the entries after the command cannot be discarded now.
	case n.isFSMOrStoreBusy() || n.appliedIndex() < min(n.commit, index):
		rpc.Respond(nil, errTooBusyToJoin)
		return true
	default:
		n.rejoinLeader(from) // the request itself is left to the caller
	}
	return false
}

// mayCompareLastCommand reports whether a request calls for the comparison. It must be a valid one
// from a leader with the same cluster ID, and no heartbeat.
func (g *soleVoterGuard) mayCompareLastCommand(req *AppendEntriesRequest, from serverRef) bool {
	isOfOwnCluster := req.Cluster == uint64(g.env.currentClusterID()) && from != (serverRef{})
	// The check is needless if this server has voted for the sender, or has already recorded that
	// it follows a leader and must not elect itself.
	needsCheck := g.configs.latest().isFromBootstrapOrRecovery() && !g.hardState.vote.is(from) && !g.mustNotLeadAlone()
	return isOfOwnCluster && needsCheck && !isHeartbeat(req) && checkAppend(req) == nil
}

// rejoinLeader makes a sole voter follow a leader that has its last command. The server keeps its
// log to the end of that command's term. It has appended any later entries while it led alone, and
// discards them; none is a command. If a snapshot already covers one of those, the server does not
// rejoin.
func (n *node) rejoinLeader(leader serverRef) {
	kept := entryID{n.soleVoterGuard.lastCommand.Index, n.soleVoterGuard.lastCommand.Term}
	for n.log.contains(entryID{kept.index + 1, kept.term}) {
		kept.index++
	}
	n.soleVoterGuard.dropEvidence()
	if kept.index < n.log.snapshotEnd.index {
		return
	}
	n.logger.Info("this server lists no other voter, but a leader of its cluster has all of its commands, and it follows that leader",
		"server-id", leader.id, "address", leader.addr)
	n.become(Follower, n.hardState.term, string(n.localID)+" joined the cluster of "+leader.String())
	// The server may have been refusing the leader for lack of an entry that it had committed
	// alone. That entry is discarded now, so the refusal ends.
	n.historyGuard.endDispute()
	// The StableStore names one entry that a start may take as committed. The last shutdown may
	// have put an entry there that is discarded now. Name the snapshot's last entry instead.
	n.historyGuard.recordSnapshotCommitted()
	n.rewindTo(kept)
	n.soleVoterGuard.recordFollowedLeader()
}

// --- Helpers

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

// isFromBootstrapOrRecovery reports whether a configuration comes from a bootstrap or from a
// recovery's snapshot, and not from a leader. Both give their configuration the index 1.
func (c configEntry) isFromBootstrapOrRecovery() bool { return c.index == 1 }

// isSoleVoterIn reports whether this server is the only voter of a configuration.
func (s *shared) isSoleVoterIn(c configEntry) bool {
	isOther := func(member Server) bool { return member.Suffrage == Voter && member.ID != s.localID }
	return !slices.ContainsFunc(c.config.Servers, isOther) && c.config.isVoter(s.localID)
}
