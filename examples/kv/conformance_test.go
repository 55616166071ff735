package main

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// The FSM passes the conformance checks of rafttest. States are compared by their hash, because a
// snapshot lists the keys in any order.
func TestFSMConforms(t *testing.T) {
	rafttest.CheckFSM(t, func() raft.FSM { return newFSM() }, randomCommand,
		rafttest.FSMState(func(f raft.FSM) any {
			s := f.(*fsm).summary()
			s.restores = 0
			return s
		}))
}

// randomCommand returns a random put or deletion, or a command that can't be decoded.
func randomCommand(rng *rand.Rand) []byte {
	key := fmt.Sprint("dir/", rng.IntN(50))
	switch rng.IntN(10) {
	case 0:
		return []byte("\x00nonsense")
	case 1, 2:
		return command{op: opDelete, key: key}.encode()
	case 3:
		return command{op: opDeletePrefix, key: key}.encode()
	default:
		return command{op: opPut, key: key, value: fmt.Append(nil, rng.Uint64())}.encode()
	}
}
