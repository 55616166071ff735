package main

import (
	"math/rand/v2"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// The FSM keeps its contract. For instance, a snapshot does not change with later commands.
func TestCounterFSM(t *testing.T) {
	rafttest.CheckFSM(t, func() raft.FSM { return new(counter) }, func(*rand.Rand) []byte { return nil },
		rafttest.Deviation("DamagedSnapshot", "a truncated number is still a number; the store's checksum detects it"))
}

// Two minutes of virtual time with crashes, cut networks, slow disks and changing members.
func TestCounter(t *testing.T) {
	rafttest.Simulate(t, rafttest.SimulateOptions{
		NewFSM:  func() raft.FSM { return new(counter) },
		Command: func(*rand.Rand, int) []byte { return nil },
		Query:   func(*rand.Rand, int) any { return nil },
		Read:    func(fsm raft.FSM, _ any) any { return fsm.(*counter).Load() },
	})
}
