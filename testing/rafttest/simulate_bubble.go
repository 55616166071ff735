package rafttest

import (
	"fmt"

	"github.com/hashicorp/raft"
)

// This file makes sure that the seed is reported even if the FSM of a simulation panics.

// panicked adds the seed, the server's ID and the log entries to the message of a panic in the
// user's FSM. Call it with defer.
func (f *simFSM) panicked(call string, entries ...*raft.Log) {
	v := recover()
	if v == nil {
		return
	}
	for _, e := range entries {
		call += " " + entryString(e)
	}
	panic(fmt.Sprintf("seed %d, server %s, %s: %v", f.journal.seed, f.name(), call, v))
}
