package raftadmin

import (
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/hostcall"
	"github.com/hashicorp/raft/raftadmin/internal/terminal"
)

// This file tells the named hosts' cluster from other hosts that answer at its members' addresses.

var errOutsider = errors.New("the host there may belong to another cluster, because it runs no group with the named hosts")

// outsider is a host that seems to belong to another cluster.
type outsider struct {
	address      raft.ServerAddress
	hasOwnGroups bool // it is in the report, but some of its groups are not
}

// withoutOutsiders keeps other clusters' groups out of the hosts' answers. Only groups have a cluster
// ID, so the groups of another cluster's host would otherwise count as those of the named hosts.
func withoutOutsiders(hosts []hostcall.Answer, named []raft.ServerAddress) ([]hostcall.Answer, []outsider) {
	ours, rest := linkedHosts(hosts, isAmong(named))
	if leadsElsewhere(ours, rest) {
		return restrict(hosts, rest, nil)
	}
	// The configured addresses lead to this cluster, so a host may be one from before a recovery.
	// Its answers on our groups stay, because the operator must hear of the conflict.
	others, _ := linkedHosts(rest, func(h hostcall.Answer) bool { return sharesGroup(ours, &h, areOtherClusters) })
	return restrict(hosts, others, ours)
}

// unaskedAliases returns the named hosts' own addresses, if those would show whether the operator has
// named tunnels or merely aliases.
func unaskedAliases(hosts []hostcall.Answer, named []raft.ServerAddress) (own []raft.ServerAddress) {
	ours, rest := linkedHosts(hosts, isAmong(named))
	if !leadsElsewhere(ours, rest) {
		return nil
	}
	for _, h := range ours {
		if !slices.ContainsFunc(hosts, isAmong([]raft.ServerAddress{h.Address})) {
			own = append(own, h.Address)
		}
	}
	return own
}

func isAmong(addresses []raft.ServerAddress) func(hostcall.Answer) bool {
	return func(h hostcall.Answer) bool { return slices.Contains(addresses, h.Asked) }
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
		joins = func(h hostcall.Answer) bool { return isFirst(h) || isLinked(linked, &h) }
	}
}

// isLinked reports whether h runs a group with one of the hosts. A group without a cluster ID counts
// only if no other group tells against it.
func isLinked(hosts []hostcall.Answer, h *hostcall.Answer) bool {
	areSame := func(a, b raft.ClusterID) bool { return a == b && a != 0 }
	areUnknown := func(a, b raft.ClusterID) bool { return a == 0 && b == 0 }
	return sharesGroup(hosts, h, areSame) || sharesGroup(hosts, h, areUnknown) && !sharesGroup(hosts, h, areOtherClusters)
}

// leadsElsewhere reports whether none of our hosts has answered at its own address, whereas some of the
// rest run groups with IDs.
func leadsElsewhere(ours, rest []hostcall.Answer) bool {
	return !slices.ContainsFunc(ours, func(h hostcall.Answer) bool { return h.Asked == h.Address }) && slices.ContainsFunc(rest, hasClusterID)
}

// restrict returns the hosts' answers, in which the others have only the groups that run under
// another cluster ID on one of ours. A host without such a group counts as silent.
func restrict(hosts, others, ours []hostcall.Answer) (_ []hostcall.Answer, outsiders []outsider) {
	hosts = slices.Clone(hosts)
	for _, h := range others {
		hasOwnGroups := slices.ContainsFunc(h.Replicas, func(r hostcall.Replica) bool {
			return !slices.ContainsFunc(ours, func(our hostcall.Answer) bool { return our.Find(string(r.Group)) != nil })
		})
		h.Replicas = slices.DeleteFunc(slices.Clone(h.Replicas), func(r hostcall.Replica) bool { return !runsOn(ours, &r, areOtherClusters) })
		if len(h.Replicas) == 0 {
			h = hostcall.Answer{Asked: h.Asked, Err: errOutsider}
		}
		hosts[slices.IndexFunc(hosts, isAmong([]raft.ServerAddress{h.Asked}))] = h
		outsiders = append(outsiders, outsider{h.Asked, h.Err == nil && hasOwnGroups})
	}
	return hosts, outsiders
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

func (h *hostVerdict) outsiderError() error {
	return terminal.Errorf("the host at %s seems to belong to another cluster: name an address at which your %s answers", h.Address, h.ID)
}

// addOutsiders marks the hosts that must not be changed, and says if groups were left out.
func (r *hostsReport) addOutsiders(outsiders []outsider) {
	for _, o := range outsiders {
		if i := slices.IndexFunc(r.Hosts, func(h hostVerdict) bool { return h.Address == o.address }); i >= 0 {
			r.Hosts[i].IsOutsider = true
		}
		if o.hasOwnGroups && r.LeftOut == "" {
			r.LeftOut = fmt.Sprintf("groups of the host at %s were left out, because it runs one under another cluster ID; name that address too if the host is yours", o.address)
			r.Advice = append(r.Advice, "Some "+r.LeftOut+".")
		}
	}
}
