package raft

import (
	"fmt"
	"slices"
)

// This file corrects the snapshotRecord during a recovery, so that the next start uses the
// recovery's result.
//
// A recovery passes over a snapshot that it can't list, open or restore, if the log has not been
// reset to that snapshot yet. The next start would try it again, perhaps with success, and come up
// with the old members. So the recovery records such a snapshot as refused.

// correctForRecovery stores that the log continues the recovery's snapshot, which ends at last. It
// fails only if the old record could make a start choose another snapshot. Otherwise that start
// merely logs that entries were lost.
func (u *snapshotRecord) correctForRecovery(stable StableStore, snaps SnapshotStore, snapshot string, last entryID, history historyRecord) error {
	hasItems, hasBase := len(u.items) > 0, u.base != "" // a store that rejects the key has neither
	listed, err := listSnapshots(snaps)
	if err != nil && hasItems {
		return fmt.Errorf("failed to list snapshots: %w", err)
	}
	ahead := snapshotsAheadOf(listed, last)
	mayMislead := hasItems || hasBase && (err != nil || len(ahead) > 0)
	if hasItems {
		if len(ahead) > 0 && len(snapshotsEndingAt(listed, last)) == 0 {
			return fmt.Errorf("the snapshot store does not list it, but %s, which the recovery could not use: "+
				"remove that one from the store, and repeat the recovery", ahead[0].ID)
		}
		u.items = u.items.withRecovered(last, snapshot)
		u.refuseAheadOf(last, withDamaged(listed, snaps))
	}
	u.base, u.history = snapshot, history
	if err := u.save(stable); mayMislead {
		return err
	}
	return nil
}

// correctForRecoveryInLog stores that a recovery without an FSM goes on from the snapshot with the
// ID base, which is empty if there is none.
func (u *snapshotRecord) correctForRecoveryInLog(stable StableStore, snaps SnapshotStore, logs LogStore, base string) error {
	if len(u.items) == 0 {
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
	all, stored := withDamaged(listed, snaps), slices.Clone(u.items)
	u.dropItemsAfterRecovery(all, logs) // the next start won't, because the log is no longer empty
	u.refuseAheadOf(baseEnd, all)
	if slices.Equal(u.items, stored) {
		return nil
	}
	return u.save(stable)
}

// refuseAheadOf records each unrestored snapshot as refused that a start might prefer to the one
// that ends at chosen. known are the snapshots that the store shows; it may hide others for a while.
func (u *snapshotRecord) refuseAheadOf(chosen entryID, known []*SnapshotMeta) {
	u.followRenames(known)
	for _, item := range u.items {
		isHidden := item.kind == kindUnrestored && !hasSnapshotID(known, item.snapshot)
		if isHidden && !u.items.has(renamableItem(chosen, item.snapshot)) {
			u.items = u.items.with(recordItems{refusedItem(item.snapshot)})
		}
	}
	u.items = u.items.with(u.refusalsOfUnrestored(snapshotsAheadOf(known, chosen)))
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
