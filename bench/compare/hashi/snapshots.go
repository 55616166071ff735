package hashi

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/bench/compare/load"
)

// This file gives the nodes a large state, and makes them take snapshots under load.

// A largeFSM is an fsm whose snapshots hold the machine's state and many more bytes. Those bytes
// never change, like the pages of a copy-on-write database, so taking a snapshot costs the FSM
// nothing.
type largeFSM struct {
	fsm
	bulk []byte
}

func newLargeFSM(m *load.Machine, size int) largeFSM {
	bulk := make([]byte, size)
	// Random bytes keep a disk or file system from compressing the data.
	rand.New(rand.NewSource(1)).Read(bulk)
	return largeFSM{fsm{m}, bulk}
}

func (f largeFSM) Snapshot() (raft.FSMSnapshot, error) { return largeSnapshot{f.State(), f.bulk}, nil }

func (f largeFSM) Restore(r io.ReadCloser) error {
	defer r.Close()
	var state load.State
	if err := binary.Read(r, binary.BigEndian, &state); err != nil {
		return err
	}
	f.Machine.Restore(state)
	_, err := io.CopyN(io.Discard, r, int64(len(f.bulk)))
	return err
}

type largeSnapshot struct {
	state load.State
	bulk  []byte
}

func (s largeSnapshot) Persist(sink raft.SnapshotSink) error {
	err := binary.Write(sink, binary.BigEndian, s.state)
	for piece := range slices.Chunk(s.bulk, snapshotPiece) {
		if err == nil {
			_, err = sink.Write(piece)
		}
	}
	if err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (largeSnapshot) Release() {}

// A snapshotter makes a node take snapshots at a fixed interval. Each snapshot also compacts the
// log.
type snapshotter struct {
	stopping, stopped chan struct{}

	// Read these fields only after stopped is closed.
	taken int
	err   error
}

// startSnapshots begins to take a snapshot every n.Snapshots. The nodes take turns, as they share a
// disk.
func (n *node) startSnapshots() *snapshotter {
	s := &snapshotter{stopping: make(chan struct{}), stopped: make(chan struct{})}
	turn := time.Duration(slices.Index(n.Seed.Servers, n.Server) + 1)
	next := time.Now().Add(n.Snapshots * turn / time.Duration(len(n.Seed.Servers)))
	go func() {
		defer close(s.stopped)
		for ; s.err == nil; next = next.Add(n.Snapshots) {
			select {
			case <-s.stopping:
				return
			case <-time.After(time.Until(next)):
			}
			if n.machine.Count() == 0 {
				continue // The load has not begun.
			}
			switch err := n.raft.Snapshot().Error(); {
			case err == nil:
				s.taken++
			case !errors.Is(err, raft.ErrNothingNewToSnapshot):
				s.err = fmt.Errorf("a snapshot of node %s: %w", n.Server.ID, err)
			}
		}
	}()
	return s
}

// stop waits for the snapshot in progress, and returns the error of a snapshot that has failed. s
// may be nil.
func (s *snapshotter) stop() error {
	if s == nil {
		return nil
	}
	close(s.stopping)
	<-s.stopped
	return s.err
}
