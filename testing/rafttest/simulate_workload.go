package rafttest

import (
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// This file notices a workload that has no effect, with which a simulation proves nothing.

const unchangedWarning = "no command has changed the FSM's state, so the simulation says little about the FSM: check what Command returns"

// checkWorkload replays commands until one has changed the state and raftonce has not refused all.
// It fails the simulation if raftonce has refused them all, and notes if the state never changed.
func (s *simulation) checkWorkload(commands []raft.Log) {
	var tickets sim.Tickets
	fsm, empty, hasChanged := s.newReplay(), s.newReplay(), false
	for _, e := range commands {
		tickets.Watch(func() { s.model().apply(fsm, e) })
		if hasChanged = hasChanged || !s.opts.SameState(fsm, empty); hasChanged && tickets.Err() == nil {
			return
		}
	}
	s.isUnchanged = !hasChanged
	if err := tickets.Err(); err != nil {
		s.fail(violation(sim.AllRefused, "%v", err))
	}
}
