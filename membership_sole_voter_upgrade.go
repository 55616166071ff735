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

// soleVoterEvidence holds the signs by which a sole voter finds out whether it has followed a
// leader in an earlier run that kept no record of that. Such a server must not elect itself. The
// fields are set at the start, and only if the configuration comes from a bootstrap or a recovery.
type soleVoterEvidence struct {
	campaignDelay time.Duration // how much later the server first campaigns

	// lastCommand and appendedAt identify the last command in the log at the start by its index,
	// term, checksum and time, for comparison with a leader's entry at that index. The index is 0
	// once the server has another command, or has compared this one.
	lastCommand landmark.Mark
	appendedAt  time.Time
}

// maxTrailingNoops is how many entries a sole voter reads back from the end of its log, at the
// start, to find its last command.
const maxTrailingNoops = 256

// inferFollowedLeader records at the start that this sole voter has followed a leader, and so must
// not elect itself, if the stored vote shows that another server has appended the last entry.
// storedTerm is the term that the StableStore held.
//
// The server's own vote may also be missing because the StableStore was replaced: by a new one,
// which has no cluster ID, or by an older copy, whose term is behind the log. In doubt the server
// only delays its first campaign, to give a leader time to reach it.
func (n *node) inferFollowedLeader(storedTerm uint64) error {
	// The first entry is that of the bootstrap, and proves nothing.
	last, latest := n.log.last, n.configs.latest()
	hasEntries := last.index > max(1, n.log.lastCompacted.index)
	wasSetUpAlone := latest.isFromBootstrapOrRecovery() && n.isSoleVoterIn(latest)
	if !hasEntries || !wasSetUpAlone || n.mustNotLeadAlone() {
		return nil
	}
	// The stored vote is no evidence if the StableStore has lost data, or if a recovery has left
	// this server alone since the last entry.
	if n.cluster.hasLostID || n.historyGuard.isRecoveredSince(last) {
		return nil
	}
	votedIn, err := keysOf(n.stable).Uint64(stablekeys.LastVoteTerm)
	if err != nil {
		return fmt.Errorf("failed to load last vote term: %w", err)
	}
	isVoteForOther := n.hardState.vote.id != "" && n.hardState.vote.id != n.localID
	mayBeReplaced := n.clusterTag().ID() == 0 || storedTerm < last.term
	switch {
	case votedIn == last.term && isVoteForOther, votedIn < last.term && !mayBeReplaced:
		n.recordFollowedLeader()
	case votedIn < last.term:
		n.soleVoterEvidence.campaignDelay = n.cluster.memberWaitTime()
	default:
		// The server may have voted for another while it was in doubt.
		if votedIn > last.term && !n.hardState.vote.is(serverRef{n.localID, n.localAddr}) {
			n.soleVoterEvidence.campaignDelay = n.cluster.memberWaitTime()
		}
		// With a final cluster ID, a leader of the same cluster can later prove by the last command
		// that this server is its follower.
		if n.clusterTag().Bound() != 0 {
			n.findLastCommand()
		}
	}
	return nil
}

// mayHaveFollowedLeader reports whether this sole voter has started with signs, but no proof, that
// it has followed a leader, and has neither got an entry nor led since. The server waits for that
// leader's cluster, and so must vote for candidates that its own configuration does not list.
func (n *node) mayHaveFollowedLeader() bool {
	// Only such signs make a sole voter delay its first campaign.
	return n.soleVoterEvidence.campaignDelay > 0 && n.log.last.index == n.historyGuard.lastIndexAtStart
}

// findLastCommand searches the last maxTrailingNoops entries of the stored log for the last
// command, and remembers its checksum. If a leader has the same command there, this server has
// taken no write alone, and may rejoin that leader. After an unreadable entry nothing is
// remembered, so the server does not rejoin.
func (n *node) findLastCommand() {
	for index := n.log.last.index; index > n.log.lastCompacted.index && n.log.last.index-index < maxTrailingNoops; index-- {
		e, err := getLog(n.logs, index)
		if err != nil || e.Term < n.log.snapshotEnd.term {
			return
		}
		if e.Type == LogCommand {
			n.soleVoterEvidence.lastCommand, n.soleVoterEvidence.appendedAt = landmarkOf(e), e.AppendedAt
			return
		}
	}
}

// matchesLastCommand reports whether a leader's entry has the index, term and checksum of the last
// command that this server had at its start. The times at which the two were appended need only be
// close, or missing, because some stores round or drop the time.
func (u *soleVoterEvidence) matchesLastCommand(e *Log) bool {
	lacksTime := e.AppendedAt.IsZero() || u.appendedAt.IsZero()
	return landmarkOf(e) == u.lastCommand && (lacksTime || e.AppendedAt.Sub(u.appendedAt).Abs() < time.Second)
}

// errLedAlone is a sole voter's answer to a leader of its cluster that has another command at the
// same index and term. The histories have forked, and only an operator can choose between them.
var errLedAlone = errors.New("this server has taken writes as its own only voter, in a term that another server has led too. " +
	"Keep its directory, which has the only copy of those writes, and start it on a new one")

// tryAskForLastCommand handles a request from a leader of this server's cluster while this server
// seems to be a sole voter. It makes the leader send the entry at the index of the server's last
// command, and rejoins that leader if the two are equal. Index and term prove nothing here, because
// both servers may have led the same term. It reports whether it has answered the request; if not,
// the caller handles the request as usual.
func (n *node) tryAskForLastCommand(rpc transport.Responder, req *AppendEntriesRequest, from serverRef) bool {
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
		// that this server knows to be committed.
		if isBefore && planAppend(&n.log, n.log.last.index, req).consistency != fits {
			n.soleVoterEvidence = soleVoterEvidence{}
			return false
		}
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
	// The FSM or the stores are busy, so the log cannot be cut back now.
	case n.isFSMOrStoreBusy() || n.appliedIndex() < min(n.commit, index):
		rpc.Respond(nil, errTooBusyToJoin)
		return true
	default:
		n.rejoinLeader(from)
	}
	return false
}

// mayCompareLastCommand reports whether a request can show that this server, which seems to be a
// sole voter, is a member of the sender's cluster.
func (n *node) mayCompareLastCommand(req *AppendEntriesRequest, from serverRef) bool {
	isOfOwnCluster := req.Cluster == uint64(n.clusterTag()) && from != (serverRef{})
	// A server that has voted for the sender, or already knows that it must not lead alone, follows
	// without this proof.
	needsProof := n.configs.latest().isFromBootstrapOrRecovery() && !n.hardState.vote.is(from) && !n.mustNotLeadAlone()
	return isOfOwnCluster && needsProof && !isHeartbeat(req) && checkAppend(req) == nil
}

// rejoinLeader makes this sole voter a follower of a leader that has all of its commands, and
// records that durably, so that the server does not elect itself again. The entries of later terms
// than the last command's date from when the server led alone, and are discarded. If a snapshot
// already covers one of them, the server does not rejoin.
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
	// Any conflict between this server's log and the leader's ends with the discarded entries.
	n.historyGuard.endDispute()
	n.historyGuard.recordSnapshotConfirmed() // replaces the commit index of the last shutdown
	n.rewindTo(kept)
	n.recordFollowedLeader()
}
