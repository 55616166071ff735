package raft

import "slices"

// This file checks each of Raft's rules at the step where it applies. The checker in
// sim_check_test.go waits for harm, which a broken rule does only in rare histories. The auditor
// instead compares what a node concludes with the messages that the world has carried. It draws no
// random numbers.

// auditor remembers what the servers have told each other.
type auditor struct {
	check   *checker
	records map[serverTerm]*termRecord
	before  map[ServerID]auditedState // each node's state after its previous step
	configs map[entryID]uint64        // the results of configurationAt

	moment  int                     // counts the calls of now
	readsAt map[*ForwardRequest]int // when each forwarded read first reached its leader
}

type serverTerm struct {
	server ServerID
	term   uint64
}

// termRecord holds what one server has said and heard in one term.
type termRecord struct {
	votedFor []ServerID // a server may vote again after it has lost its disk
	claimed  entryID    // its last entry, according to its requests for votes

	verified     uint64 // the highest commit index that a request has both carried and reached
	acknowledged uint64 // the highest index that it has acknowledged
	acceptedAt   int    // when it last accepted the leader

	hasPromised, isReleased bool // the two ends of its promise for the leader's lease
}

// auditedState is the part of a node's state whose changes the auditor explains.
type auditedState struct {
	life      int
	hardState hardState
	leads     bool
	last      entryID
	base      entryID // the snapshot's last entry
	durable   uint64
	commit    uint64
	members   Configuration

	configIndex    uint64 // the index of members
	reconfiguredAt int    // when that index last changed

	// The commit index may rest on an uncommitted restore or a disputed entry, and so be the node's
	// own guess (R39).
	isCommitInDoubt bool
}

func newAuditor(check *checker) *auditor {
	return &auditor{
		check: check, records: map[serverTerm]*termRecord{}, before: map[ServerID]auditedState{},
		configs: map[entryID]uint64{}, readsAt: map[*ForwardRequest]int{},
	}
}

func (a *auditor) record(server ServerID, term uint64) *termRecord {
	key := serverTerm{server, term}
	if a.records[key] == nil {
		a.records[key] = new(termRecord)
	}
	return a.records[key]
}

// now returns a number that is greater than all earlier ones. The world's clock would not do,
// because it stands still during some events.
func (a *auditor) now() int {
	a.moment++
	return a.moment
}

// --- Messages

func lastIndexIn(req *AppendEntriesRequest) uint64 {
	return req.PrevLogEntry + uint64(len(req.Entries))
}

// sends checks a request as it leaves a node.
func (a *auditor) sends(from *node, to ServerID, cmd any) {
	// R20: a voter that is bound by its promise would not campaign.
	if _, ok := cmd.(*TimeoutNowRequest); ok {
		if target := a.record(to, from.hardState.term); target.hasPromised && !target.isReleased {
			breakf("%s asks %s to campaign before it has released that server from its promise", from.localID, to)
		}
	}
}

// arrives notes a request that has reached a server.
func (a *auditor) arrives(to ServerID, cmd any) {
	switch req := cmd.(type) {
	case *AppendEntriesRequest:
		follower := a.record(to, req.Term)
		follower.verified = max(follower.verified, min(lastIndexIn(req), req.LeaderCommitIndex))
	case *RequestVoteRequest:
		if candidate, last := a.record(ServerID(req.ID), req.Term), (entryID{req.LastLogIndex, req.LastLogTerm}); last.atLeast(candidate.claimed) {
			candidate.claimed = last
		}
	case *ForwardRequest:
		if req.Kind == ForwardRead && a.readsAt[req] == 0 {
			a.readsAt[req] = a.now()
		}
	}
}

// answers notes and checks an answer as it leaves a server.
func (a *auditor) answers(from, to ServerID, cmd, answer any) {
	switch resp := answer.(type) {
	case *RequestVoteResponse:
		if voter := a.record(from, cmd.(*RequestVoteRequest).Term); resp.Granted {
			voter.votedFor = append(voter.votedFor, to)
		}
	case *AppendEntriesResponse:
		a.answersAppend(from, cmd.(*AppendEntriesRequest), resp)
	case *InstallSnapshotResponse:
		if req := cmd.(*InstallSnapshotRequest); resp.Success {
			follower := a.record(from, req.Term)
			follower.acknowledged = max(follower.acknowledged, req.LastLogIndex)
		}
	}
}

func (a *auditor) answersAppend(from ServerID, req *AppendEntriesRequest, resp *AppendEntriesResponse) {
	if !resp.Success {
		return
	}
	// R1, R4: a later leader may have replaced the entries.
	if resp.Term != req.Term {
		breakf("%s accepts a request of term %d in term %d", from, req.Term, resp.Term)
	}
	a.accepts(from, req.Term)
	follower := a.record(from, req.Term)
	follower.acknowledged = max(follower.acknowledged, lastIndexIn(req))
	follower.hasPromised = follower.hasPromised || resp.Lease > 0
	follower.isReleased = follower.isReleased || isHeartbeat(req) && !req.Lease
}

