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
	size int    // A snapshot has this many bytes after the machine's state.
	bulk []byte // These bytes are repeated to reach the size.
}

// newLargeFSM returns an FSM with a state of size bytes, of which it keeps inMemory.
func newLargeFSM(m *load.Machine, size, inMemory int) largeFSM {
	bulk := make([]byte, inMemory)
	// Random bytes keep a disk or file system from compressing the data.
	rand.New(rand.NewSource(1)).Read(bulk)
	return largeFSM{fsm{m}, size, bulk}
}

func (f largeFSM) Snapshot() (raft.FSMSnapshot, error) { return f.snapshot(), nil }

func (f largeFSM) snapshot() largeSnapshot { return largeSnapshot{f.State(), f.size, f.bulk} }

func (f largeFSM) Restore(r io.ReadCloser) error {
	state, err := f.readSnapshot(r)
	if err == nil {
		f.Machine.Restore(state)
	}
	return err
}

// readSnapshot reads a whole snapshot, closes r, and returns the machine's state in the snapshot.
func (f largeFSM) readSnapshot(r io.ReadCloser) (state load.State, err error) {
	defer r.Close()
	if err := binary.Read(r, binary.BigEndian, &state); err != nil {
		return state, err
	}
	_, err = io.CopyN(io.Discard, r, int64(f.size))
	return state, err
}

type largeSnapshot struct {
	state load.State
	size  int
	bulk  []byte
}

func (s largeSnapshot) Persist(sink raft.SnapshotSink) error {
	err := binary.Write(sink, binary.BigEndian, s.state)
	for written := 0; err == nil && written < s.size; {
		rest := s.bulk[written%len(s.bulk):]
		piece := rest[:min(len(rest), snapshotPiece, s.size-written)]
		_, err = sink.Write(piece)
		written += len(piece)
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
