package raftadmin

import (
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
)

// This file checks that the directories given to raftctl recover have one history. Indexes and terms of different
// histories can't be compared, and their servers form no majority together.

// recoveryLeap is less than any rise of the term by a recovery, and more than elections ever add to it.
const recoveryLeap = 1 << 22

// checkOneHistory returns an error if the directories are from both sides of a recovery, or of several clusters. most is
// the one with the latest entry.
func checkOneHistory(all []recovery, most *recovery) error {
	var before, after []string
	for _, r := range all {
		if slices.ContainsFunc(all, func(later recovery) bool { return precedesRecovery(&r.plan, &later.plan) }) {
			before = append(before, r.path)
		} else {
			after = append(after, r.path)
		}
	}
	if len(before) > 0 {
		return fmt.Errorf("nothing is changed: %s from before a recovery, and %s from after it. Go on with the latter, and name only those. "+
			"Start no server on the former, but keep them: they may have the only copy of writes that the recovery has lost",
			subject(before, "is", "are"), and(after))
	}
	for i, a := range all {
		for _, b := range all[:i] {
			if areApart(&a.plan, &b.plan) {
				return fmt.Errorf("nothing is changed: %s%s and %s%s belong to different clusters, or were recovered separately. "+
					"Name the directories of one cluster, and keep the others", b.path, inParentheses(b.plan.Cluster), a.path, inParentheses(a.plan.Cluster))
			}
		}
		if hasForcedMembers(&a.plan, &most.plan) || hasForcedMembers(&most.plan, &a.plan) {
			return fmt.Errorf("nothing is changed: %s and %s disagree on the members, so one is from before a recovery and one from after it. "+
				"Name the directories of one side, and keep the others; raftctl inspect shows the members", a.path, most.path)
		}
	}
	return nil
}

// precedesRecovery reports whether a is from before a recovery that b has come out of. Without IDs, the leap of the term
// shows it, except between servers that were each recovered alone.
func precedesRecovery(a, b *raft.RecoveryPlan) bool {
	if a.Cluster != 0 && b.Cluster != 0 {
		return a.Cluster == b.FormerCluster
	}
	return b.LastTerm >= a.LastTerm+recoveryLeap && (a.LastTerm < recoveryLeap || shareMember(a, b))
}

// areApart reports whether two directories belong to different clusters.
func areApart(a, b *raft.RecoveryPlan) bool {
	if a.Cluster != 0 && b.Cluster != 0 {
		return a.Cluster != b.Cluster
	}
	return !shareMember(a, b)
}

// shareMember reports whether two configurations have a server in common, at the same address.
func shareMember(a, b *raft.RecoveryPlan) bool {
	return slices.ContainsFunc(a.Configuration.Servers, func(s raft.Server) bool {
		return slices.ContainsFunc(b.Configuration.Servers, func(t raft.Server) bool { return s.ID == t.ID && s.Address == t.Address })
	})
}

// hasForcedMembers reports whether the snapshot of a covers the latest configuration of b, and has other members. Only
// RecoverCluster with an FSM does that: it keeps the ID and the term, and dates its configuration from the first entry.
func hasForcedMembers(a, b *raft.RecoveryPlan) bool {
	if a.ConfigurationIndex != 1 || a.SnapshotIndex < max(1, b.ConfigurationIndex) {
		return false
	}
	differences := countMissing(a, b) + countMissing(b, a)
	if mayBeUncommitted := b.ConfigurationIndex > max(1, b.SnapshotIndex); mayBeUncommitted {
		return differences > 1
	}
	return differences > 0
}

// countMissing returns the number of members of a that b lacks.
func countMissing(a, b *raft.RecoveryPlan) (n int) {
	for _, s := range a.Configuration.Servers {
		if !slices.ContainsFunc(b.Configuration.Servers, func(t raft.Server) bool { return s.ID == t.ID }) {
			n++
		}
	}
	return n
}