// accepts notes that a server has accepted the leader of a term.
func (a *auditor) accepts(server ServerID, term uint64) { a.record(server, term).acceptedAt = a.now() }

// --- Steps

// bootstrapIndex is the index of the entry that is committed by the bootstrap itself.
const bootstrapIndex = 1

// step checks a node after one of its steps.
func (a *auditor) step(n *simNode) {
	r, was := n.raft, a.before[n.id]
	is := auditedState{
		life: n.life, hardState: r.hardState, leads: r.state == Leader, last: r.log.last, base: r.log.snapshotEnd, durable: r.log.durable, commit: r.commit,
		members: r.configs.latest().config, configIndex: r.configs.latest().index, reconfiguredAt: was.reconfiguredAt,
		isCommitInDoubt: r.historyGuard.snapshotMayBeUncommitted || r.historyGuard.dispute != nil,
	}
	if was.life != is.life {
		was = is
	}
	if is.configIndex != was.configIndex {
		is.reconfiguredAt = a.now()
	}
	a.before[n.id] = is

	a.checkDurable(n)
	a.checkConfiguration(r)
	if !is.leads {
		a.checkVote(r, was)
		a.checkFollowerCommit(r, was, is)
		a.checkKeptEntries(r, was, is)
		return
	}
	a.checkMatches(r)
	if !was.leads {
		a.checkElection(r)
		return
	}
	a.checkAppendOnly(r, was)
	a.checkLeaderCommit(r, was, is)
}

// hasMajority reports whether a node and the other servers that count are a majority of the voters.
func hasMajority(r *node, members Configuration, counts func(ServerID) bool) bool {
	voters, found := members.voters(), 0
	for _, id := range voters {
		if id == r.localID || counts(id) {
			found++
		}
	}
	return found > len(voters)/2
}

// checkElection checks that a new leader has the votes of a majority, from its own term (R1, R13).
func (a *auditor) checkElection(r *node) {
	hasVoted := func(id ServerID) bool { return slices.Contains(a.record(id, r.hardState.term).votedFor, r.localID) }
	if !hasMajority(r, r.configs.latest().config, hasVoted) {
		breakf("%s leads term %d without the votes of a majority", r.localID, r.hardState.term)
	}
}

// checkVote checks that a new vote is for a log that is up to date (R1). A snapshot that is about to
// become the base of the voter's log counts too (R11).
func (a *auditor) checkVote(r *node, was auditedState) {
	candidate := r.hardState.vote.id
	if r.hardState == was.hardState || candidate == "" || candidate == r.localID {
		return
	}
	claimed := a.record(candidate, r.hardState.term).claimed
	for _, own := range []entryID{r.log.last, r.fsmWork.pendingSnapshotEnd()} {
		if !claimed.atLeast(own) {
			breakf("%s has %v, and votes for %s, whose log ends with %v", r.localID, own, candidate, claimed)
		}
	}
}

// checkFollowerCommit checks that a follower commits only what a request has verified (R3).
func (a *auditor) checkFollowerCommit(r *node, was, is auditedState) {
	if was.leads || was.isCommitInDoubt || is.isCommitInDoubt {
		return
	}
	verified := a.record(r.localID, is.hardState.term).verified
	if is.commit > max(was.commit, r.log.snapshotEnd.index, verified, bootstrapIndex) {
		breakf("%s commits %d, but the requests of term %d have verified only %d", r.localID, is.commit, is.hardState.term, verified)
	}
}

// checkKeptEntries checks that a follower keeps what it has acknowledged to its present leader (R11),
// and the entries that follow a new snapshot in its log (R10). A state replacement acknowledges
// entries of earlier terms, which can't commit, and may begin again.
func (a *auditor) checkKeptEntries(r *node, was, is auditedState) {
	if is.last.index >= was.last.index || r.historyGuard.stateReplacement != nil || was.isCommitInDoubt {
		return
	}
	// A server with a new disk may have acknowledged more than it has stored since.
	if acknowledged := a.record(r.localID, is.hardState.term).acknowledged; is.last.index < acknowledged && acknowledged <= was.durable {
		breakf("%s cuts its log back to %v, although it has acknowledged %d in this term", r.localID, is.last, acknowledged)
	}
	if is.base.index > was.base.index && a.follows(was.last, is.base) {
		breakf("%s drops the entries up to %v for the snapshot at %v, which they follow", r.localID, was.last, is.base)
	}
}

// follows reports whether a log that ends with last has the entry id.
func (a *auditor) follows(last, id entryID) bool {
	for f := a.check.find(last); f != nil && last.index > id.index; f = a.check.find(last) {
		last = entryID{last.index - 1, f.prev}
	}
	return last == id
}

