package raft

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft/internal/clusterid"
)

// This file has the guards for recoveries: one for the survivors of a recovery, and one for
// separate recoveries.
//
// Suppose that B and C lose their disks and bootstrap again, so that A has the only copy of the
// data. To bring the three together, the operator runs RecoverCluster on each. Such a recovery
// forces a configuration on a stopped server, and raises its term by millions. B and C are a
// majority, and elect B. After a recovery any leader may replace a server's state (R39, rule 4), so
// A gives up its data for B's empty snapshot.
//
// That permission is meant for the stale members of one cluster. This guard withholds it from
// servers that have lost their disks, and from those of another cluster. Here a server has no data
// if it has neither a command nor a snapshot. A recovery gives even such a server a
// snapshot, which does not count as data. The guard stores that snapshot's last entry
// (historyRecord.noCommandsSnapshot), because its content means nothing to the library. What the
// guard refuses follows from three rules.
//
// R48: A recovery overwrites no other cluster.
//
//  1. A server with data keeps its cluster ID (guard_cluster_id.go) through a recovery with an FSM,
//     and if that ID is final, it takes part only with servers that show the same one.
//  2. A server without data votes for a recovered member of its configuration whatever their logs
//     are. It disregards their cluster IDs too, unless its own is final and it can't give that up
//     (see backsSurvivor). Once its own term shows the recovery, it also lets that member campaign
//     first. The member may have any address, since a move is the usual reason for a recovery. A
//     server that was bootstrapped alone lists no members, and backs any recovered server.
//  3. A server without data says so in its requests (IsBlank and the field Blank), and a server
//     with data from before the recovery neither votes for it nor follows it.
//
// The rules end for a server once it has an entry from after the recovery, and knows that its
// snapshot is committed.
//
// The guard can't keep B and C from electing a leader and taking writes while A is down. A then
// keeps its data and refuses them, and the operator must choose. Keeping the cluster ID (rule 1)
// does not protect a server whose ID is still provisional. A recovery does not make such an ID
// final, because it may be outdated, and would then lock its server out. Refusing senders without
// data (rule 3) may not protect a server that has only a snapshot known to be committed, and no
// command after it, because clusters without commands take such snapshots too.
//
// That concerns a survivor that was not recovered, or whose recovery has failed to delete the log.
// Nor does rule 3 help if the leader can't say that it has no data, because it runs hashicorp/raft,
// has a transport that drops added fields, or was recovered with a store
// that refuses added keys. Where the rule does hold, the refusal ends with that leader's first
// write or snapshot, unless the two have different final IDs.
//
// Under rule 2, a server without data puts its campaign off by four heartbeat timeouts. It may
// still fail to get the survivor's state, which loses nothing: if it uses LeaseReads and still has
// a leader, or if its DurableFSM has recorded a membership change. It also passes for up to date if
// it was recovered itself or has no cluster ID, and its last index and term equal the survivor's.
//
// Suppose that a member was recovered alone and has led, while its cluster went on. If it is
// recovered again with the cluster's list, it deposes the leader, and the winner of the next
// election overwrites the other side. The other members get ten election timeouts to elect one of
// themselves. But one that has seen no leader since its start, or was recovered at about the same
// time, votes for the recovered server at once.
//
// Servers that were recovered with different configurations can't merge once both have accepted
// writes. If the transport carries no cluster IDs, two survivors with one peers.json elect nobody
// if one of them reads that file at each start. If it lacks pre-votes too, the longest log need not
// win, and a member of a recovered cluster that was off during several partitions can stay out.

// isRecoveredBetween reports whether a recovery lies between an entry and a later term. Nothing
// else raises the term by as much as recoveryTermJump.
//
// No field announces a recovery, because the question is whether one has run since a given entry.
// Entries and snapshots store only a term, and the term is also what every transport carries and
// every server passes on, even one that runs hashicorp/raft. The price is that a recovery by
// hashicorp/raft, which does not raise the term, goes unnoticed.
func isRecoveredBetween(from entryID, to uint64) bool { return to >= from.term+recoveryTermJump }

// isRecovered reports whether the candidate has taken no entry since a recovery.
func (q voteRequest) isRecovered() bool { return isRecoveredBetween(q.last, q.term) }

