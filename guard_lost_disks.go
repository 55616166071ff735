package raft

import (
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/protocol/clusterid"
)

// Suppose that A and B commit the write x while C is down. A loses its disk, and all three start. B
// refuses C its vote, but A has forgotten x and grants it. C is elected, and x is lost although B is
// running.
//
// A server with a join list knows that it is empty, and does not vote (R31). Any other must vote
// while it is empty, since every cluster begins that way. This guard, which stores nothing, keeps
// such votes from electing a log that is visibly too short.
//
// R49: A majority does not elect a log that one of its servers can see to be too short.
//
//  1. A server refuses its vote to a log that ends before a commit index that it has heard. That
//     includes its own log. It forgets the index when it restarts, or when it has seen that no
//     voter's log reaches it, as after a service in memory has restarted too quickly. It knows the
//     voters only from its own configuration, which may be old. A server without one is exempt.
//  2. A candidate that is recovered, or needs the pre-vote of an empty voter, lets a voter that
//     refuses it go first for a few seconds.
//
// Under rule 2 nobody waits for an absent voter. The candidate may have the last copy, and while it
// waits, it may be restarted too, or empty servers may elect each other. So a write is still lost if
// the only server that has it is down. Rule 2 also needs pre-votes, and the field Empty in their
// answers. Neither rule sees a voter that has restarted while it was being refilled, until a leader
// reaches it again.

// lostDiskGuard decides when a majority of votes is not enough (R49).
type lostDiskGuard struct {
	*stepInputs

	heard heardCommit
	short []ServerID // the other voters whose logs are known to end before heard

	// isRefilling is true if a leader has found this server empty, and it has no entry of a leader's
	// own term yet. That leader may have no commit index to send.
	isRefilling bool

	yieldingSince time.Time // when this server first let another go first, since it lost its leader
}

// heardCommit is the commit index of the latest leader that has sent one to this server.
type heardCommit struct {
	index, term uint64
	cluster     clusterid.ID // a cluster that is created anew uses the same terms again
}

// isMissedBy reports whether a candidate lacks committed entries that no recovery has given up.
func (h heardCommit) isMissedBy(candidate voteRequest) bool {
	return candidate.last.index < h.index && candidate.last.term <= h.term && !candidate.isRecovered()
}

// hearLeader notes a request of the current leader, before the log takes its entries.
func (g *lostDiskGuard) hearLeader(req *AppendEntriesRequest, log *raftLog) {
	heard := heardCommit{req.LeaderCommitIndex, req.Term, clusterid.Tag(req.Cluster).ID()}
	mayBeCapped := heard.index == req.PrevLogEntry+uint64(len(req.Entries)) // R3
	if heard.index > g.heard.index || heard.index > 0 && (!mayBeCapped || heard.term != g.heard.term || heard.cluster != g.heard.cluster) {
		g.heard = heard
	}
	g.short = nil
	g.isRefilling = g.isRefilling || log.isEmpty()
}

// noteLogEnd notes the end of a log that matches the one of the leader of a term.
func (g *lostDiskGuard) noteLogEnd(last entryID, term uint64) {
	g.isRefilling = g.isRefilling && last.term < term
}

// hearShortLog notes that another server's log ends before the heard commit index. Once that holds
// for all others, nobody is left to wait for.
func (g *lostDiskGuard) hearShortLog(from ServerID, others []Server) {
	if !slices.ContainsFunc(others, func(s Server) bool { return s.ID == from }) || slices.Contains(g.short, from) {
		return
	}
	if g.short = append(g.short, from); len(g.short) == len(others) {
		g.forget()
	}
}

func (g *lostDiskGuard) forget() { g.heard, g.short = heardCommit{}, nil }

// yields reports whether a candidate still lets a voter that has refused it go first. That voter may
// need two campaigns, because it may learn a higher term in its first. leaderLostAt is when this
// server last lost a leader.
func (g *lostDiskGuard) yields(leaderLostAt time.Time) bool {
	if !g.yieldingSince.After(leaderLostAt) {
		g.yieldingSince = g.now
	}
	return g.now.Sub(g.yieldingSince)/4 < max(g.conf().HeartbeatTimeout, g.conf().ElectionTimeout)
}

// noteCandidateLog tells the guard of a candidate whose log is too short (rule 1).
func (n *node) noteCandidateLog(candidate voteRequest) {
	if candidate.last.index > 0 && n.lostDiskGuard.heard.isMissedBy(candidate) {
		member, _ := n.configs.latest().config.findSender(candidate.from)
		n.lostDiskGuard.hearShortLog(member.ID, n.otherVoters())
	}
}

// guardWithholdsOwnVote reports whether this candidate's own log is too short to win (rule 1).
func (c *campaign) guardWithholdsOwnVote() bool {
	n, g := c.node, &c.node.lostDiskGuard
	own := voteRequest{term: n.hardState.term, last: n.log.last}
	if !g.heard.isMissedBy(own) {
		return false
	}
	for id := range c.granted { // their logs are no longer than this one
		g.hearShortLog(id, n.otherVoters())
	}
	if g.heard.index > 0 && len(c.granted) >= c.needed && n.isFirstWarningInRole() {
		n.logger.Warn("this server lacks committed entries, and does not lead although a majority would elect it",
			"last-index", n.log.last.index, "commit-index", g.heard.index,
			"hint", "start the voter that has them; if it is lost for good, recover the cluster from the longest log")
	}
	return g.heard.index > 0
}

// guardLetsOthersGoFirst reports whether a majority of pre-votes must not start the election yet
// (rule 2). It then sets the time at which retryCampaign is due.
func (c *campaign) guardLetsOthersGoFirst() bool {
	n := c.node
	isInDoubt := len(c.granted)-c.emptyVoters < c.needed || n.guardCountsAsEmpty() || n.historyGuard.isRecoveredSince(n.log.last)
	switch {
	case !isInDoubt:
		return false
	case c.refusals > c.failures && n.lostDiskGuard.yields(n.election.lostAt):
		c.answersDue = time.Time{}
		n.election.retryAfter(n.conf().ElectionTimeout)
		return true
	case len(c.granted)+c.refusals >= len(n.configs.latest().config.voters()):
		return false
	case c.answersDue.IsZero():
		// An empty voter may answer sooner than one that has just started with a long log.
		c.answersDue = n.now.Add(n.conf().HeartbeatTimeout / 4)
		n.election.checkAt(c.answersDue)
	}
	return n.now.Before(c.answersDue)
}

// isEmpty reports whether this server has no entry from a leader.
func (l *raftLog) isEmpty() bool { return l.last.index <= 1 }

// guardCountsAsEmpty reports whether this server may have lost its disk, and lack writes of earlier
// terms (rule 2).
func (n *node) guardCountsAsEmpty() bool { return n.log.isEmpty() || n.lostDiskGuard.isRefilling }
