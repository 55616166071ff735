package hosttest

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/sim"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file merges the commands that the replicas of a group have applied into one log. The group's
// history is checked against that log.

// ledger records every command that any replica of a group has applied.
type ledger struct {
	mu sync.Mutex
	at map[uint64]ledgerLine // the commands by log index
}

// ledgerLine records a log entry as it was applied by the first replica to reach its index.
type ledgerLine struct {
	entry raft.Log // the entry as unwrapCommand returns it

	// after is the ID of the last write or restore that the FSM had applied before this entry.
	after uint64

	server raft.ServerID
}

func (l ledgerLine) String() string {
	return fmt.Sprintf("%s has applied operation #%d at index %d after operation #%d", l.server, sim.OperationID(l.entry.Extensions), l.entry.Index, l.after)
}

// add records a command that a replica applies. It returns an error if another replica has applied
// a different command at that index, or has applied the command after a different operation.
func (l *ledger) add(line ledgerLine) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	first, isKnown := l.at[line.entry.Index]
	if !isKnown {
		l.at[line.entry.Index] = line
	} else if first.after != line.after || !bytes.Equal(first.entry.Extensions, line.entry.Extensions) {
		return fmt.Errorf("%v, and %v", first, line)
	}
	return nil
}

// viaRestore is the value of Operation.Via for the restore of a backup. The Command of such an
// operation is the snapshot.
const viaRestore = "RestoreBackup"

// log returns, in order, the commands and the backup restores that have taken effect. A restore has
// taken effect if its call succeeded, or if a command or a read has seen the restored state.
// Restores do not overlap, so they take effect in the order of their calls. Each restore leaves a
// gap in the log indexes. In the result, the restore appears as an entry with an index in that gap.
// That index is also stored in the Index field of the restore's element of ops.
func (l *ledger) log(ops []rafttest.Operation) (log []raft.Log, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	seen := map[uint64]bool{}
	for _, line := range l.at {
		seen[line.after] = true
	}
	for _, op := range ops {
		if read, ok := op.Result.(markedRead); ok && op.Outcome == rafttest.Done {
			seen[read.After] = true
		}
	}
	var state, index uint64
	next := 0 // the position in ops of the first operation not yet examined
	restoreThrough := func(id uint64) {
		for ; next < len(ops) && ops[next].ID <= id; next++ {
			if op := &ops[next]; op.Via == viaRestore && (op.Outcome == rafttest.Done || seen[op.ID]) {
				state, index = op.ID, index+1
				op.Index, log = index, append(log, raft.Log{Index: index, Type: restoreEntry, Data: op.Command, Extensions: op.Extensions()})
			}
		}
	}
	for _, i := range slices.Sorted(maps.Keys(l.at)) {
		line := l.at[i]
		if line.after != state {
			restoreThrough(line.after)
		}
		if line.after != state || i <= index {
			return nil, fmt.Errorf("%v, but the last operation before that index is #%d", line, state)
		}
		state, index, log = sim.OperationID(line.entry.Extensions), i, append(log, line.entry)
	}
	restoreThrough(refusedMark)
	return log, nil
}