// checkMatches checks that a leader counts only what a follower has acknowledged in its term (R6).
func (a *auditor) checkMatches(r *node) {
	for _, p := range r.leadership.members.peers {
		if acknowledged := a.record(p.server.ID, r.hardState.term).acknowledged; p.progress.Match > acknowledged {
			breakf("%s counts %s up to %d, but that server has acknowledged only %d in term %d",
				r.localID, p.server.ID, p.progress.Match, acknowledged, r.hardState.term)
		}
	}
}

// checkLeaderCommit checks that a majority has acknowledged what a leader commits (R4, R13). The
// step may have changed the members, before the commit or after it.
func (a *auditor) checkLeaderCommit(r *node, was, is auditedState) {
	if is.isCommitInDoubt || is.commit <= max(was.commit, bootstrapIndex, r.leadership.members.soleVoterChange) { // R24
		return
	}
	hasAcknowledged := func(id ServerID) bool { return a.record(id, is.hardState.term).acknowledged >= is.commit }
	if !hasMajority(r, was.members, hasAcknowledged) && !hasMajority(r, is.members, hasAcknowledged) {
		breakf("%s commits %d, which no majority has acknowledged in term %d", r.localID, is.commit, is.hardState.term)
	}
}

// checkAppendOnly checks that only a snapshot takes an entry from a leader's log.
func (a *auditor) checkAppendOnly(r *node, was auditedState) {
	if was.last.index > r.log.snapshotEnd.index && !r.log.contains(was.last) {
		breakf("%s has removed %v from its log while it leads", r.localID, was.last)
	}
}

// checkDurable checks that what a node takes for durable is on its disk (R4). During a state
// replacement the disk has a copy of the leader's log instead.
func (a *auditor) checkDurable(n *simNode) {
	log := &n.raft.log
	if log.durable <= log.snapshotEnd.index || n.raft.historyGuard.stateReplacement != nil {
		return
	}
	if term, _ := log.term(log.durable); !n.disk.covers(entryID{log.durable, term}) {
		breakf("%s takes %d@%d for durable, but its disk lacks that entry", n.id, log.durable, term)
	}
}

// checkConfiguration checks that the configuration in force is the last one in the log (R8). Only a
// recovery puts another one into a snapshot.
func (a *auditor) checkConfiguration(r *node) {
	want, got := a.configurationAt(r.log.last), r.configs.latest().index
	isRecovered := a.check.hasRecovered && want <= r.log.snapshotEnd.index && got == bootstrapIndex
	if want > 0 && got != want && !isRecovered {
		breakf("%s uses the configuration at %d, but the last one up to %v is at %d", r.localID, got, r.log.last, want)
	}
}

// configurationAt returns the index of the last configuration up to an entry. It returns 0 if a
// restore lies between them.
func (a *auditor) configurationAt(id entryID) uint64 {
	f := a.check.find(id)
	if f == nil {
		return 0
	}
	index, ok := a.configs[id]
	if !ok {
		if index = id.index; f.entry.Type != LogConfiguration {
			index = a.configurationAt(entryID{id.index - 1, f.prev})
		}
		a.configs[id] = index
	}
	return index
}

// --- Reads

// checkRead checks that a majority has accepted a leader since a read began (R14). The read may
// have been confirmed under any configuration that the leader has used meanwhile, so a read that
// overlaps a change is left to the checker.
func (a *auditor) checkRead(r *node, began int) {
	l := r.leadership
	if l == nil || a.hasReconfigured(r, began) || l.members.soleVoterChange == r.configs.latest().index { // R24
		return
	}
	hasAccepted := func(id ServerID) bool { return a.record(id, r.hardState.term).acceptedAt > began }
	if !hasMajority(r, r.configs.latest().config, hasAccepted) {
		breakf("%s answers a read, although no majority has accepted it as the leader since the read began", r.localID)
	}
}

func (a *auditor) hasReconfigured(r *node, since int) bool {
	was := a.before[r.localID]
	return was.reconfiguredAt > since || was.configIndex != r.configs.latest().index
}

// checkForwardedRead is checkRead for an answer to another server. A lease needs no confirmation;
// checkPromises checks it instead.
func (a *auditor) checkForwardedRead(n *simNode, cmd, answer any) {
	req, ok := cmd.(*ForwardRequest)
	if !ok || req.Kind != ForwardRead || answer.(*ForwardResponse).Indexes == nil {
		return
	}
	if _, hasLease := n.raft.leasedIndex(n.clock); !hasLease {
		a.checkRead(n.raft, a.readsAt[req])
	}
}

// checkPromises checks that a majority is bound by a promise while a leader has a lease (R20). A
// server that is down renews its promise when it starts. For one that has lost its disk, the
// operator has to wait.
func (s *sim) checkPromises(r *node) {
	isBound := func(id ServerID) bool {
		n := s.nodes[id]
		return n != nil && (n.raft == nil || n.raft.leasePromise.holds(n.clock()) || s.now.Before(s.server(id).forgets.promiseEnd))
	}
	if !hasMajority(r, r.configs.latest().config, isBound) {
		breakf("%s has a lease, but no majority is bound by a promise", r.localID)
	}
}
