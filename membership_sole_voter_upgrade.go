package raft

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft/internal/protocol/landmark"
	"github.com/hashicorp/raft/internal/storage/stablekeys"
	"github.com/hashicorp/raft/internal/transport"
)

// This file recognizes a sole voter that has followed a leader without recording that
// (R43), because it ran hashicorp/raft or an earlier release. There are two kinds of evidence:
//
//   - A real sole voter has voted for itself in the term of each of its entries. The stored vote
//     shows the opposite at the start, unless the server has elected itself meanwhile.
//   - A leader with the same cluster ID has the server's last command. The server has then taken no
//     write of its own, and gives up the no-ops of the terms in which it has led.

// soleVoterEvidence is the state of a server that lists only itself as a voter, but may really be a
// member of a larger cluster. It may have followed that cluster's leader under an older Raft
// library, which kept no record of that. If it elects itself, the cluster's history forks (R43).
// The fields are set at the start, and only if the configuration comes from a bootstrap or from
// RecoverCluster.
type soleVoterEvidence struct {
	// campaignDelay puts off the first campaign, to give a leader time to reach the server. It is 0
	// unless the stored vote suggests that the server has followed a leader.
	campaignDelay time.Duration

	// lastCommand and appendedAt identify the last command in the log at the start by its index,
	// term, checksum and time. If a leader of the same cluster has that command too, the server has
	// accepted no write by itself, and can follow that leader. Another command with that index and
	// term shows a fork. The index is 0 once a newer command is appended, or the comparison is
	// done.
	lastCommand landmark.Mark
	appendedAt  time.Time
}

// maxTrailingNoops is how many entries a sole voter reads back from the end of its log, at the
// start, to find its last command.
const maxTrailingNoops = 256

// inferFollowedLeader runs at the start of a server that lists only itself as a voter. That list
// may be an operator's mistake, and the server may have followed the leader of a larger cluster. It
// must then not elect itself, or the history forks. Older Raft libraries kept no record of having
// followed, so this function infers it from the stored vote (R43).
//
// A true sole voter has voted for itself in the term of its last entry. If the log and the vote are
// usable as evidence at all, there are three outcomes:
//
//   - The server has not voted so. It records that it must not lead alone.
//   - The vote is inconclusive. The server delays its campaign, so that a leader can reach it.
//   - The server may have elected itself. It prepares to rejoin the larger cluster, if there is
//     one.
//
// storedTerm is the term that the StableStore held.
func (n *node) inferFollowedLeader(storedTerm uint64) error {
	// The first entry is that of the bootstrap, and proves nothing.
	last, latest := n.log.last, n.configs.latest()
	hasEntries := last.index > max(1, n.log.lastCompacted.index)
	wasSetUpAlone := latest.isFromBootstrapOrRecovery() && n.isSoleVoterIn(latest)
	if !hasEntries || !wasSetUpAlone || n.mustNotLeadAlone() {
		return nil
	}
	// There is no vote to judge by if this start has found the StableStore empty (hasLostID). The
	// vote is also no evidence if a recovery has left this server alone since the last entry.
	if n.cluster.hasLostID || n.historyGuard.isRecoveredSince(last) {
		return nil
	}
	votedIn, err := keysOf(n.stable).Uint64(stablekeys.LastVoteTerm)
	if err != nil {
		return fmt.Errorf("failed to load last vote term: %w", err)
	}
	isVoteForOther := n.hardState.vote.id != "" && n.hardState.vote.id != n.localID
	// The server's own vote may be missing because the StableStore was replaced at some earlier
	// time. A new store would have no cluster ID, and an old copy would have a term behind the log.
	mayBeReplaced := n.clusterTag().ID() == 0 || storedTerm < last.term
	switch {
	case votedIn == last.term && isVoteForOther, votedIn < last.term && !mayBeReplaced:
		n.recordFollowedLeader()
	case votedIn < last.term:
		n.soleVoterEvidence.campaignDelay = n.cluster.memberWaitTime()
	default:
		// An earlier run may have delayed its campaign, and voted for another server meanwhile.
		// That vote has overwritten the evidence, so this run delays its campaign too.
		if votedIn > last.term && !n.hardState.vote.is(serverRef{n.localID, n.localAddr}) {
			n.soleVoterEvidence.campaignDelay = n.cluster.memberWaitTime()
		}
		// The server may have followed a leader first, and elected itself later. It can rejoin a
		// leader of its cluster that has its last command, so remember that command. Recognizing
		// such a leader takes a final cluster ID, which Bound returns. ID also returns a
		// provisional one.
		if n.clusterTag().Bound() != 0 {
			n.findLastCommand()
		}
	}
	return nil
}

// mayHaveFollowedLeader reports whether this server, which lists only itself as a voter, suspects
// that it is a member of a larger cluster and was bootstrapped or recovered alone by mistake. The
// suspicion arises at the start, if the stored vote suggests, but does not prove, that the server
// has followed a leader. The server then delays its campaign so that a leader can reach it.
// Meanwhile it must vote for candidates that its own configuration does not list (R43).
func (n *node) mayHaveFollowedLeader() bool {
	// campaignDelay is set only on that suspicion. The suspicion ends when the log grows, by a
	// leader's entry or by the no-op that this server appends when it is elected.
	return n.soleVoterEvidence.campaignDelay > 0 && n.log.last.index == n.historyGuard.lastIndexAtStart
}

