package hashi

import (
	"encoding/binary"
	"errors"
	"io"
	"math/rand"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/bench/compare/load"
)

// An fsm adapts a [load.Machine] to [raft.FSM]. Its snapshots hold the machine's state, and may
// hold many more bytes. Those bytes never change, like the pages of a copy-on-write database, so
// taking a snapshot costs the FSM nothing.
type fsm struct {
	*load.Machine
	size int    // A snapshot has this many bytes after the machine's state.
	bulk []byte // These bytes are repeated to reach the size.
}

// NewFSM returns an FSM that applies its commands to m, and has size bytes of further state.
func NewFSM(m *load.Machine, size int) raft.FSM {
	bulk := make([]byte, min(size, 256<<20))
	// Random bytes keep a disk or file system from compressing the data.
	rand.New(rand.NewSource(1)).Read(bulk)
	return fsm{m, size, bulk}
}

func (f fsm) Apply(l *raft.Log) any { return f.Machine.Apply(l.Data) }

func (f fsm) Snapshot() (raft.FSMSnapshot, error) { return snapshot{f.State(), f.size, f.bulk}, nil }

func (f fsm) Restore(r io.ReadCloser) error {
	defer r.Close()
	var state load.State
	if err := binary.Read(r, binary.BigEndian, &state); err != nil {
		return err
	}
	if _, err := io.CopyN(io.Discard, r, int64(f.size)); err != nil {
		return err
	}
	f.Machine.Restore(state)
	return nil
}

type snapshot struct {
	state load.State
	size  int
	bulk  []byte
}

func (s snapshot) Persist(sink raft.SnapshotSink) error {
	err := binary.Write(sink, binary.BigEndian, s.state)
	for written := 0; err == nil && written < s.size; {
		rest := s.bulk[written%len(s.bulk):]
		piece := rest[:min(len(rest), 64<<10, s.size-written)]
		_, err = sink.Write(piece)
		written += len(piece)
	}
	if err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (snapshot) Release() {}
