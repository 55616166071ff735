package hosttest

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/sim"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file wraps the caller's FSM on simulated hosts. Each command carries the ID of its client
// operation, and each snapshot carries the ID of the last operation that it contains. The ID of the
// last applied operation, called the mark, identifies an FSM's state. The wrapper removes the IDs
// before the caller's FSM sees the data.

// wrapCommand returns the data of a write's log entry: the operation's ID, the length of the
// command, the command, and padding.
func wrapCommand(op *rafttest.Operation, padding int) []byte {
	data := binary.BigEndian.AppendUint32(op.Extensions(), uint32(len(op.Command)))
	return append(append(data, op.Command...), make([]byte, padding)...)
}

// unwrapCommand reverses wrapCommand: the returned entry has the caller's command as Data, and the
// operation's ID as Extensions.
func unwrapCommand(e raft.Log) raft.Log {
	size := binary.BigEndian.Uint32(e.Data[markBytes:])
	e.Extensions, e.Data = bytes.Clone(e.Data[:markBytes]), bytes.Clone(e.Data[markBytes+4:][:size])
	return e
}

const (
	markBytes = 8

	// refusedMark is a special operation ID. Every FSM refuses to restore a snapshot that carries
	// refusedMark. After the failed restore, the FSM records refusedMark as the ID of its last
	// operation.
	refusedMark = math.MaxUint64

	// restoreTime is how long Restore waits before it changes the state, so that faults can occur
	// during a restore.
	restoreTime = 50 * time.Millisecond
)

var errRefusedBackup = errors.New("the simulation has made this backup unusable")

// markedState is the caller's FSM together with the ID of the last operation applied to it. Its
// Apply method can replay the entries that [ledger.log] returns.
type markedState struct {
	raft.FSM
	last uint64 // the operation ID of the last write or restore; 0 at first
}

// markedRead is the result of a read.
type markedRead struct {
	// After is the ID of the last write or restore that the FSM had applied at the time of the
	// read.
	After uint64

	Result any
}

// restoreEntry is the log type of a synthetic entry that represents the restore of a backup. The
// entry's Data is the snapshot.
const restoreEntry = raft.LogBarrier

// Apply applies an entry that unwrapCommand has returned. For an entry of type restoreEntry it
// restores the snapshot instead.
func (s *markedState) Apply(e *raft.Log) any {
	if s.last = sim.OperationID(e.Extensions); e.Type == restoreEntry {
		return s.FSM.Restore(io.NopCloser(bytes.NewReader(e.Data)))
	}
	unmarked := *e
	unmarked.Extensions = nil
	return sim.ApplyTo(s.FSM, &unmarked)
}

func (s *markedState) read(answer func(raft.FSM, any) any, query any) markedRead {
	if answer == nil {
		return markedRead{After: s.last}
	}
	return markedRead{s.last, answer(s.FSM, query)}
}

// markedFSM is the FSM of a simulated replica.
type markedFSM struct {
	group      *simGroup
	server     raft.ServerID
	hangsUntil atomic.Int64 // the time until which Apply hangs, in nanoseconds since 1970

	mu       sync.Mutex
	state    markedState
	isClosed bool
}

func (g *simGroup) newFSM(server string) *markedFSM {
	return &markedFSM{group: g, server: raft.ServerID(server), state: markedState{FSM: g.fleet.opts.NewFSM(g.name)}}
}

func (f *markedFSM) Apply(wrapped *raft.Log) any {
	time.Sleep(time.Until(time.Unix(0, f.hangsUntil.Load())))
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.isClosed { // Shutdown timed out, and the FSM was closed while this call hung
		return nil
	}
	line := ledgerLine{unwrapCommand(*wrapped), f.state.last, f.server}
	if err := f.group.ledger.add(line); err != nil {
		f.group.fleet.fail(divergedReplica, "%s: %v", f.group, err)
	}
	return f.state.Apply(&line.entry)
}

func (f *markedFSM) Snapshot() (raft.FSMSnapshot, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	snapshot, err := f.state.Snapshot()
	return markedSnapshot{snapshot, f.state.last}, err
}

// forNode returns the FSM to pass to a node. The result implements raft.ComparableFSM if the
// caller's FSM does.
func (f *markedFSM) forNode() raft.FSM {
	if user, ok := f.state.FSM.(raft.ComparableFSM); ok {
		return comparableMarkedFSM{f, user}
	}
	return f
}

type comparableMarkedFSM struct {
	*markedFSM
	user raft.ComparableFSM
}

func (f comparableMarkedFSM) Digest() (string, func(context.Context) ([]byte, error)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.isClosed {
		return "", nil
	}
	return f.user.Digest()
}

// close closes the FSM of a replica that has stopped. It fails the simulation if the replica's last
// comparison of state digests found that the replicas differ.
func (r *simReplica) close() {
	if c := r.Status().Comparison; c != nil && len(c.Equal) > 1 {
		r.fsm.group.fleet.fail(sim.DifferentDigests, "at entry %d the replicas of %s have different digests; the sets of equal replicas are %v", c.Index, r.fsm.group, c.Equal)
	}
	r.fsm.close()
}

type markedSnapshot struct {
	raft.FSMSnapshot
	last uint64
}

func (s markedSnapshot) Persist(sink raft.SnapshotSink) error {
	if err := binary.Write(sink, binary.BigEndian, s.last); err != nil {
		return err
	}
	return s.FSMSnapshot.Persist(sink)
}

func (f *markedFSM) Restore(r io.ReadCloser) error {
	data, err := io.ReadAll(r)
	time.Sleep(restoreTime)
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.state.last = refusedMark; err != nil {
		return err
	}
	mark := binary.BigEndian.Uint64(data)
	if mark == refusedMark {
		return errRefusedBackup
	}
	if err := f.state.Restore(io.NopCloser(bytes.NewReader(data[markBytes:]))); err != nil {
		f.group.fleet.fail(failedCall, "the FSM of %s on %s refuses a snapshot of its own group: %v", f.group, f.server, err)
		return err
	}
	f.state.last = mark
	return nil
}

func (f *markedFSM) read(query any) (any, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.isClosed {
		return nil, fmt.Errorf("the FSM is closed: %w", raft.ErrRaftShutdown)
	}
	return f.state.read(f.group.fleet.opts.Read, query), nil
}

func (f *markedFSM) close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.isClosed = true
	if err := sim.CloseFSM(f.state.FSM); err != nil {
		f.group.fleet.fail(failedCall, "Close of the FSM of %s on %s: %v", f.group, f.server, err)
	}
}
