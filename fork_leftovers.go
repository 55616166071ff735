package raft

// This file keeps the leftover entries of a hashicorp/raft leader from starting a dispute (R39).
//
// When hashicorp/raft installs a snapshot, it keeps its old entries, also those that were never
// committed. If it leads later, it sends these leftovers as committed entries to a follower whose
// log ends among them. It sends its snapshot when it reaches the gap behind them. A leader whose
// log is sound goes on to entries of its own term instead, and only these prove a contradiction.
//
//   - A follower that has entries of a later term acknowledges the leftovers without storing them,
//     since nothing else makes the leader advance. Such an acknowledgement commits nothing (R5).
//   - Any other follower cannot recognize leftovers, and applies them. They stay unproven until an
//     entry of the leader's own term follows them, and give way to a snapshot until then.

// mayHaveLeftovers reports whether the sender of a request may run hashicorp/raft.
func (n *node) mayHaveLeftovers(req *AppendEntriesRequest) bool {
	return req.Cluster == 0 && req.Capabilities == 0 && n.capabilitiesHeardIn != req.Term
}

// proven limits a commit index to the entries that cannot be leftovers.
func (f *forks) proven(commit uint64) uint64 {
	if f.firstUnproven > 0 {
		return min(commit, f.firstUnproven-1)
	}
	return commit
}

// noteProof records which entries are unproven after a request that fits this server's log.
func (f *forks) noteProof(req *AppendEntriesRequest, plan appendPlan, mayHaveLeftovers bool) {
	switch {
	case !mayHaveLeftovers || lastTerm(req) == req.Term:
		if len(plan.entries) > 0 || plan.match >= f.log.last.index {
			f.firstUnproven = 0
		}
	case len(plan.entries) > 0:
		f.firstUnproven = f.proven(plan.entries[0].Index-1) + 1
	}
}

// allowForLeftovers revises the plan for a request that does not fit this server's log, in case
// the request or the log has leftovers. It returns false if the plan stands.
func (f *forks) allowForLeftovers(req *AppendEntriesRequest, plan appendPlan, mayHaveLeftovers bool) (appendPlan, bool) {
	if f.dispute != nil || f.mayGiveUpState() {
		return plan, false
	}
	commit := f.commitment.protected()
	proven := f.proven(commit)
	if plan.verdict == contradiction && proven < commit {
		switch planAppend(f.log, proven, req).verdict {
		case fits:
			f.giveUpState()
			fallthrough
		case mismatch:
			return appendPlan{verdict: mismatch}, true
		}
	}
	isDenied := plan.verdict == contradiction || contradicts(f.log, proven, entryID{req.PrevLogEntry, req.PrevLogTerm})
	switch {
	case !isDenied || !mayHaveLeftovers:
		return plan, false
	case lastTerm(req) < f.log.last.term:
		return appendPlan{verdict: fits}, true
	default:
		return appendPlan{verdict: contradiction}, false
	}
}
