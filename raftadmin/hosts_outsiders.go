package raftadmin

import (
	"errors"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/transport/hostcall"
)

// This file tells the named hosts' cluster from other hosts that answer at its members' addresses.

var errOutsider = errors.New("the host there may belong to another cluster, because it runs no group with the named hosts")

// withoutOutsiders keeps other clusters' groups out of the hosts' answers. Only groups have a cluster
// ID, so the groups of another cluster's host would otherwise count as those of the named hosts.
func withoutOutsiders(hosts []hostcall.Answer, named []raft.ServerAddress) []hostcall.Answer {
	isNamed := func(h hostcall.Answer) bool { return slices.Contains(named, h.Asked) }
	ours, rest := linkedHosts(hosts, isNamed)
	if isOnlyThroughTunnels(ours, isNamed) && slices.ContainsFunc(rest, hasClusterID) {
		return restrict(hosts, rest, nil)
	}
	// The configured addresses lead to this cluster, so a host may be one from before a recovery.
	// Its answers on our groups stay, because the operator must hear of the conflict.
	outsiders, _ := linkedHosts(rest, func(h hostcall.Answer) bool { return sharesGroup(ours, &h, areOtherClusters) })
	return restrict(hosts, outsiders, ours)
}

// linkedHosts splits the hosts that have answered. linked has those that isFirst selects, and those
// that run a group with them, directly or through other hosts.
func linkedHosts(hosts []hostcall.Answer, isFirst func(hostcall.Answer) bool) (linked, rest []hostcall.Answer) {
	rest = slices.DeleteFunc(slices.Clone(hosts), func(h hostcall.Answer) bool { return h.Err != nil })
	for joins := isFirst; ; {
		i := slices.IndexFunc(rest, joins)
		if i < 0 {
			return linked, rest
		}
		linked = append(linked, rest[i])
		rest = slices.Delete(rest, i, i+1)
		joins = func(h hostcall.Answer) bool {
			return isFirst(h) || sharesGroup(linked, &h, func(a, b raft.ClusterID) bool { return a == b })
		}
	}
}

// isOnlyThroughTunnels reports whether the operator has named a host at another address than its own,
// and no configured address has led to a further host of that cluster.
func isOnlyThroughTunnels(ours []hostcall.Answer, isNamed func(hostcall.Answer) bool) bool {
	return slices.ContainsFunc(ours, func(h hostcall.Answer) bool { return h.Asked != h.Address }) &&
		!slices.ContainsFunc(ours, func(h hostcall.Answer) bool { return !isNamed(h) })
}

// restrict returns the hosts' answers, in which the outsiders have only the groups that run under
// another cluster ID on one of ours. An outsider without such a group counts as silent.
func restrict(hosts, outsiders, ours []hostcall.Answer) []hostcall.Answer {
	hosts = slices.Clone(hosts)
	for _, h := range outsiders {
		h.Replicas = slices.DeleteFunc(slices.Clone(h.Replicas), func(r hostcall.Replica) bool { return !runsOn(ours, &r, areOtherClusters) })
		if len(h.Replicas) == 0 {
			h = hostcall.Answer{Asked: h.Asked, Err: errOutsider}
		}
		hosts[slices.IndexFunc(hosts, func(other hostcall.Answer) bool { return other.Asked == h.Asked })] = h
	}
	return hosts
}

// sharesGroup reports whether a group runs on h and on one of the hosts, with cluster IDs that match.
func sharesGroup(hosts []hostcall.Answer, h *hostcall.Answer, match func(a, b raft.ClusterID) bool) bool {
	return slices.ContainsFunc(h.Replicas, func(r hostcall.Replica) bool { return runsOn(hosts, &r, match) })
}

// runsOn reports whether a replica runs, and so does its group on one of the hosts, with cluster IDs
// that match.
func runsOn(hosts []hostcall.Answer, r *hostcall.Replica, match func(a, b raft.ClusterID) bool) bool {
	return r.Status != nil && slices.ContainsFunc(hosts, func(h hostcall.Answer) bool {
		other := h.Find(string(r.Group))
		return other != nil && other.Status != nil && match(r.Status.Cluster, other.Status.Cluster)
	})
}

func hasClusterID(h hostcall.Answer) bool {
	return slices.ContainsFunc(h.Replicas, func(r hostcall.Replica) bool { return r.Status != nil && r.Status.Cluster != 0 })
}

// isOfOtherCluster reports whether a group has found another cluster's server at a host's address,
// and none has found its member there.
func (r *hostsReport) isOfOtherCluster(h *hostVerdict) (isForeign bool) {
	for _, g := range r.Groups {
		if s := g.report.Find(h.ID); s != nil && s.Status != nil {
			return false
		}
		isForeign = isForeign || slices.ContainsFunc(g.report.Strangers, func(s Stranger) bool {
			return s.Address == h.Address && s.Status != nil && areOtherClusters(s.Status.Cluster, g.Cluster)
		})
	}
	return isForeign
}
