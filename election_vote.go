package raft

import (
	"fmt"

	"github.com/hashicorp/raft/internal/protocol/clusterid"
)

// This file is the voter's side of an election. election.go has the candidate's side, and R1.
//
// R9: A candidate that is not a voter in this node's latest configuration gets a vote or pre-vote
// only if its log is strictly newer, since the candidate may then know a newer configuration. If
// the logs are equal, the candidate has been removed and is rejected. A node without a
// configuration decides by term and log alone. Leader stickiness can make a node ignore a request's
// term, but the sender's membership cannot. Stickiness lasts HeartbeatTimeout from the last
// contact. A leadership transfer overrides stickiness only for voters of the latest configuration,
// as no leader transfers to any other server.

// handleVote is the receiver's side of RequestVote (Figure 2, §5.2, §5.4.1).
func (n *node) handleVote(rpc RPC, req *RequestVoteRequest) {
	candidate := voteRequestOf(req, n.sender(req.RPCHeader, req.Candidate))
	n.preVoteUsers.noteVote(candidate, n.hardState.term)
	n.addressBook.checkAdvertisedAddress(candidate.from, false)
	// By Figure 2, a stale term is rejected, and a node votes once in a term, for a candidate whose
	// log is up to date.
	voter, tag := n.voterStateFor(candidate)
	decision := voter.decideVote(candidate)
	if decision.adoptsTerm {
		// A newer term makes this node a follower, whether or not it grants the vote.
		n.become(Follower, req.Term, n.leaderLossReason(candidate))
	}
	decision = n.refuseIfStoreUnhealthy(decision)
	if !decision.granted {
		n.telemetry.voteRefused("vote", candidate, decision.reason, n.leader, n.log.last)
		rpc.Respond(n.voteResponse(false, tag), nil)
		return
	}
	if !n.hardState.vote.is(candidate.from) {
		n.setVote(candidate.from)
		// Pick a new random timeout: if a long one were kept, a candidate that never receives
		// responses could delay this node's campaign forever.
		n.election.drawTimeout()
	}
	n.election.noteContact(n.now)
	n.replyVote(rpc, n.voteResponse(true, tag)) // Respond once the vote is durable.
}

// decideVote decides whether to grant a vote, following §5.2, §5.4.1 and leader stickiness (§4.2.3
// of the dissertation). The log is checked even if the candidate already has this node's vote (R1).
func (v voterState) decideVote(candidate voteRequest) voteDecision {
	if reason := v.reasonToIgnore(candidate); reason != "" {
		return voteDecision{reason: reason} // even a newer term is not adopted then (R7)
	}
	decision := voteDecision{adoptsTerm: candidate.term > v.hardState.term}
	// Rule 2 of Figure 2: the node has voted for nobody else in this term, and the candidate's log
	// is up to date.
	if !decision.adoptsTerm && v.hardState.vote != (serverRef{}) && !v.hardState.vote.is(candidate.from) {
		decision.reason = "already voted"
		return decision
	}
	decision.reason = v.reasonToRejectLog(candidate)
	decision.granted = decision.reason == ""
	return decision
}

// reasonToIgnore returns the reason to reject a request regardless of the candidate's log, or "" if
// there is none.
func (v voterState) reasonToIgnore(candidate voteRequest) string {
	switch {
	case candidate.term < v.hardState.term: // Figure 2, rule 1
		return "stale term"
	case v.foreignServer != (serverRef{}) && candidate.from == v.foreignServer:
		// The log comparison would not stop this candidate: the other cluster's log may be longer.
		return "it is of another cluster"
	case v.isRecoveredOutsider(candidate):
		return "it was recovered with another history while this cluster was running"
	case candidate.from.addr == "":
		return "the candidate has no address" // the address is needed to store the vote
	case v.hasLeasePromise:
		return "a leader may read by our promise"
	case !v.ignoresLeader && v.sticksToLeader(candidate):
		return "we have a leader"
	default:
		return ""
	}
}

// isRecoveredOutsider reports whether a candidate would overwrite this node's working cluster,
// although it has the same cluster ID. That happens if a member has led alone since a recovery, and
// an operator recovers it again with this cluster's list. Its log passes for the newer one, and this
// node would give up its state (R39). So a running cluster gives such a candidate no vote.
//
// After a long time without a leader, this node may be the stale one, and the recovery the
// operator's repair of this very cluster.
func (v voterState) isRecoveredOutsider(candidate voteRequest) bool {
	hasOwnHistory := hasJumped(v.last, candidate.last.term)
	return candidate.isRecovered() && hasOwnHistory && v.cluster != 0 && candidate.cluster.ID() == v.cluster && v.isClusterRunning
}

// reasonToRejectLog returns the reason to reject a candidate because of its log or membership, or
// "" if there is none.
func (v voterState) reasonToRejectLog(candidate voteRequest) string {
	// The log with the later last term is more up to date. With equal terms, the longer log is.
	if !candidate.last.atLeast(v.last) {
		if candidate.last.term < v.last.term {
			return "our last term is greater"
		}
		return "our last index is greater"
	}
	if !v.isVoter(candidate.from) && candidate.last == v.last { // R9
		return "node is not a voter"
	}
	return ""
}

