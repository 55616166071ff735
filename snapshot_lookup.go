package raft

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/hashicorp/raft/internal/node/calls"
)

// This file finds a snapshot again in a custom store. Such a store may merge its snapshots in the
// background. List and Open may fail meanwhile, and the result may have a new ID.
//
// The last entry alone does not identify a snapshot, because other stores list the FSM's live
// state. Their list shows a received snapshot's last entry only once the FSM has restored it. So
// the node lists the store between closing the sink and the restore. If the entry shows already, or
// the store does not answer, or it does not open the sink's ID, the unrestored record gets a
// renamableItem. Only then does another ID with that entry stand for the snapshot.

// hasSnapshotID reports whether one of the listed snapshots has the given ID.
func hasSnapshotID(listed []*SnapshotMeta, snapshot string) bool {
	return slices.ContainsFunc(listed, func(meta *SnapshotMeta) bool { return meta.ID == snapshot })
}

// snapshotsEndingAt returns those of the listed snapshots whose last entry is id.
func snapshotsEndingAt(listed []*SnapshotMeta, id entryID) []*SnapshotMeta {
	return slices.DeleteFunc(slices.Clone(listed), func(meta *SnapshotMeta) bool { return lastEntryOf(meta) != id })
}

// followRenames runs at a start. The record u names the snapshots that were stored, but that the
// FSM has not restored. Without it, the node could assume that an FSM with its own storage already
// has their state, or could restore a snapshot that the FSM has refused.
//
// A custom store may have given such a snapshot a new ID since. followRenames recognizes the
// snapshot in listed by its last entry, and adds the new ID to the record. If the FSM has refused
// the snapshot under the old ID, the new ID is recorded as refused too.
func (u *snapshotRecord) followRenames(listed []*SnapshotMeta) {
	for _, meta := range listed {
		// former holds the IDs that meta may have had. A refused ID that is still listed is left
		// out: that is a different snapshot, and meta may be good.
		former := slices.DeleteFunc(u.items.renamableIDsAt(lastEntryOf(meta)), func(old string) bool {
			return hasSnapshotID(listed, old) && u.items.isRefused(old)
		})
		if len(former) == 0 || u.has(meta) {
			continue
		}
		u.items = append(u.items, unrestoredItem(meta.ID))
		// The last ID was recorded most recently, so it has the latest verdict of the FSM.
		if u.items.isRefused(former[len(former)-1]) {
			u.items = append(u.items, refusedItem(meta.ID))
		}
	}
}

// dropItemsAfterRecovery keeps a start from rejecting the good snapshot that RecoverCluster has
// written. That snapshot may have the same last entry as an earlier, bad one, and two kinds of
// recorded facts would then apply to it by mistake:
//
//   - The FSM has refused to restore a snapshot whose ID the store no longer lists. The new
//     snapshot would be taken for that one under a new ID. An ID that is still listed causes no
//     such mistake.
//   - FSMSnapshot.Persist has failed, and that is recorded for all snapshots with this last entry.
//
// Both are dropped if the log is empty, which is the sign of a recovery: the RecoverCluster of
// hashicorp/raft or of an older release empties the log, but does not update this record.
func (u *snapshotRecord) dropItemsAfterRecovery(listed []*SnapshotMeta, logs LogStore) {
	isInherited := func(item recordItem) bool {
		return item.kind == kindRefused && !hasSnapshotID(listed, item.snapshot) || item.kind == kindFailedAtEntry
	}
	if !slices.ContainsFunc(u.items, isInherited) {
		return
	}
	if last, err := logs.LastIndex(); err == nil && last == 0 {
		u.items = u.items.without(isInherited)
	}
}

// retryWhileBusy repeats call for as long as call reports that the snapshot store may be busy, at
// most maxReopens times. It blocks for a pause that doubles each time, and gives up when stopping
// is closed.
func retryWhileBusy(stopping <-chan struct{}, call func() (isBusy bool)) {
	for i := 0; call() && i < maxReopens; i++ {
		if sleepUnlessClosed(firstReopenDelay<<i, nil, stopping) != nil {
			return
		}
	}
}

// listWithRetries lists a store's snapshots, and tries again for a while after an error, because a
// store may fail while it merges snapshots.
func listWithRetries(snaps SnapshotStore, stopping <-chan struct{}) (listed []*SnapshotMeta, err error) {
	retryWhileBusy(stopping, func() bool {
		listed, err = listSnapshots(snaps)
		return err != nil
	})
	return listed, err
}

// openFunc opens the snapshot with the given ID in a store. It is openSnapshot or openStream.
type openFunc func(SnapshotStore, string) (*SnapshotMeta, io.ReadCloser, error)

