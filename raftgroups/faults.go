package raftgroups

import (
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
)

// This file reports the replicas that have failed or diverged. It keeps reporting them after the
// host has freed their nodes.

// Fault names a group in a [Status] whose replica has failed or diverged, and gives the reason.
type Fault struct {
	Group  string `json:"group"`
	Reason string `json:"reason"`
}

// faults holds the reasons why Status lists a replica as Failed or Diverged. An empty string means
// that the replica has not failed, or has not diverged.
type faults struct {
	failure, divergence string

	isDamaged  bool // the replica did not start, because its data is damaged
	wasRemoved bool // the node has stopped because its group removed it
}

// faultsOf returns the failure and the divergence, if any, that a node's status shows.
func faultsOf(node raft.Status) (f faults) {
	f.wasRemoved = node.StoreError == raft.ErrRemoved.Error()
	if node.Role == raft.RoleStopped && !f.wasRemoved {
		f.failure = node.StoreError
	}
	if node.Diverged {
		f.divergence = "its state differs from the majority's"
		if c := node.Comparison; c != nil && slices.Contains(c.Diverged, node.ID) {
			f.divergence += fmt.Sprintf(" at entry %d", c.Index)
		}
	}
	return f
}

// keepFaults remembers the failure and divergence of a stopped node that is about to be freed. It
// does nothing if stopped is nil. The caller holds mu.
func (h *Host) keepFaults(group string, stopped *raftnode.Node) {
	if stopped == nil {
		return
	}
	if f := faultsOf(stopped.Status()); f != (faults{}) {
		h.faults[group] = f
	}
}

// keepDamage remembers that damage has kept a replica from starting.
func (h *Host) keepDamage(group string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f := h.faults[group]
	f.isDamaged = true
	h.faults[group] = f
}

// forgetFaults discards the recorded failure and divergence of a group that is being removed.
func (h *Host) forgetFaults(group string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.faults, group)
}

// lastFaults returns the failure and divergence, if any, of the node that last ran the group on
// this host.
func (h *Host) lastFaults(group string) faults {
	h.mu.RLock()
	defer h.mu.RUnlock()
	if node := h.nodes[group]; node != nil {
		return faultsOf(node.Status())
	}
	return h.faults[group]
}

func (s *Status) addFaults(group string, f faults) {
	if f.failure != "" {
		s.Failed = append(s.Failed, Fault{group, f.failure})
	}
	if f.divergence != "" {
		s.Diverged = append(s.Diverged, Fault{group, f.divergence})
	}
}
