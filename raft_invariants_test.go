package raft

import "fmt"

// This file states how a node's indexes, terms and roles relate between two steps. The simulators
// and scripts check that after every step.

// An invariant is one relation between parts of a node's state that must hold after every step. It
// has a name for the error message, and the result of its check.
type invariant struct {
	name  string
	holds bool
}

// checkInvariants returns an error that names the first invariant that does not hold.
func (n *node) checkInvariants() error {
	// An unconfirmed snapshot is not yet known to be committed. An entry is disputed if this server
	// must keep it although the leader's log contradicts it.
	log, l := &n.log, n.leadership
	isSelf := func(s serverRef) bool { return s.id == n.localID }
	for _, i := range [...]invariant{
		{"the snapshot lies within the log", log.lastCompacted.index <= log.snapshotEnd.index && log.snapshotEnd.index <= log.last.index},
		{"only entries of the log are durable", log.lastCompacted.index <= log.durable && log.durable <= log.last.index},
		{"the commit index covers the snapshot", n.commit >= log.snapshotEnd.index},
		{"nothing is committed after an unconfirmed snapshot", !n.historyGuard.isSnapshotUnconfirmed || n.commit == log.snapshotEnd.index},
		{"a disputed entry stays committed", n.historyGuard.dispute == nil || n.fsmWork.lostEntries != nil || n.commit >= n.historyGuard.dispute.entry.index},
		{"the latest configuration is in the log", n.configs.latest().index <= log.last.index},
		{"no entry is of a later term than the node", log.last.term <= n.hardState.term},
		{"exactly a candidate has a campaign", (n.campaign != nil) == (n.state == Candidate)},
		{"a candidate knows no leader", n.state != Candidate || n.leader == serverRef{}},
		{"a candidate past its pre-vote has voted for itself", n.campaign == nil || n.campaign.isPreVote || isSelf(n.hardState.vote)},
		{"exactly a leader has a leadership", (l != nil) == (n.state == Leader)},
		{"exactly a leader is its own leader", isSelf(n.leader) == (n.state == Leader)},
		{"a leader has voted for itself in its term", l == nil || l.term == n.hardState.term && isSelf(n.hardState.vote)},
		{"a leader's log ends in its term", l == nil || log.last.term == l.term},
		// A follower's log may end earlier after a failed write.
		{"a leader has all committed entries", l == nil || n.commit <= log.last.index},
		{"a leader counts only entries that it has", l == nil || l.members.highestMatch() <= log.last.index},
	} {
		if !i.holds {
			return fmt.Errorf("%s breaks the invariant %q: %v in term %d, snapshot %v, durable %d, commit %d, last %v",
				n.localID, i.name, n.state, n.hardState.term, log.snapshotEnd, log.durable, n.commit, log.last)
		}
	}
	return nil
}