// recoveryGuard keeps a recovery from overwriting another cluster (R48), and chooses the terms
// after a recovery (recovery.go). It has no state of its own.
type recoveryGuard struct {
	env          *environment
	hardState    *hardState
	log          *raftLog
	configs      *configurations
	cluster      *clusterIdentity
	historyGuard *historyGuard
}

// hasNoCommands reports whether this server has no data to protect, in its log or in a snapshot.
func (g *recoveryGuard) hasNoCommands() bool {
	return !g.log.hasCommands && g.historyGuard.persistent.hasNoCommandsAt(g.log.snapshotEnd)
}

// noteNoCommandsFlag records that the leader has no data, if its request says so.
func (g *historyGuard) noteNoCommandsFlag(req *AppendEntriesRequest) {
	if req.Capabilities&IsBlank != 0 {
		g.noCommandsLeaderTerm = req.Term
	}
}

// noteLeadersSnapshot records that the snapshot that ends at id has no data, if it comes from a
// leader without data and ends before that leader's term. A later snapshot may have commands.
func (g *historyGuard) noteLeadersSnapshot(id entryID) {
	if m := g.persistent; g.noCommandsLeaderTerm == g.hardState.term && id.term < g.noCommandsLeaderTerm {
		m.noCommandsSnapshot = id
		g.setPersistent(m)
	}
}

// --- What a server with data refuses (R48, rules 1 and 3)

// keepBothCopies begins the advice in each error about two servers that refuse each other.
const keepBothCopies = "Keep the files of both servers, because each may have the only copy of its data"

var (
	errLeaderWithoutClusterID = errors.New("a recovery has run, so this server follows a leader that it has not voted for " +
		"only once that leader names its cluster ID: retry later")

	errSenderHasNoCommands = errors.New("this server has data from before a recovery, and the sender has none. " + keepBothCopies +
		". To go on with that data, stop the clients, and start the servers without data on new directories")
)

// checkAcrossRecovery returns an error for a request whose sender does not show this server's
// cluster ID (rule 1) or has no data (rule 3), and logs it. Without a recovery, the check of
// cluster IDs (R38) lets these requests pass. A snapshot needs no flag for a sender without data,
// because a leader sends one only to a server that has answered its entries.
func (g *recoveryGuard) checkAcrossRecovery(cmd any) error {
	var err error
	switch req := cmd.(type) {
	case *AppendEntriesRequest:
		err = g.checkLeaderAcrossRecovery(req.Term, req, req.Capabilities&IsBlank != 0)
	case *InstallSnapshotRequest:
		err = g.checkLeaderAcrossRecovery(req.Term, req, false)
	case *RequestVoteRequest:
		err = g.checkCandidateAcrossRecovery(voteRequestOf(req, g.env.senderOf(req)))
	case *RequestPreVoteRequest:
		err = g.checkCandidateAcrossRecovery(preVoteRequestOf(req, g.env.senderOf(req)))
	}
	if err != nil && err != errLeaderWithoutClusterID {
		g.cluster.logRefusal(g.env.senderOf(cmd), err)
	}
	return err
}

// isAcrossRecovery reports whether a recovery lies between this server's state and the given term.
// A recovered server's own entries do not count until one is committed, which commits its snapshot
// too.
func (g *recoveryGuard) isAcrossRecovery(term uint64) bool {
	if isRecoveredBetween(g.log.last, term) {
		return true
	}
	return g.historyGuard.snapshotMayBeUncommitted && isRecoveredBetween(g.log.snapshotEnd, term)
}

// refusesSenderWithoutCommands reports whether this server refuses a sender of the given term that
// has no data. It does if it has a command, or a snapshot that may come from the recovery of a
// server with data. Other snapshots are also taken in clusters without commands, whose members must
// go on following each other.
func (g *recoveryGuard) refusesSenderWithoutCommands(term uint64) bool {
	return g.isAcrossRecovery(term) && !g.hasNoCommands() && (g.log.hasCommands || g.historyGuard.snapshotMayBeUncommitted)
}

// checkCandidateAcrossRecovery refuses a candidate that has another cluster ID, even a provisional
// one, or that has no data but a log that would pass for up to date.
func (g *recoveryGuard) checkCandidateAcrossRecovery(candidate voteRequest) error {
	own, theirs := g.cluster.record.Tag.Bound(), candidate.cluster.ID()
	switch {
	case own.Differs(theirs) && (candidate.isRecovered() || g.isAcrossRecovery(candidate.term)) && !g.backsSurvivor(candidate):
		return errOtherCluster(g.env.localAddr, own, candidate.from.id, theirs)
	case candidate.hasNoCommands && g.refusesSenderWithoutCommands(candidate.term) && candidate.last.atLeast(g.log.last):
		return g.noCommandsRefusal(theirs)
	default:
		return nil
	}
}

