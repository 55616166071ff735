package fleet

import (
	"slices"

	"github.com/hashicorp/raft"
)

// This file judges a replica by its raft.Status.

var (
	// harmlessConditions lists the conditions in which a replica keeps up and serves.
	harmlessConditions = []string{
		"not_compared", "disk_low", "disk_slow", "slow_network", "disk_damaged", "sheds_connections", "stranger",
		"limited_store", "snapshots_fail", "misconfigured", "certificate_expires",
	}

	// integrityConditions lists the conditions in which a replica is damaged, or may have the only
	// true state.
	integrityConditions = []string{"disputing", "diverged", "states_differ", "log_unreadable", "file_damaged", "no_state"}
)

// minRecoveryTermJump is the least that a recovery adds to the term, and more than elections ever
// do. A recovery adds a random amount below twice as much, so two recoveries from one term end less
// than minRecoveryTermJump apart. With a smaller value, one of them could be mistaken for the
// successor of the other.
const minRecoveryTermJump = 1 << 23

// wasRecoveredSince reports whether a group was recovered from a lost majority between earlierTerm
// and term. A recovery adds at least minRecoveryTermJump to the term, which is more than elections
// ever do.
func wasRecoveredSince(term, earlierTerm uint64) bool { return term >= earlierTerm+minRecoveryTermJump }

// wasRecovered reports whether a replica's group has ever been recovered from a lost majority. A
// recovery shows as a huge jump in the term.
func wasRecovered(s raft.Status) bool { return wasRecoveredSince(s.Term, 0) }

// knowsLeader reports whether a replica runs and knows a leader.
func knowsLeader(s raft.Status) bool { return s.Leader.ID != "" && s.Role != raft.RoleStopped }

// haveDifferentClusterIDs reports whether two replicas of groups with one name belong to different
// clusters. The result is false if either ID is 0, which means unknown.
func haveDifferentClusterIDs(a, b raft.Status) bool {
	return a.Cluster != 0 && b.Cluster != 0 && a.Cluster != b.Cluster
}

// findMember returns a host's entry in the configuration of s, or the zero Member if there is none.
func findMember(s raft.Status, id raft.ServerID) raft.Member {
	if i := slices.IndexFunc(s.Members, func(m raft.Member) bool { return m.ID == id }); i >= 0 {
		return s.Members[i]
	}
	return raft.Member{}
}

// hasMember reports whether the configuration of s includes a host.
func hasMember(s raft.Status, id raft.ServerID) bool { return findMember(s, id).ID != "" }

// countVoters returns the number of voters in the configuration of s.
func countVoters(s raft.Status) (n int) {
	for _, m := range s.Members {
		if m.Voter {
			n++
		}
	}
	return n
}

// reportsLowDisk reports whether a replica says that its host is short of disk space.
func reportsLowDisk(s raft.Status) bool {
	return slices.ContainsFunc(s.Problems, func(p raft.Problem) bool {
		return p.Server == s.ID && (p.Condition == "disk_low" || p.Condition == "disk_full")
	})
}

// integrityProblem returns the name of a condition, such as "diverged", if the status s shows that
// the replica on the host id is damaged or may have data that the others lack. Otherwise the result
// is "".
func integrityProblem(s raft.Status, id raft.ServerID) string {
	switch {
	// The replica may have the last copy of committed entries that the leader lacks.
	case id == s.ID && s.DisputedIndex > 0:
		return "disputing"
	case id == s.ID && s.Diverged:
		return "diverged"
	}
	for _, p := range s.Problems {
		if p.Server == id && slices.Contains(integrityConditions, p.Condition) {
			return p.Condition
		}
	}
	return ""
}

// isHealthyVoter reports whether the status s shows that a host's replica is a voter, receives the
// log, and has only harmless conditions, with which it still keeps up and serves.
func isHealthyVoter(s raft.Status, id raft.ServerID) bool {
	m := findMember(s, id)
	isHarmful := func(p raft.Problem) bool { return p.Server == id && !slices.Contains(harmlessConditions, p.Condition) }
	// Only a leader reports on replication, and only for the other members.
	receivesLog := m.Replication == nil || m.Replication.Phase == "streaming" && m.Replication.Match > 0
	return m.Voter && receivesLog && !slices.ContainsFunc(s.Problems, isHarmful)
}

// areDesiredHostsHealthy reports whether leaderStatus is really a leader's, and shows a healthy
// voter on each of a shard's three desired hosts.
func areDesiredHostsHealthy(leaderStatus raft.Status, desiredHosts []raft.ServerID) bool {
	return leaderStatus.Role == raft.RoleLeader && len(desiredHosts) == replicasPerShard &&
		!slices.ContainsFunc(desiredHosts, func(id raft.ServerID) bool { return !isHealthyVoter(leaderStatus, id) })
}