// findLastCommand runs at the start of a server that lists only itself as a voter, and remembers
// the last command in its log. The server may really belong to a larger cluster, and have elected
// itself by mistake. If that cluster's leader has the same command, the server has accepted no
// write by itself. It can then discard the entries that it has appended alone, and follow the
// leader.
//
// The search covers the last maxTrailingNoops entries. If it finds no command, or cannot read an
// entry, the server cannot rejoin in this way: an older write may be hidden further back.
func (n *node) findLastCommand() {
	for index := n.log.last.index; index > n.log.lastCompacted.index && n.log.last.index-index < maxTrailingNoops; index-- {
		e, err := getLog(n.logs, index)
		// A command of an earlier term than the snapshot's is of no use. Rejoining would discard
		// the entries of later terms, and the snapshot already covers one of those.
		if err != nil || e.Term < n.log.snapshotEnd.term {
			return
		}
		if e.Type == LogCommand {
			// The comparison uses the index, term and checksum (landmarkOf), and the time of
			// appending.
			n.soleVoterEvidence.lastCommand, n.soleVoterEvidence.appendedAt = landmarkOf(e), e.AppendedAt
			return
		}
	}
}

// matchesLastCommand reports whether a leader's entry is the last command that this server had at
// its start. A match shows that this server, which lists only itself as a voter, got the command
// from the leader's cluster, and loses no write by following that leader.
//
// Log Matching does not hold here: this server needs nobody's vote, so it may have led the same
// term as another server. The checksum and the time of appending are therefore compared too. The
// times need only be close, or missing, because some stores round or drop them.
func (u *soleVoterEvidence) matchesLastCommand(e *Log) bool {
	lacksTime := e.AppendedAt.IsZero() || u.appendedAt.IsZero()
	return landmarkOf(e) == u.lastCommand && (lacksTime || e.AppendedAt.Sub(u.appendedAt).Abs() < time.Second)
}

// errLedAlone is a sole voter's answer to a leader of its cluster that has another command at the
// same index and term. The histories have forked, and only an operator can choose between them.
var errLedAlone = errors.New("this server has taken writes as its own only voter, in a term that another server has led too. " +
	"Keep its directory, which has the only copy of those writes, and start it on a new one")

// tryCompareLastCommand handles AppendEntries on a member that was bootstrapped or recovered alone
// by mistake, and so lists only itself as a voter. Such a server can elect itself while the rest of
// its cluster elects another leader, even in the same term. Equal index and term then do not prove
// that two entries are equal.
//
// Writes that the server has accepted alone would be at the end of its log. So the server makes the
// leader send the entry at the index of the server's last command, and compares the contents. If
// they are equal, the server has no such write, and rejoins the cluster. If they differ within the
// same term, it refuses the leader (R43). Different terms are an ordinary conflict (R39).
//
// The result reports whether the request is answered. If not, the caller handles it as usual.
func (n *node) tryCompareLastCommand(rpc transport.Responder, req *AppendEntriesRequest, from serverRef) bool {
	// The index is that of the log's last command at the start, or 0 if there is nothing to
	// compare.
	index := n.soleVoterEvidence.lastCommand.Index
	if index == 0 || !n.mayCompareLastCommand(req, from) {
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
			n.soleVoterEvidence = soleVoterEvidence{}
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
	// With another term it is an ordinary conflict, and the comparison is dropped.
	case theirs.Term != n.soleVoterEvidence.lastCommand.Term:
		n.soleVoterEvidence = soleVoterEvidence{}
	case !n.soleVoterEvidence.matchesLastCommand(theirs):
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

// mayCompareLastCommand reports whether this server should check that the sender of a request has
// the server's last command, before it follows that sender. The check is for a server that was
// bootstrapped or recovered with itself as the only voter. That server may have elected itself and
// accepted writes that the sender lacks. The request must be a valid one from a leader with the
// same cluster ID, and no heartbeat.
func (n *node) mayCompareLastCommand(req *AppendEntriesRequest, from serverRef) bool {
	isOfOwnCluster := req.Cluster == uint64(n.clusterTag()) && from != (serverRef{})
	// The check is needless if this server has voted for the sender, or has already recorded that
	// it follows a leader and must not elect itself.
	needsCheck := n.configs.latest().isFromBootstrapOrRecovery() && !n.hardState.vote.is(from) && !n.mustNotLeadAlone()
	return isOfOwnCluster && needsCheck && !isHeartbeat(req) && checkAppend(req) == nil
}

// rejoinLeader brings a server back into its cluster after it has wrongly listed only itself as a
// voter, and may have elected itself. The caller has checked that the cluster's leader has this
// server's last command. The server keeps its log to the end of that command's term. It has
// appended any later entries while it led alone, and discards them; none is a command. It also
// records durably that it follows a leader, so that it does not elect itself again (R43).
//
// If a snapshot already covers an entry that would be discarded, the server does not rejoin.
func (n *node) rejoinLeader(leader serverRef) {
	kept := entryID{n.soleVoterEvidence.lastCommand.Index, n.soleVoterEvidence.lastCommand.Term}
	for n.log.contains(entryID{kept.index + 1, kept.term}) {
		kept.index++
	}
	n.soleVoterEvidence = soleVoterEvidence{}
	if kept.index < n.log.snapshotEnd.index {
		return
	}
	n.logger.Info("this server lists no other voter, but a leader of its cluster has all of its commands, and it follows that leader",
		"server-id", leader.id, "address", leader.addr)
	n.become(Follower, n.hardState.term, string(n.localID)+" joins the cluster of "+leader.String())
	// The server may have been refusing the leader for lack of an entry that it had committed
	// alone. That entry is discarded now, so the refusal ends.
	n.historyGuard.endDispute()
	// The StableStore names one entry that a start may take as committed. The last shutdown may
	// have put an entry there that is discarded now. Name the snapshot's last entry instead.
	n.historyGuard.recordSnapshotConfirmed()
	n.rewindTo(kept)
	n.recordFollowedLeader()
}
