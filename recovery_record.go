package raft

import (
	"fmt"
	"slices"
)

// This file corrects the snapshotRecord during a recovery, so that the next start uses the
// recovery's result.
//
// A recovery passes over a snapshot that it can't open or restore, if the log has not been reset to
// that snapshot yet. The next start would try it again, perhaps with success, and come up with the
// old members. So the recovery records such a snapshot as refused.

// canOverruleRecovery reports whether the record has facts by which a start might choose another
// snapshot than the recovery's.
func (u *snapshotRecord) canOverruleRecovery() bool { return len(u.items) > 0 }

// recordRecovery stores that the log continues the recovery's snapshot, which ends at last.
func recordRecovery(stable StableStore, snaps SnapshotStore, snapshot string, last entryID, history historyRecord) error {
	record, err := loadSnapshotRecord(stable)
	if err != nil {
		return err
	}
	if record.canOverruleRecovery() {
		listed, err := listSnapshots(snaps)
		if err != nil {
			return fmt.Errorf("failed to list snapshots: %w", err)
		}
		rivals := snapshotsAheadOf(listed, last)
		if len(rivals) > 0 && len(snapshotsEndingAt(listed, last)) == 0 {
			return fmt.Errorf("the snapshot store does not list it, but %s, which the recovery could not use: "+
				"remove that one from the store, and repeat the recovery", rivals[0].ID)
		}
		record.items = record.items.withRecovered(last, snapshot).withRefusals(rivals)
	}
	record.base, record.history = snapshot, history
	return record.save(stable)
}

// correctForRecoveryInLog stores that a recovery without an FSM goes on from the snapshot with the
// ID base, which is empty if there is none.
func (u *snapshotRecord) correctForRecoveryInLog(stable StableStore, snaps SnapshotStore, logs LogStore, base string) error {
	if !u.canOverruleRecovery() {
		return nil
	}
	listed, err := listSnapshots(snaps)
	if err != nil {
		return fmt.Errorf("failed to list snapshots: %w", err)
	}
	var baseEnd entryID
	if i := slices.IndexFunc(listed, func(meta *SnapshotMeta) bool { return meta.ID == base }); i >= 0 {
		baseEnd = lastEntryOf(listed[i])
	}
	stored := slices.Clone(u.items)
	u.dropItemsAfterRecovery(listed, logs) // the next start won't, because the log is no longer empty
	u.followRenames(listed)
	// A restored snapshot does no harm, since the log and the new entry follow it too.
	isRestored := func(meta *SnapshotMeta) bool { return !u.has(meta) }
	u.items = u.items.withRefusals(slices.DeleteFunc(snapshotsAheadOf(listed, baseEnd), isRestored))
	if slices.Equal(u.items, stored) {
		return nil
	}
	return u.save(stable)
}

// snapshotsAheadOf returns the listed snapshots that a store may list before one that ends at id.
// Some stores sort by term, and others by index.
func snapshotsAheadOf(listed []*SnapshotMeta, id entryID) []*SnapshotMeta {
	return slices.DeleteFunc(slices.Clone(listed), func(meta *SnapshotMeta) bool { return meta.Index <= id.index && meta.Term <= id.term })
}

// withRecovered returns the items without those that a start could apply to a recovery's snapshot,
// which ends at last. Earlier snapshots may have had the same last entry, or the same ID.
func (r recordItems) withRecovered(last entryID, snapshot string) recordItems {
	return r.withoutFailure(last, snapshot).withoutCopies(last, snapshot).without(func(item recordItem) bool {
		return item == closingItem(last) || item == unrestoredItem(snapshot) || item == refusedItem(snapshot)
	})
}

// withRefusals returns the items, and those that record the given snapshots as refused.
func (r recordItems) withRefusals(snapshots []*SnapshotMeta) recordItems {
	for _, meta := range snapshots {
		r = r.with(refusalItems(meta))
	}
	return r
}