// checkLeaderAcrossRecovery refuses a leader that has no data, or is still asking for the cluster
// ID. A leader that has this server's vote has shown its ID as a candidate, and may need this
// server's answer to learn the cluster's.
func (g *recoveryGuard) checkLeaderAcrossRecovery(term uint64, req any, leaderHasNoCommands bool) error {
	if !g.isAcrossRecovery(term) || term < g.hardState.term || g.hasNoCommands() {
		return nil
	}
	theirs, _ := clusterIDIn(req)
	hasVote := term == g.hardState.term && g.hardState.vote.is(g.env.senderOf(req))
	switch {
	case leaderHasNoCommands && g.refusesSenderWithoutCommands(term):
		return g.noCommandsRefusal(theirs.ID())
	case g.cluster.record.Tag.Bound() != 0 && theirs == clusterid.None && !hasVote:
		return errLeaderWithoutClusterID
	default:
		return nil
	}
}

// noCommandsRefusal returns the error for a sender without data, whose cluster ID is theirs. Unless
// the IDs suggest two clusters, the sender may be a member that has missed every command.
func (g *recoveryGuard) noCommandsRefusal(theirs clusterid.ID) error {
	if own := g.cluster.record.Tag.ID(); own != 0 && !own.Differs(theirs) {
		return errSenderHasNoCommands
	}
	return fmt.Errorf("the sender probably %s: %w", otherCluster, errSenderHasNoCommands)
}

// announcesNoCommands reports whether this server's requests say that it has no data (rule 3).
func (g *recoveryGuard) announcesNoCommands() bool {
	return g.hardState.term >= recoveryTermJump && g.hasNoCommands()
}

// noCommandsFlag returns the flag by which a leader's requests say that it has no data, or 0.
func (g *recoveryGuard) noCommandsFlag() Capabilities {
	if g.announcesNoCommands() {
		return IsBlank
	}
	return 0
}

// candidateClusterID returns the value of the field Cluster in a request for a vote or a pre-vote.
// A recovered server sends its ID as provisional, so that voters without data get to see the
// request.
func (g *recoveryGuard) candidateClusterID() uint64 {
	if g.historyGuard.isRecoveredSince(g.log.last) {
		return uint64(g.env.currentClusterID().Provisional())
	}
	return uint64(g.env.currentClusterID())
}

// --- How a server without data backs a survivor (R48, rule 2)

// A voter without data has acknowledged no command, so its vote protects none. It deletes nothing
// for a candidate, and gives up its log only when the candidate has become its leader (see
// startOver in guard_sole_voter.go).

// backsSurvivor reports whether this server votes for a candidate whatever their logs and IDs are
// (rule 2). A server with another final ID does so only if it can then start over.
func (g *recoveryGuard) backsSurvivor(candidate voteRequest) bool {
	isSurvivor := candidate.isRecovered() && isRecoveredBetween(g.log.last, candidate.term)
	losesNothing := g.hasNoCommands() && !g.env.fsm.hasDurableChanges(g.log.firstEntry())
	if !isSurvivor || !losesNothing {
		return false
	}
	own, theirs := g.cluster.record, candidate.cluster.ID()
	canStartOver := g.log.snapshotEnd.index == 0 && theirs != own.Recovery.Former
	_, isListed := g.configs.latest().config.find(candidate.from.id)
	isAlone := g.log.last.index > 0 && g.env.isAloneIn(g.configs.list)
	return (!own.Tag.Bound().Differs(theirs) || canStartOver) && (isListed || isAlone)
}

// acceptsAsRecoveredMember reports whether this server has no data, and accepts a request's sender
// at any address (R38, rule 8). The sender must be a candidate that it backs, or a leader that
// it lists.
func (n *node) acceptsAsRecoveredMember(cmd any) bool {
	g, from := &n.recoveryGuard, n.senderOf(cmd)
	if req, isVote := cmd.(*RequestVoteRequest); isVote {
		return g.backsSurvivor(voteRequestOf(req, from))
	}
	return g.hasNoCommands() && g.listsLeader(from, requestedTerm(cmd), n.liveLeader())
}

