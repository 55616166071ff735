package raftadmin

import (
	"fmt"

	"github.com/hashicorp/raft"
)

// This file counts the groups that one more failure would stop.

// spareVoters returns how many more voters of the group may fail while writes still work. The host
// removed, if not empty, is left out of the group first. The result is negative if writes depend on
// a voter that is not known to acknowledge entries in time, such as one with a full disk.
func (g *groupVerdict) spareVoters(removed raft.ServerID) int {
	voters, working := 0, 0
	for _, m := range g.Members {
		if m.Voter && m.ID != removed {
			voters++
			// Runs says that the member has reported its status, and Lapses that it is not known to
			// acknowledge entries in time.
			if m.Runs && !m.Lapses {
				working++
			}
		}
	}
	return working - (voters/2 + 1)
}

// groupsAtRisk returns the groups in which writes work, and would stop with one more failure. The
// host removed, if not empty, is left out of each group first.
func (r *hostsReport) groupsAtRisk(removed raft.ServerID) (names []string) {
	for _, g := range r.Groups {
		if g.Health != Stopped && g.spareVoters(removed) <= 0 {
			names = append(names, g.Name)
		}
	}
	return names
}

// forecastRemoval returns a sentence on the groups in which one more failure would stop writes once
// a host is removed.
func (r *hostsReport) forecastRemoval(id raft.ServerID) string {
	groups := r.groupsAtRisk(id)
	if len(groups) == 0 {
		return fmt.Sprintf("Without %s, one more failure would stop no group.", id)
	}
	return fmt.Sprintf("Without %s, one more failure would stop %s: %s.", id, countGroups(len(groups)), listFirstFew(groups))
}