// openEvenIfRenamed opens the snapshot with the given ID, whose last entry is id. If the store no
// longer lists that ID, it may have renamed the snapshot, so openEvenIfRenamed opens another
// complete snapshot with that last entry. The error is an unopenedError if the store may still have
// the snapshot.
func (u *unfinishedSnapshots) openEvenIfRenamed(open openFunc, snaps SnapshotStore, id entryID, snapshot string) (*SnapshotMeta, io.ReadCloser, error) {
	meta, state, err := open(snaps, snapshot)
	if err == nil {
		return meta, state, nil
	}
	listed, listErr := listSnapshots(snaps)
	if listErr != nil || hasSnapshotID(listed, snapshot) {
		return nil, nil, unopenedError{err}
	}
	renamed := u.filterComplete(snapshotsEndingAt(listed, id))
	if len(renamed) == 0 {
		return nil, nil, err
	}
	if meta, state, err = open(snaps, renamed[0].ID); err != nil {
		return nil, nil, unopenedError{err}
	}
	return meta, state, nil
}

// openWithRetries opens the snapshot that ends at id for a caller of the API. It waits for a custom
// store that may be busy. It finds the snapshot even if the store has given it a new ID.
func (s *shared) openWithRetries(id entryID, snapshot string) (meta *SnapshotMeta, state io.ReadCloser, err error) {
	retryWhileBusy(s.stopping, func() bool {
		meta, state, err = s.fsm.unfinishedSnapshots.openEvenIfRenamed(openSnapshot, s.snaps, id, snapshot)
		// An unopenedError means that the store may still have the snapshot.
		var unopened unopenedError
		if !errors.As(err, &unopened) {
			return false
		}
		err = unopened.error
		return !isBuiltinStore(s.snaps)
	})
	return meta, state, err
}

// openTracked calls open, which opens a snapshot for a peer or a backup, so that Shutdown knows of it.
// A shutdown closes a snapshot of the service's own store, since the service may close that next.
func (s *shared) openTracked(open func() (*SnapshotMeta, io.ReadCloser, error)) (meta *SnapshotMeta, state io.ReadCloser, err error) {
	err = ErrRaftShutdown
	s.serviceCalls.Do(calls.Read, func() {
		if meta, state, err = open(); err == nil && !isBuiltinStore(s.snaps) {
			state = s.serviceCalls.Stream(state, s.stopping, ErrRaftShutdown)
		}
	})
	return meta, state, err
}

// untracked wraps the source of a snapshot that a worker writes, so that a stalled source is no error
// of Shutdown. An open sink of the service's own store still is one, because it must be cancelled.
func (s *shared) untracked(source io.Reader) io.Reader {
	if !isBuiltinStore(s.snaps) {
		return source
	}
	return s.serviceCalls.Apart(calls.SnapshotWrite, source)
}

// isBuiltinStore reports whether a store is one of this package, without a wrapper.
func isBuiltinStore(snaps SnapshotStore) bool {
	switch snaps.(type) {
	case *FileSnapshotStore, *InmemSnapshotStore:
		return true
	default:
		return false
	}
}

// checkLastEntry returns an error if a store has opened another snapshot than the one that ends at
// id. Some stores give every snapshot the same ID.
func checkLastEntry(opened *SnapshotMeta, id entryID) error {
	if opened.Index != 0 && opened.Index != id.index {
		return fmt.Errorf("the store has replaced the snapshot of entry %v with one of entry %v", id, lastEntryOf(opened))
	}
	return nil
}

// startupSnapshotStore wraps the SnapshotStore while a starting node restores its FSM from a
// snapshot. A custom store may combine its snapshots in the background. The store's Open may fail
// meanwhile, and the snapshot may have a new ID afterwards. So if target does not open, the wrapper
// looks for a snapshot with the same last entry.
type startupSnapshotStore struct {
	SnapshotStore

	// unfinished knows the snapshots that may lack data, because their Persist has not succeeded.
	// The search for target's new ID skips them.
	unfinished *unfinishedSnapshots

	// record names the snapshots that were stored, but not yet restored, when the server stopped.
	// If target is one of them, Open retries after a failure. A leader may have sent target twice,
	// so record may name a second copy under another ID. Open tries such copies too.
	record snapshotRecord

	target *SnapshotMeta // the snapshot to restore, as the store has listed it
}

// Open opens s.target, whose listed ID the caller passes as snapshot. A custom store may have
// merged that snapshot with others since, and given the result a new ID. Open then finds the
// snapshot by its last entry.
//
// Open tries harder for a snapshot that was stored, but not yet restored, when the server stopped.
// It retries as often as a running node does. It also tries the other IDs under which a snapshot
// with that last entry was stored, for instance by a repeated transfer, since a store need not list
// all that it has.
func (s startupSnapshotStore) Open(snapshot string) (meta *SnapshotMeta, state io.ReadCloser, err error) {
	id, isUnrestored := lastEntryOf(s.target), s.record.has(s.target)
	retryWhileBusy(nil, func() bool {
		meta, state, err = s.unfinished.openEvenIfRenamed(openSnapshot, s.SnapshotStore, id, snapshot)
		if err == nil || !isUnrestored {
			return false
		}
		for _, recorded := range slices.DeleteFunc(s.record.items.renamableIDsAt(id), func(other string) bool { return other == snapshot }) {
			if m, rc, openErr := openSnapshot(s.SnapshotStore, recorded); openErr == nil {
				meta, state, err = m, rc, nil
				return false
			}
		}
		return true
	})
	return meta, state, err
}