// listsLeader reports whether a server without data takes a leader of the given term for a member.
// A recovered leader may have any address. But so may every later leader of that cluster, which can
// reach this server at a recycled address. So that holds only while this server has no live leader.
func (g *recoveryGuard) listsLeader(from serverRef, term uint64, liveLeader serverRef) bool {
	members := g.configs.latest().config
	_, isListed := members.find(from.id)
	mayHaveAnyAddress := isListed && isRecoveredBetween(g.log.last, term) && liveLeader == serverRef{}
	return members.listsSender(from) || mayHaveAnyAddress
}

// guardHeadStart returns by how much this server postpones its campaign for a recovered server
// that may have data (rule 2), or 0. That server may need two election timeouts, because it may
// learn a higher term in its first campaign.
func (n *node) guardHeadStart() time.Duration {
	if n.recoveryGuard.hasNoCommands() && n.historyGuard.isRecoveredSince(n.log.last) && len(n.otherVoters()) > 0 {
		return 4 * n.conf().HeartbeatTimeout
	}
	return 0
}

// --- Separate recoveries
//
// Suppose that A and B are each recovered alone, and each takes a write. If both went on in the
// same term, the two writes would have the same index and term, and the logs would pass for equal
// once A added B. A recovery with an FSM keeps the cluster ID, so only the terms can tell such
// histories apart. This guard stores nothing but the term. It can't join the histories, or
// recognize two recoveries whose terms happen to be less than minLeap apart. It has five rules:
//
//  1. Each recovery draws its term at random.
//  2. A server that was recovered alone refuses the servers of another recovery, with an error that
//     does not reveal its term. If it has no commands, it instead deletes its entries and follows
//     their leader ("Starting over in another cluster" in guard_sole_voter.go).
//  3. Any other server may adopt a term from the other history, which may have used the next term
//     too. A candidate whose term is far above that of its last entry therefore skips some terms
//     (see nextTerm).
//  4. A server with data whose term is from the clock takes no part in another recovery, unless
//     both sides show cluster IDs (see mayBeOfOtherSurvivor).
//  5. A member that the recovered cluster is taking back does not reveal its new term to the former
//     cluster, whose next entries would then pass for later than the recovery.

// areDrawnApart reports whether two terms look like separate draws for the recovery of one cluster.
// The upper limit also bounds how far a candidate that keeps failing can raise its term by skipping
// terms (rule 3).
func areDrawnApart(a, b uint64) bool {
	distance := max(a, b) - min(a, b)
	return min(a, b) >= recoveryTermJump && distance >= minLeap && distance < recoverySpread*3/2
}

var errRecoveredApart = errors.New("this server " + otherCluster + ": it and the sender were recovered separately, and it has taken writes since. " +
	keepBothCopies + ". To let it join, keep its directory, and start it on a new one")

// errApartUntilAdded is the answer to a pre-vote from a server that was recovered separately, and
// would start over if it were added. The ID is 0 unless the server's ID is final.
func errApartUntilAdded(id clusterid.ID) error {
	return fmt.Errorf("this server %s: it was recovered separately, and waits for AddVoter or AddNonvoter in the cluster with its ID, %v",
		otherCluster, ClusterID(id))
}

// isRecoveredApart reports whether this server has led a cluster since a recovery, and the given
// term is that of another recovery. The caller must know that the cluster has no other member.
func (g *recoveryGuard) isRecoveredApart(term uint64) bool {
	return areDrawnApart(g.log.last.term, term)
}

// mayBeOfOtherSurvivor reports whether a message of the given term may come from a separate recovery
// that has merely run at another time than the one which gave this server its own term. Terms from
// the clock don't tell that from a recovery of this server's history. Cluster IDs do, if both sides
// use them. A server that is alone has no elections to miss, so for it any leap counts.
func (s *shared) mayBeOfOtherSurvivor(message any, own, term uint64, isAlone bool) bool {
	hasLeapt := isAlone && max(own, term)-min(own, term) >= minLeap
	areFromClock := isFromClock(own) && isFromClock(term)
	if areApart := hasLeapt || isRecoveredBetween(entryID{term: own}, term); !areFromClock || !areApart {
		return false
	}
	theirs, _ := clusterIDIn(message)
	return theirs == clusterid.Absent || s.currentClusterID() == clusterid.Absent
}

