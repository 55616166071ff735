package raft

import (
	"errors"
	"fmt"
	"io"
	"slices"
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

// followRenames adds the new IDs of renamed snapshots to the record of those that the FSM has not
// restored. A listed snapshot counts as renamed if the record has a renamable one with the same
// last entry. The FSM's refusal passes to the new ID only if the refused ID is no longer listed.
// Otherwise the two are different snapshots, and the new one may be good.
func (u *snapshotRecord) followRenames(listed []*SnapshotMeta) {
	for _, meta := range listed {
		former := slices.DeleteFunc(u.items.renamableIDsAt(lastEntryOf(meta)), func(old string) bool {
			return hasSnapshotID(listed, old) && u.items.isRefused(old)
		})
		if len(former) == 0 || u.has(meta) {
			continue
		}
		u.items = append(u.items, unrestoredItem(meta.ID))
		if u.items.isRefused(former[len(former)-1]) {
			u.items = append(u.items, refusedItem(meta.ID))
		}
	}
}

// dropItemsAfterRecovery drops the recorded refusals and failures of Persist that a recovery's
// snapshot could inherit from another with the same last entry. An empty log is the sign of a
// recovery: the RecoverCluster of hashicorp/raft or of an older release empties the log, but does
// not update this record.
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

// startupSnapshotStore wraps the SnapshotStore while a starting node restores the snapshot that
// target describes. Open finds that snapshot even if the store is busy or has renamed it.
type startupSnapshotStore struct {
	SnapshotStore
	unfinished *unfinishedSnapshots
	record     snapshotRecord // lists the stored snapshots that the FSM has not restored
	target     *SnapshotMeta
}

// Open opens a snapshot, under its new ID if the store has renamed it. If the FSM has not restored
// the snapshot yet, Open retries as often as a running node does. It then also tries the other IDs
// that are recorded for the same last entry, since a store need not list all that it has.
func (s startupSnapshotStore) Open(snapshot string) (meta *SnapshotMeta, state io.ReadCloser, err error) {
	id := lastEntryOf(s.target)
	retryWhileBusy(nil, func() bool {
		meta, state, err = s.unfinished.openEvenIfRenamed(openSnapshot, s.SnapshotStore, id, snapshot)
		if err == nil || !s.record.has(s.target) {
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
