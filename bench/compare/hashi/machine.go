package hashi

import (
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/bench/compare/load"
)

// An fsm adapts a [load.Machine] to [raft.FSM]. It takes no snapshots, and can restore only the
// snapshots that [seed.writeSnapshot] writes.
type fsm struct{ *load.Machine }

// NewFSM returns an FSM that applies its commands to m.
func NewFSM(m *load.Machine) raft.FSM { return fsm{m} }

func (f fsm) Apply(l *raft.Log) any { return f.Machine.Apply(l.Data) }

func (f fsm) Snapshot() (raft.FSMSnapshot, error) {
	return nil, errors.New("the benchmark's FSM takes no snapshots")
}

// Restore applies each piece of the snapshot as a command, so that the machine's state shows
// whether the whole snapshot has arrived.
func (f fsm) Restore(r io.ReadCloser) error {
	defer r.Close()
	f.Machine.Restore(load.State{})
	for buf := make([]byte, snapshotPiece); ; {
		n, err := io.ReadFull(r, buf)
		if n > 0 {
			f.Machine.Apply(buf[:n])
		}
		switch {
		case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
			return nil
		case err != nil:
			return fmt.Errorf("reading the snapshot: %w", err)
		}
	}
}
