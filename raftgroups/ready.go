package raftgroups

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// This file chooses the groups on which a host's readiness depends.
//
// An empty host is ready after two Silence in which no leader has called it as a voter. A group
// does not make the host unready if its FSM merely lags, or if it has removed this host. Nor does a
// group that is still being bootstrapped or joined, unless that began within two Silence of the
// host's start, the group's leader already counts on this host, or the host has restarted since and
// has no other group.

// groupsRequiredForReadiness returns the groups that must be able to serve before this host is
// ready. These are the groups that it stores, apart from those that have removed it, and those that
// are still being created or moved here. Hosts share their groups, so waiting for such a group
// would take them all out of service at once.
//
// It returns an error if the host lacks a group in which it is a voter, or cannot know that yet.
// The readiness probe of package raftadmin calls it, through private.AwaitedGroups.
func (h *Host) groupsRequiredForReadiness() ([]string, error) {
	stored := h.Groups()
	var missingAsVoter []string
	// This host stores no replica of these groups, yet their leaders send it requests as to a
	// member. That is the sign of a lost replica, unless the leader has said that the host is no
	// voter.
	for group, a := range h.missingGroups() {
		// Such requests also arrive for a moment after a group was moved away or deleted. They are
		// therefore ignored during a grace period, except on a host that is empty or had just
		// started.
		gracePeriod := h.absentGroups.maxRequestGap // Long enough for an election.
		requestsPersist := a.lastRequestAt.Sub(a.firstRequestAt) >= gracePeriod
		if !a.isKnownNonvoter && (len(stored) == 0 || h.isSoonAfterStart(a.firstRequestAt) || requestsPersist) {
			missingAsVoter = append(missingAsVoter, group)
		}
	}
	switch {
	case len(missingAsVoter) > 0:
		return nil, fmt.Errorf("this host lacks %d of the groups whose leaders call it as a voter, such as %q: "+
			"have the service call Host.Join, or take this host out of those groups", len(missingAsVoter), slices.Min(missingAsVoter))
	case len(stored) == 0 && h.isSoonAfterStart(time.Now()):
		return nil, errors.New("this host is empty and has just started: it waits to see whether a leader calls it")
	}
	// Record which replicas have finished their creation or move, and are required from now on.
	h.unmarkWorkingReplicas()
	var required, unfounded []string
	for _, group := range stored {
		switch n := h.noveltyOf(group); {
		case n == createdEarlier:
			unfounded = append(unfounded, group)
		case n == notNew && !h.isRemovedFrom(group):
			required = append(required, group)
		}
	}
	if len(required) == 0 { // a host that has come back with nothing else serves nobody
		return unfounded, nil
	}
	return required, nil
}

// novelty says why a host's readiness does not wait for a replica.
type novelty uint8

const (
	notNew         novelty = iota
	createdNow             // the running node was opened to found or join the group
	createdEarlier         // an earlier node was opened to found the group, which has not happened
)

// isSoonAfterStart reports whether the time t is so soon after the host's start that some leaders
// may not have contacted the host yet.
func (h *Host) isSoonAfterStart(t time.Time) bool {
	return t.Sub(h.openedAt) < h.absentGroups.maxRequestGap
}

// markNewReplica records that a group is being created on this host or moved to it, so that the
// host's readiness does not wait for the group. It does nothing, and returns false, if the host may
// be getting back a replica that it has lost.
func (h *Host) markNewReplica(group string) bool {
	// The replica may have been lost if the host has just started, or if the group's leader already
	// sends it requests and may count on its vote.
	if h.isSoonAfterStart(time.Now()) || h.absentGroups.mayLeaderExpectVote(group) {
		return false
	}
	h.markReplica(group, createdNow)
	return true
}

func (h *Host) markReplica(group string, n novelty) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.newReplicas[group] = n
}

// noveltyOf returns whether a group is being created on this host or moved to it. That requires its
// replica to be running, or being opened.
func (h *Host) noveltyOf(group string) novelty {
	h.mu.RLock()
	defer h.mu.RUnlock()
	if h.openingOrRemoving[group] == nil && !isRunning(h.nodes[group]) {
		return notNew
	}
	return h.newReplicas[group]
}

// unmarkWorkingReplicas ends the exemption of new replicas from the host's readiness check. A
// replica that is being created or moved here is listed in h.newReplicas, and does not make the
// host unready. It leaves that list in either of two cases:
//
//   - It is a voter, knows a leader and has applied entries, and its call of Host.Join, if any, has
//     ended.
//   - It has applied a leader's entries, and has no leader now. Its group has worked here, so the
//     missing leader is an outage and no longer part of the setup.
func (h *Host) unmarkWorkingReplicas() {
	h.mu.RLock()
	groups := slices.Collect(maps.Keys(h.newReplicas))
	h.mu.RUnlock()
	for _, group := range groups {
		node := h.Node(group)
		if node == nil {
			continue
		}
		s := node.Status()
		// Entry 1, the initial configuration, and a snapshot can be there without any leader.
		hasAppliedFromLeader := s.AppliedIndex > max(1, s.SnapshotIndex)
		hasLostLeader := hasAppliedFromLeader && s.Leader.ID == ""
		// While the replica knows a leader, a state from a snapshot is enough.
		isWorkingVoter := s.Leader.ID != "" && s.AppliedIndex > 1 && h.isVoterIn(&s)
		if hasLostLeader || isWorkingVoter && !h.isJoining(group) {
			h.mu.Lock()
			if h.nodes[group] == node {
				delete(h.newReplicas, group)
			}
			h.mu.Unlock()
		}
	}
}

// isJoining reports whether a call of Host.Join for the group is still in progress.
func (h *Host) isJoining(group string) bool {
	progress := h.joinProgressOf(group)
	return progress != nil && !progress.Load().hasEnded
}

// isRemovedFrom reports whether a group has removed this host, and so has no clients here.
func (h *Host) isRemovedFrom(group string) bool {
	node := h.Node(group)
	if node == nil {
		// The host remembers whether the group's last node has stopped because it was removed.
		return h.lastFaults(group).wasRemoved
	}
	s := node.Status()
	// A node that has a leader and a call of Host.Join in progress is being added again.
	return s.Role == raft.RoleRemoved && (s.Leader.ID == "" || !h.isJoining(group))
}
