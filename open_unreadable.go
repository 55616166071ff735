package raft

import (
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/raft/internal/vfs"
)

// This file keeps a start or a recovery from taking a snapshot that can't be read for lost data.
// Both skip such a snapshot, and succeed if an older snapshot and the log have the same data.

// watchedSnapshots is a SnapshotStore that remembers a failure to read a snapshot.
type watchedSnapshots struct {
	SnapshotStore
	failure error // the first error of Open that says nothing about the snapshot's data
}

func (s *watchedSnapshots) Open(id string) (*SnapshotMeta, io.ReadCloser, error) {
	meta, state, err := s.SnapshotStore.Open(id)
	if s.failure == nil && vfs.IsUnreadable(err) {
		s.failure = fmt.Errorf("snapshot %s can't be read: %w", id, err)
	}
	return meta, state, err
}

// explain replaces an error about missing data by the failure to read a snapshot, if there was
// one, because that snapshot may have the data. It returns any other error unchanged.
func (s *watchedSnapshots) explain(err error) error {
	if !isNotFound(err) && !errors.Is(err, errLogGap) && !errors.Is(err, errOnlyCopy) && !errors.Is(err, errBaseRemoved) {
		return err
	}
	failure := s.failure
	if store, ok := s.SnapshotStore.(skipReporter); ok && failure == nil {
		failure = store.unreadable()
	}
	if failure == nil {
		return err
	}
	return fmt.Errorf("%w; %s", failure, vfs.UnreadableAdvice(failure))
}
