package raftadmin

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/protocol/health"
)

// This file finds members that follow the leader but list other voters. It compares the statuses
// itself, because servers of earlier releases do not report such a difference.

// votersIn returns the sorted IDs of the voters that a server lists.
func votersIn(s *raft.Status) (ids []string) {
	for _, m := range s.Members {
		if m.Voter {
			ids = append(ids, string(m.ID))
		}
	}
	slices.Sort(ids)
	return ids
}

// votersSinceIndex returns the log index since which the server is known to have had its present
// voters: the last index in its earliest answer with those voters, which may be this answer.
func (a answer) votersSinceIndex() uint64 { return cmp.Or(a.earlierVotersIndex, a.status.LastIndex) }

// withVotersSince returns a copy of the answer. If an earlier answer of the same server lists the
// same voters, the copy records since which log index the server has had them.
func (a answer) withVotersSince(earlier answer) answer {
	if earlier.status != nil && slices.Equal(votersIn(earlier.status), votersIn(a.status)) {
		a.earlierVotersIndex = min(earlier.votersSinceIndex(), a.status.LastIndex)
	}
	return a
}

// listsOtherVoters reports whether the status s, which may be nil, is that of a member that follows
// the cluster's leader, but lists other voters than the most up-to-date status. That is normal
// while the member lacks a membership change.
func (v *view) listsOtherVoters(s *raft.Status) bool {
	if s == nil || len(s.Members) == 0 || v.member(s.ID) == nil {
		return false
	}
	followsLeader := s.Leader.ID != "" && hasSameLeader(s, v.latestStatus)
	return followsLeader && !slices.Equal(votersIn(s), votersIn(v.latestStatus))
}

// listsOtherVotersEarly reports whether a member lists other voters than the cluster, in answer to
// a request from the first half second of collecting statuses. That is too early to say that the
// difference lasts, since a membership change may be on its way.
func (v *view) listsOtherVotersEarly(a answer) bool {
	return a.askedAfter < time.Second/2 && v.listsOtherVoters(a.status)
}

// describeOtherVoters describes a member that has listed other voters than the most up-to-date
// server at the same log index, and returns "" for any other. a is the member's answer to the
// status request.
func (v *view) describeOtherVoters(a answer) string {
	latest := v.answerOf(v.latestStatus.ID, v.latestStatus.Address)
	if !v.listsOtherVoters(a.status) || latest.status == nil {
		return ""
	}
	// Each of the two servers has had its voters from votersSinceIndex to its last index. Only
	// overlapping ranges show a difference at the same index.
	if a.status.LastIndex < latest.votersSinceIndex() || latest.status.LastIndex < a.votersSinceIndex() {
		return ""
	}
	return fmt.Sprintf("its voters are %s, but those of %s are %s", joinWithAnd(votersIn(a.status)), v.latestStatus.ID, joinWithAnd(votersIn(v.latestStatus)))
}

// listsItsLeader reports whether a server's configuration has the leader that the server follows.
func listsItsLeader(s *raft.Status) bool {
	return slices.ContainsFunc(s.Members, func(m raft.Member) bool { return m.ID == s.Leader.ID })
}

// hasOtherVoters reports whether a member's configuration has other voters than the cluster's, and
// needs a correction. If the member also has a worse condition, the two must differ at the same log
// index, since a member that catches up may only be replaying an old configuration.
func (v *view) hasOtherVoters(s *Server) bool {
	if s.worstCondition() == health.VotersDiffer {
		return true
	}
	// A disputing member has entries that may be committed and that the leader lacks, so its
	// indexes are not comparable with the leader's.
	return !s.conditions.Has(health.Disputing) && v.describeOtherVoters(v.answerOf(s.ID, s.Address)) != ""
}

// adviseVoters says how to correct a member whose configuration has other voters than the
// cluster's.
func (v *view) adviseVoters(s *Server) string {
	return fmt.Sprintf("Correct the voters of %s before any server restarts: %s. Let a server with the right list lead, and have the service "+
		"call AddVoter there with that server's own ID and address. A server with a wrong list can also be started on a new directory, with the right one.",
		s.ID, cmp.Or(v.describeOtherVoters(v.answerOf(s.ID, s.Address)), s.State))
}
