package hashi

import (
	"io"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/bench/compare/load"
)

// This file records a node's snapshots as its FSM sees them, so that the record is the same for
// every library.

// A journal describes the snapshots of a node since its process began.
type journal struct {
	Taken     []takenSnapshot
	Restored  []uint64 // Each restored snapshot covered this many commands.
	IsWriting bool     // Persist is running.

	// This is the size of all snapshots so far: those that were taken, restored or abandoned.
	Bytes int64
}

// A takenSnapshot is a snapshot that a node has taken of its own FSM and stored.
type takenSnapshot struct {
	Commands uint64        // The snapshot covers this many commands.
	Bytes    int64         // This was the value of journal.Bytes once the snapshot was stored.
	Took     time.Duration // Persist took this long, including the closing of the sink.
}

// periods returns the number of whole periods from one taken snapshot to the next.
func (j journal) periods() int { return max(len(j.Taken)-1, 0) }

// bytesPerCommand returns the bytes of snapshots for each command in the whole periods, of which
// there must be one at least. The first snapshot only begins a period, and is not counted.
func (j journal) bytesPerCommand() float64 {
	first, last := j.Taken[0], j.Taken[len(j.Taken)-1]
	return float64(last.Bytes-first.Bytes) / float64(last.Commands-first.Commands)
}

// restoredBeyond returns how many of the restored snapshots cover more than the given number of
// commands.
func (j journal) restoredBeyond(commands uint64) (n int) {
	for _, covered := range j.Restored {
		if covered > commands {
			n++
		}
	}
	return n
}

// A journaledFSM is a largeFSM that keeps a journal. It generates the bytes of its state from one
// small block, so the memory of its process is that of the library.
type journaledFSM struct {
	largeFSM

	mu      sync.Mutex
	journal journal
}

func newJournaledFSM(m *load.Machine, size int) *journaledFSM {
	return &journaledFSM{largeFSM: newLargeFSM(m, size, min(size, 1<<20))}
}

func (f *journaledFSM) edit(change func(*journal)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(&f.journal)
}

// read returns a copy of the journal.
func (f *journaledFSM) read() journal {
	f.mu.Lock()
	defer f.mu.Unlock()
	j := f.journal
	j.Taken, j.Restored = slices.Clone(j.Taken), slices.Clone(j.Restored)
	return j
}

func (f *journaledFSM) Snapshot() (raft.FSMSnapshot, error) {
	return journaledSnapshot{f.snapshot(), f}, nil
}

// Restore records the snapshot before the machine shows its state. A node that has caught up thus
// has a complete journal.
func (f *journaledFSM) Restore(r io.ReadCloser) error {
	state, err := f.readSnapshot(r)
	if err != nil {
		return err
	}
	f.edit(func(j *journal) {
		j.Restored = append(j.Restored, state.Count)
		j.Bytes += int64(f.size)
	})
	f.Machine.Restore(state)
	return nil
}

type journaledSnapshot struct {
	largeSnapshot
	fsm *journaledFSM
}

func (s journaledSnapshot) Persist(sink raft.SnapshotSink) error {
	s.fsm.edit(func(j *journal) { j.IsWriting = true })
	start, counted := time.Now(), &countingSink{SnapshotSink: sink}
	err := s.largeSnapshot.Persist(counted)
	s.fsm.edit(func(j *journal) {
		j.IsWriting = false
		j.Bytes += counted.bytes
		if err == nil {
			j.Taken = append(j.Taken, takenSnapshot{s.state.Count, j.Bytes, time.Since(start)})
		}
	})
	return err
}

type countingSink struct {
	raft.SnapshotSink
	bytes int64
}

func (s *countingSink) Write(p []byte) (int, error) {
	n, err := s.SnapshotSink.Write(p)
	s.bytes += int64(n)
	return n, err
}
