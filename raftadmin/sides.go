package raftadmin

import (
	"cmp"
	"slices"

	"github.com/hashicorp/raft"
)

// This file sorts the servers' answers by cluster, and chooses the cluster that a report is about.

// side holds the answers of the servers of one cluster.
type side struct {
	cluster raft.ClusterID // the cluster ID; 0 if none of the servers reports one
	answers []statusAnswer // only successful answers, so no status is nil
}

// splitByCluster separates the answers of the cluster that the operator means from the answers of
// other clusters. Failed requests, and servers that have never been in a cluster, count as part of
// the operator's cluster.
//
// The order of the answers is deliberately ignored: even the first address that the operator has
// named may belong to another cluster.
func splitByCluster(answers []statusAnswer) (own []statusAnswer, others []*side) {
	var placed []statusAnswer
	for _, a := range answers {
		if a.status == nil || a.status.Cluster == 0 && len(a.status.Members) == 0 {
			own = append(own, a)
		} else {
			placed = append(placed, a)
		}
	}
	if len(placed) == 0 {
		return own, nil
	}
	sides := sidesOf(placed)
	slices.SortStableFunc(sides, func(a, b *side) int { return slices.Compare(b.rank(placed), a.rank(placed)) })
	return append(sides[0].answers, own...), sides[1:]
}

// sidesOf groups answers by cluster ID. A server without a cluster ID is assigned to a cluster with
// which it has a member in common. If there are several such clusters, a cluster with the same
// leader is preferred.
func sidesOf(answers []statusAnswer) (sides []*side) {
	slices.SortStableFunc(answers, func(a, b statusAnswer) int { // servers with a cluster ID come first
		return cmp.Or(cmp.Compare(b.status.Cluster, a.status.Cluster), cmp.Compare(a.address, b.address))
	})
	for _, a := range answers {
		i := slices.IndexFunc(sides, func(s *side) bool { return s.admits(a.status) && hasSameLeader(a.status, s.latest()) })
		if i < 0 {
			i = slices.IndexFunc(sides, func(s *side) bool { return s.admits(a.status) })
		}
		if i < 0 {
			i, sides = len(sides), append(sides, &side{cluster: a.status.Cluster})
		}
		sides[i].answers = append(sides[i].answers, a)
	}
	return sides
}

// admits reports whether the server with the given status can belong to the cluster s.
func (s *side) admits(status *raft.Status) bool {
	if status.Cluster != 0 {
		return status.Cluster == s.cluster
	}
	return slices.ContainsFunc(s.answers, func(a statusAnswer) bool {
		return slices.ContainsFunc(status.Members, func(m raft.Member) bool { return lists(a.status, m.ID, m.Address) })
	})
}

// lists reports whether a server's configuration has a member with the ID at the address.
func lists(s *raft.Status, id raft.ServerID, address raft.ServerAddress) bool {
	return slices.ContainsFunc(s.Members, func(m raft.Member) bool { return m.ID == id && m.Address == address })
}

func hasSameLeader(a, b *raft.Status) bool {
	return a.Leader.ID == b.Leader.ID && a.Leader.Address == b.Leader.Address && a.Leader.Term == b.Leader.Term
}

// rank returns scores that measure how likely it is that s is the cluster the operator means.
// Callers compare the scores in order; the first is the most important.
func (s *side) rank(all []statusAnswer) []int {
	number := map[bool]int{true: 1}
	return []int{number[s.isNamed() || s.isListed(all)], number[isBehindTunnel(s.cluster, all)], number[s.works()], len(s.answers), number[s.isNamed()]}
}

// isNamed reports whether the operator has named a server of the cluster s on the command line.
func (s *side) isNamed() bool {
	return slices.ContainsFunc(s.answers, func(a statusAnswer) bool { return a.isNamed })
}

// isListed reports whether most of the member addresses of cluster s appear in the configurations
// of the servers that the operator named. An unrelated cluster that has merely taken over one
// member's address fails this test, however large that cluster is.
func (s *side) isListed(all []statusAnswer) bool {
	members, listed := s.latest().Members, 0
	for _, m := range members {
		if slices.ContainsFunc(all, func(a statusAnswer) bool {
			return a.isNamed && slices.ContainsFunc(a.status.Members, func(n raft.Member) bool { return n.Address == m.Address })
		}) {
			listed++
		}
	}
	return 2*listed > len(members)
}

// works reports whether the cluster s has a leader, or enough answering voters to elect one.
func (s *side) works() bool {
	voters, present := 0, 0
	for _, m := range s.latest().Members {
		if m.Voter {
			voters++
			if slices.ContainsFunc(s.answers, func(a statusAnswer) bool { return a.status.ID == m.ID }) {
				present++
			}
		}
	}
	return 2*present > voters || s.latest().Leader.ID != ""
}

// latest returns the most up-to-date status that any server of the cluster s has reported.
func (s *side) latest() *raft.Status {
	latest := s.answers[0].status
	for _, a := range s.answers {
		if isNewer(a.status, latest) {
			latest = a.status
		}
	}
	return latest
}
