package raftgroups

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/transport/hostcall"
)

// This file records the calls of leaders for groups that do not run on this host. They are all
// that tells a host which has lost its disk from a spare one.

const (
	// callSilences is the longest pause between the calls for a group, in units of Config.Silence.
	// It allows for an election.
	callSilences = 2

	// maxAbsences bounds the memory that other hosts can fill with the names of groups.
	maxAbsences = 1 << 16
)

// absence describes the calls for one group.
type absence struct {
	leader      peerKey // the address is empty in the batched heartbeats of earlier releases
	first, last time.Time
	isExcused   bool // the leader has said that this host is not a voter
}

// absences holds the absence of each group that was called recently.
type absences struct {
	pause time.Duration // after this time without a call, an absence is over; immutable

	mu      sync.Mutex
	byGroup map[string]absence
}

func (as *absences) note(group, leader, address []byte) {
	as.mu.Lock()
	defer as.mu.Unlock()
	a, isKnown := as.byGroup[string(group)]
	if !isKnown && len(as.byGroup) >= maxAbsences {
		return
	}
	if as.isOver(a) {
		a = absence{first: time.Now()}
	}
	if len(address) > 0 || string(a.leader.id) != string(leader) {
		a.leader = peerKey{raft.ServerID(leader), raft.ServerAddress(address)}
	}
	a.last = time.Now()
	as.byGroup[string(group)] = a
}

func (as *absences) isOver(a absence) bool { return time.Since(a.last) >= as.pause }

// isMissed reports whether a group's leader calls this host, and may count on its vote.
func (as *absences) isMissed(group string) bool {
	as.mu.Lock()
	defer as.mu.Unlock()
	a := as.byGroup[group]
	return !as.isOver(a) && !a.isExcused
}

func (as *absences) setExcused(group string, isExcused bool) {
	as.mu.Lock()
	defer as.mu.Unlock()
	if a, ok := as.byGroup[group]; ok {
		a.isExcused = isExcused
		as.byGroup[group] = a
	}
}

// current forgets the absences that are over, and returns a copy of the others.
func (as *absences) current() map[string]absence {
	as.mu.Lock()
	defer as.mu.Unlock()
	maps.DeleteFunc(as.byGroup, func(_ string, a absence) bool { return as.isOver(a) })
	return maps.Clone(as.byGroup)
}

// lacked returns the absences of the groups that this host does not store.
func (h *Host) lacked() map[string]absence {
	all := h.absences.current()
	if len(all) > 0 {
		for _, group := range h.Groups() {
			delete(all, group)
		}
	}
	return all
}

// askCallers asks the leaders of the lacked groups whether this host is a voter, and does not wait
// for the answers. Leaders also call non-voters, and for a while the hosts that they have removed.
func (h *Host) askCallers(ctx context.Context) {
	byLeader := map[raft.ServerAddress][]string{}
	for group, a := range h.lacked() {
		if at := a.leader.address; at != "" {
			byLeader[at] = append(byLeader[at], group)
		}
	}
	for address, groups := range byLeader {
		h.goroutines.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, h.config.Silence)
			defer cancel()
			answer := hostcall.Ask(ctx, hostcall.About(groups, h.hostCalls.call), address)
			for _, group := range groups {
				if r := answer.Find(group); r != nil && r.Status != nil {
					h.absences.setExcused(group, !h.isVoterIn(r.Status))
				}
			}
		})
	}
}

func (h *Host) isVoterIn(s *raft.Status) bool {
	return slices.ContainsFunc(s.Members, func(m raft.Member) bool { return m.Voter && string(m.ID) == h.config.ID })
}