// sticksToLeader reports whether the vote must be rejected because another server is a live leader.
// A leadership transfer overrides this, if the candidate is a voter.
func (v voterState) sticksToLeader(candidate voteRequest) bool {
	return v.leader != (serverRef{}) && !v.leader.is(candidate.from) && !(candidate.isTransfer && v.isVoter(candidate.from))
}

// isVoter reports whether a candidate is a voter in this node's configuration. Without a
// configuration, every server counts as one.
func (v voterState) isVoter(c serverRef) bool {
	if len(v.config.Servers) == 0 {
		return true
	}
	var s Server
	var ok bool
	if c.id != "" {
		s, ok = v.config.find(c.id)
	} else {
		s, ok = v.config.findAddr(c.addr)
	}
	return ok && s.Suffrage == Voter
}

// voterState holds the local state that determines whether this node grants a vote.
type voterState struct {
	hardState hardState
	leader    serverRef // the leader, if it is alive; zero if none is
	last      entryID   // the last log entry, durable or not
	config    Configuration

	// ignoresLeader is true if a live leader is no reason to reject the candidate (R48).
	ignoresLeader bool

	hasLeasePromise bool // this node has promised a leader to vote for nobody for now (R20)

	// cluster is the ID that tells this node's cluster from others; 0 until the members have agreed
	// on it for good.
	cluster clusterid.ID

	isClusterRunning bool // see isRecoveredOutsider

	// foreignServer is a server of another cluster that uses a member's ID; zero if none is known.
	// That server gets no vote, however long its log is.
	foreignServer serverRef
}

// voterState collects the state by which this node decides on a vote or pre-vote. The last log
// entry and the configuration are the node's latest, with three exceptions.
func (n *node) voterState() voterState {
	last := n.log.last
	// A snapshot that is about to replace the log counts as the log's end, if it is newer.
	if base := n.fsmWork.pendingSnapshotEnd(); base.atLeast(last) {
		last = base
	}
	// So does the snapshot that a state replacement replaces (R39, rule 5).
	isReplacingState := n.historyGuard.stateReplacement != nil
	if replaced := n.historyGuard.persistent.replacedSnapshot; isReplacingState && replaced.atLeast(last) {
		last = replaced
	}
	config := n.configs.latest().config
	// A sole voter that cannot trust its configuration takes every candidate for a voter (R43).
	if n.soleVoterGuard.mustNotLeadAlone() || n.soleVoterGuard.mayHaveFollowedLeader() {
		config = Configuration{}
	}
	// A candidate's high term deposes the leader, so "lately" lasts as long as an election takes.
	// wasLeadingAlone has no such limit: this node led alone, and was deposed while adding a second
	// voter. That voter never acknowledged its addition, so this node cannot be the stale one.
	isClusterRunning := n.leader != (serverRef{}) || n.election.hasLostLeaderWithin(n.cluster.memberWaitTime()) || n.election.wasLeadingAlone
	return voterState{
		hardState: n.hardState, leader: n.liveLeader(), hasLeasePromise: n.leasePromise.holds(n.now),
		last: last, config: config,
		foreignServer:    n.addressBook.foreignServer,  // a member's ID, but another cluster
		cluster:          n.cluster.record.Tag.Bound(), // 0 until the cluster ID is final
		isClusterRunning: isClusterRunning,
	}
}

// voteRequest holds the fields of a vote or pre-vote request that decide the voter's answer.
type voteRequest struct {
	term       uint64
	from       serverRef
	last       entryID
	cluster    clusterid.Tag
	isBlank    bool // the candidate says that it has no data (R48)
	isTransfer bool // the candidate is the target of a leadership transfer
}

// voteRequestOf extracts the fields that decide the answer from a vote request by the server from.
func voteRequestOf(req *RequestVoteRequest, from serverRef) voteRequest {
	return voteRequest{
		term: req.Term, from: from, last: entryID{req.LastLogIndex, req.LastLogTerm},
		cluster: clusterid.Tag(req.Cluster), isBlank: req.Blank, isTransfer: req.LeadershipTransfer,
	}
}

// preVoteRequestOf is voteRequestOf for a pre-vote.
func preVoteRequestOf(req *RequestPreVoteRequest, from serverRef) voteRequest {
	return voteRequest{term: req.Term, from: from, last: entryID{req.LastLogIndex, req.LastLogTerm}, cluster: clusterid.Tag(req.Cluster), isBlank: req.Blank}
}

// voteDecision is this node's decision on a vote or pre-vote request.
type voteDecision struct {
	granted    bool
	adoptsTerm bool   // this node must adopt the request's newer term, even if it rejects the vote
	reason     string // why the vote was refused
}

