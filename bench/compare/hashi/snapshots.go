package hashi

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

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
	turn := time.Duration(slices.Index(n.Servers, n.Server) + 1)
	next := time.Now().Add(n.Snapshots * turn / time.Duration(len(n.Servers)))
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
