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
	wasSetUpAlone := latest.isFromBootstrapOrRecovery() && g.isSoleVoterIn(latest)
	if !hasEntries || !wasSetUpAlone || g.mustNotLeadAlone() {
		return nil
	}
	// There is no vote to judge by if this start has found the StableStore empty (hasLostID). The
	// vote is also no evidence if a recovery has left this server alone since the last entry.
	if g.cluster.hasLostID || g.historyGuard.isRecoveredSince(last) {
		return nil
	}
	votedIn, err := keysOf(g.stable).Uint64(stablekeys.LastVoteTerm)
	if err != nil {
		return fmt.Errorf("failed to load last vote term: %w", err)
	}
	isVoteForOther := g.hardState.vote.id != "" && g.hardState.vote.id != g.localID
	// The server's own vote may be missing because the StableStore was replaced at some earlier
	// time. A new store would have no cluster ID, and an old copy would have a term behind the log.
	mayBeReplaced := g.clusterTag().ID() == 0 || storedTerm < last.term
	switch {
	case votedIn == last.term && isVoteForOther, votedIn < last.term && !mayBeReplaced:
		g.recordFollowedLeader()
	case votedIn < last.term:
		g.campaignDelay = g.cluster.memberWaitTime()
	default:
		// An earlier run may have delayed its campaign, and voted for another server meanwhile.
		// That vote has overwritten the evidence, so this run delays its campaign too.
		if votedIn > last.term && !g.hardState.vote.is(serverRef{g.localID, g.localAddr}) {
			g.campaignDelay = g.cluster.memberWaitTime()
		}
		// The server may have followed a leader first, and elected itself later. Recognizing a
		// leader of its cluster takes a final cluster ID.
		if g.clusterTag().Bound() != 0 {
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
		e, err := getLog(g.logs, index)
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
	isOfOwnCluster := req.Cluster == uint64(g.clusterTag()) && from != (serverRef{})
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
	n.historyGuard.recordSnapshotConfirmed()
	n.rewindTo(kept)
	n.soleVoterGuard.recordFollowedLeader()
}