// isOfFormerCluster reports whether a request comes from before the recovery whose leader has made
// this server's cluster ID provisional (rule 5).
func (n *node) isOfFormerCluster(cmd any, term uint64) bool {
	own := n.currentClusterID()
	theirs, _ := clusterIDIn(cmd)
	hasAnothersTerm := n.leadership == nil && (n.leader != serverRef{} || !n.recoveryGuard.endsAtRecovery())
	isBeingTakenBack := own.Bound() == 0 && own.ID() != 0 && hasAnothersTerm
	isFromBeforeRecovery := term > 0 && n.historyGuard.isRecoveredSince(entryID{term: term})
	return isBeingTakenBack && theirs.Bound() != 0 && isFromBeforeRecovery
}

// checkAnswerOfOtherSurvivor returns an error for a response that may be another survivor's. If this
// server adopted its term, it could no longer tell that survivor's requests from its own leader's.
func (s *shared) checkAnswerOfOtherSurvivor(resp any) error {
	var term uint64
	switch m := resp.(type) {
	case *AppendEntriesResponse:
		term = m.Term
	case *InstallSnapshotResponse:
		term = m.Term
	case *RequestVoteResponse:
		term = m.Term
	case *RequestPreVoteResponse:
		term = m.Term
	}
	if isFromClock(term) && s.mayBeOfOtherSurvivor(resp, s.status().term, term, false) {
		return errors.New("the server may have been recovered separately, and no cluster ID tells. " + keepBothCopies)
	}
	return nil
}

// checkRecoveredApart returns an error for a request from another recovery, if this server was
// recovered alone (this section's rule 2). The answer to a vote or a pre-vote would reveal the term
// too.
func (n *node) checkRecoveredApart(cmd any) error {
	term := requestedTerm(cmd)
	preVote, isPreVote := cmd.(*RequestPreVoteRequest)
	if isPreVote {
		term = preVote.Term
	}
	isAlone := isFromClock(term) && n.isAloneIn([]configEntry{n.configs.latest()}) && !n.soleVoterGuard.mustNotLeadAlone()
	switch {
	case n.isOfFormerCluster(cmd, term):
		return errRecovered
	// A pre-vote changes nothing here, and a leader's probe carries no cluster ID even if it uses one.
	case !isPreVote && n.mayBeOfOtherSurvivor(cmd, n.hardState.term, term, isAlone) && !n.recoveryGuard.hasNoCommands():
		return errRecoveredApart
	case !n.recoveryGuard.isRecoveredApart(term) || n.soleVoterGuard.mustNotLeadAlone() || !n.isAloneIn(n.mergeState().configsBefore(n.senderOf(cmd))):
		return nil
	case isPreVote && !n.log.hasCommands && !n.fsm.hasDurableChanges(n.log.firstEntry()) && isRecoveredBetween(n.log.snapshotEnd, term):
		return errApartUntilAdded(n.currentClusterID().Bound())
	default:
		return errRecoveredApart
	}
}

// nextTerm returns the term in which this server stands for election. That is the next term, or
// after a recovery a later one (this section's rule 3).
func (g *recoveryGuard) nextTerm() uint64 {
	switch {
	case areDrawnApart(g.log.last.term, g.hardState.term):
		return g.hardState.term + 1 + g.env.rng.Uint64N(electionSpread)
	case g.hasTermOfOthersRecovery():
		// A drawn term would be mistaken for a second recovery, to which the first may give up its
		// state. The skip covers only three more elections of the recovered server.
		return g.hardState.term + minLeap/4
	default:
		return g.hardState.term + 1
	}
}

// endsAtRecovery reports whether this server's log may end at the snapshot of its own recovery.
func (g *recoveryGuard) endsAtRecovery() bool {
	return g.log.last == g.log.snapshotEnd && g.configs.latest().isFromBootstrapOrRecovery()
}

// hasTermOfOthersRecovery reports whether this server was not recovered, and has taken its term
// from one that was, and not from an election. The upper limit is that of areDrawnApart.
func (g *recoveryGuard) hasTermOfOthersRecovery() bool {
	return !g.endsAtRecovery() && g.hardState.vote == serverRef{} && g.historyGuard.isRecoveredSince(g.log.last) &&
		g.hardState.term-g.log.last.term < recoveryTermJump+recoverySpread*3/2
}