// leaderLossReason returns the text that tells operators why the previous leader has lost its
// leadership, when a candidate's vote request brings a newer term.
func (n *node) leaderLossReason(candidate voteRequest) string {
	if candidate.isTransfer {
		return describeTransfer(n.leader, candidate.from)
	}
	return n.describeLeaderReplacement(fmt.Sprintf("%s stood for election in term %d", candidate.from, candidate.term))
}

// refuseIfStoreUnhealthy turns a granted vote into a refusal while this node must stay out of
// elections: its stores fail or hang (R16), its log has lost entries, or a Restore is replacing its
// state.
func (n *node) refuseIfStoreUnhealthy(decision voteDecision) voteDecision {
	if decision.granted && n.isStoreUnhealthy() {
		decision.granted, decision.reason = false, "our stores do not keep up or fail"
	}
	return decision
}

// voteResponse returns the answer to a vote request, with this node's current term. Protocol
// versions before 2 also expect the voters' addresses in it.
func (n *node) voteResponse(granted bool, tag uint64) *RequestVoteResponse {
	resp := &RequestVoteResponse{RPCHeader: n.header, Cluster: tag, Term: n.hardState.term, Granted: granted}
	if n.protocol < 2 {
		resp.Peers, _ = encodePeers(n.configs.latest().config, n.trans)
	}
	return resp
}

// replyVote responds to a vote request once the vote is durable (R1). If the term has advanced in
// the meantime, the vote may never have been written, so the response is a rejection with the newer
// term.
func (n *node) replyVote(rpc RPC, resp *RequestVoteResponse) {
	n.writer.whenStableStoreSynced(func(err error) {
		if n.hardState.term != resp.Term {
			resp.Term, resp.Granted = n.hardState.term, false
		} else if n.state == Follower {
			n.election.noteContact(n.now) // restart the timeout: the candidate gets the vote only now
		}
		rpc.Respond(resp, err)
	})
}

// handlePreVote answers a pre-vote request, without changing term or vote. Servers send that
// request not only to prepare an election, but also in these cases:
//
//   - A follower has lost its connections from the leader, and sets LeaderLost. NotLeading in the
//     response tells that follower that this node is not the leader (R21).
//   - A Staging peer, which is not a voter yet, proves that it can reach this leader.
//   - A leader tests a server that it is about to add.
//   - A server announces its new address, also with LeaderLost set (addressBook.ask).
//   - A refused candidate tells a voter that it has no data to protect (inviteVoter).
func (n *node) handlePreVote(rpc RPC, req *RequestPreVoteRequest) {
	candidate := preVoteRequestOf(req, n.sender(req.RPCHeader, nil))
	// Only members are remembered, so that the map stays bounded.
	if _, ok := n.configs.latest().config.find(candidate.from.id); ok {
		n.preVoteUsers.add(candidate.from.id, candidate.term)
	}
	n.addressBook.checkAdvertisedAddress(candidate.from, req.LeaderLost)
	if n.leadership != nil && n.leadership.noteStagingPeerReachesLeader(candidate.from.id) {
		rpc.Respond(&RequestPreVoteResponse{RPCHeader: n.header, Cluster: n.wireClusterID.Load(), Term: n.hardState.term}, nil)
		return
	}
	voter, tag := n.voterStateFor(candidate)
	decision := n.refuseIfStoreUnhealthy(voter.decidePreVote(candidate))
	if decision.granted {
		// A node that has found its leader dead supports only one candidate for a short time, and
		// none if it is about to campaign itself (R21).
		decision.reason = n.failureDetector.supportOrRefuse(candidate, n.log.last)
		decision.granted = decision.reason == ""
	}
	if !decision.granted && !req.LeaderLost { // LeaderLost requests repeat often and would flood the log
		n.telemetry.voteRefused("pre-vote", candidate, decision.reason, n.leader, n.log.last)
	}
	if req.LeaderLost {
		n.campaignIfFormerLeader(candidate)
		n.startPostponedProbe()
	}
	term := n.hardState.term
	if decision.granted {
		term = req.Term
		n.election.postponeOwnCampaign(n.hardState.term + 1)
	}
	// A leader's test has no cluster ID. Some servers, such as a newly bootstrapped one without
	// commands, give up their own cluster when they are added. KeepsCluster tells the leader that
	// this server would not.
	rpc.Respond(&RequestPreVoteResponse{
		RPCHeader: n.header, Cluster: tag, Term: term, Granted: decision.granted, NotLeading: req.LeaderLost && n.state != Leader,
		KeepsCluster: candidate.cluster == clusterid.Absent && n.keepsClusterFrom(candidate.from, candidate.term),
	}, nil)
}

// decidePreVote decides whether to grant a pre-vote. It applies the rules for a real vote, but
// assumes that this node has not voted in the proposed term yet. It never adopts that term.
func (v voterState) decidePreVote(candidate voteRequest) voteDecision {
	reason := v.reasonToIgnore(candidate)
	if reason == "" {
		reason = v.reasonToRejectLog(candidate)
	}
	return voteDecision{granted: reason == "", reason: reason}
}
