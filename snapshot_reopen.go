package raft

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"time"
)

// This file handles a stored snapshot that can't be opened for a restore. A store may be busy for a
// moment, for instance while it removes older snapshots, so the restore stays pending and is tried
// again. A pending restore keeps the FSM from applying entries, and the node from campaigning.
//
// After maxReopens attempts the restore fails, and the library's own stores remove the snapshot. A
// custom store can't remove a leader's snapshot and lists it first. That store may add the FSM's
// next increment to the snapshot, or may have replaced the FSM's files with it, so the FSM must not
// go on from its old state. The restore then stalls: it stays pending, the node asks the leader for
// another snapshot, and the node tries the stored one every restoreRetry.

// The pause before a snapshot is opened again begins at firstReopen and doubles maxReopens times,
// which adds up to 2.5 seconds.
const (
	firstReopen = 10 * time.Millisecond
	maxReopens  = 8
)

// unopenedError is the failure to open a snapshot that the store may still have.
type unopenedError struct{ error }

func (e unopenedError) Unwrap() error { return e.error }

// openFailure returns the error of a restore whose snapshot could not be opened.
func openFailure(snaps SnapshotStore, id string, err error) error {
	err = fmt.Errorf("failed to open snapshot %v: %w", id, err)
	list, listErr := listSnapshots(snaps)
	if listErr != nil || slices.ContainsFunc(list, func(meta *SnapshotMeta) bool { return meta.ID == id }) {
		return unopenedError{err}
	}
	return err
}

// reopen keeps a failed restore pending if its snapshot could not be opened and is to be tried
// again. It reports whether it has done so.
func (n *node) reopen(job *restoreJob, err error) bool {
	w := &n.work
	if w.restore != job || n.state == Shutdown || !errors.As(err, new(unopenedError)) {
		return false
	}
	if !job.isStalled && job.reopens < maxReopens {
		job.begun, w.retryAt = false, n.now.Add(firstReopen<<job.reopens)
		job.reopens++
		return true
	}
	if !job.staysListed {
		return false
	}
	w.markBroken(err)
	n.note.restoreFailed(job.id, err)
	w.restore, w.retryAt = n.restoreAgain(job), n.now.Add(restoreRetry)
	w.restore.isStalled, w.restore.staysListed = true, true
	job.done(err)
	return true
}

// givesWayTo reports whether a leader's snapshot that ends at id may replace this pending restore,
// although its index is not higher. The store must list the new snapshot first.
func (job *restoreJob) givesWayTo(id entryID) bool {
	return job.isStalled && (id == job.id || !job.begun && id.atLeast(job.id))
}

// reopeningSnapshots is the store of a node that starts. Its Open tries as often as a running node
// does, and blocks meanwhile.
type reopeningSnapshots struct{ SnapshotStore }

func (s reopeningSnapshots) Open(id string) (*SnapshotMeta, io.ReadCloser, error) {
	for reopens := 0; ; reopens++ {
		meta, state, err := s.SnapshotStore.Open(id)
		if err == nil || reopens == maxReopens {
			return meta, state, err
		}
		time.Sleep(firstReopen << reopens)
	}
}
