package raftgroups

import (
	"context"
	"encoding/json"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/hostcall"
	"github.com/hashicorp/raft/internal/private"
)

// This file finds the groups that have moved away while this host was down. A node without a leader
// asks the members in its configuration whether it was removed, but those may all have left the
// group too. So the host searches for the group's leader among all hosts.

// searchIntervalInSilences is the time between two searches, in units of Config.Silence.
const searchIntervalInSilences = 5

// searchLeadersLoop periodically looks for the leaders of the groups whose local nodes know no
// leader, until ctx is done. Such a group may have moved to other hosts, and removed this one,
// while this host was down. The pause between searches is a multiple of [Config.Silence], the time
// after which an unresponsive host counts as failed.
func (h *Host) searchLeadersLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(searchIntervalInSilences * h.config.Silence):
		}
		if groups := h.leaderlessGroups(); len(groups) > 0 {
			h.searchLeaders(ctx, groups)
		}
	}
}

// leaderlessGroups returns the groups that have had no leader here for longer than an election
// takes. It omits those without a cluster ID, which can't be told from another group of the same
// name.
func (h *Host) leaderlessGroups() (groups []string) {
	for group, node := range h.allNodes() {
		if _, leader := node.LeaderWithID(); leader != "" || !isRunning(node) {
			continue
		}
		// maxRequestGap is long enough for an election.
		if s := node.Status(); s.Cluster != 0 && s.Role != raft.RoleRemoved && time.Since(s.Leader.Since) > h.absentGroups.maxRequestGap {
			groups = append(groups, group)
		}
	}
	return groups
}

// searchLeaders looks for the leaders of the given groups, to learn whether the groups have removed
// this host. It asks this host's peers, then their peers, and so on.
func (h *Host) searchLeaders(ctx context.Context, groups []string) {
	call := hostcall.About(groups, h.timedCaller())
	next, asked := []raft.ServerAddress{h.network.LocalAddr()}, map[raft.ServerAddress]bool{}
	for len(next) > 0 && ctx.Err() == nil {
		// Survey collects the descriptions of these hosts, and of the other members of their
		// groups.
		answers := hostcall.Survey(ctx, call, next)
		var peers []Peer
		for _, a := range answers {
			var status Status
			if !asked[a.Asked] && json.Unmarshal(a.Status, &status) == nil {
				peers = append(peers, status.Peers...)
				h.askWhetherRemoved(ctx, &a, groups)
			}
			asked[a.Asked] = true
		}
		next = nil
		for _, p := range peers {
			if !asked[p.Address] {
				next = append(next, p.Address)
			}
		}
	}
}

// askWhetherRemoved lets the local nodes of the given groups find out whether they were removed
// while this host was down. other is another host's description of its replicas, and other.Asked is
// that host's address.
//
// If the other host leads a group and does not list this host as a voter, the local node asks that
// leader whether it was removed. The node believes only a committed configuration that is newer
// than its own. Its Status then shows the removal, and no data is deleted. All requests share one
// timeout, [Config.Silence].
func (h *Host) askWhetherRemoved(ctx context.Context, other *hostcall.Answer, groups []string) {
	ctx, cancel := context.WithTimeout(ctx, h.config.Silence)
	defer cancel()
	for _, group := range groups {
		r, node := other.Find(group), h.Node(group)
		otherLeads := r != nil && r.Status != nil && r.Status.Role == raft.RoleLeader
		if !otherLeads || node == nil {
			continue
		}
		// The leader of another cluster with the same name knows nothing about this replica.
		if !h.isVoterIn(r.Status) && r.Status.Cluster == node.Status().Cluster {
			private.NodeOf(node.Raft).AskWhetherRemoved(ctx, string(other.ID), string(other.Asked))
		}
	}
}
