package raft

import "slices"

// logBase knows the stored snapshot that the log continues, and those that the FSM has not
// restored. It keeps both in the snapshotRecord.
type logBase struct {
	log    *raftLog
	writer *writer

	// The other parts of the snapshotRecord.
	unfinished *unfinishedSnapshots
	history    *historyRecord

	id         string      // the ID of the snapshot that the log continues; empty if none
	unrestored recordItems // the items about stored snapshots that the FSM has not restored
}

// maxUnrestored limits the items for snapshots that are not restored, of which each has up to
// three. No store retains that many snapshots.
const maxUnrestored = 64

func (b *logBase) items() recordItems {
	return slices.Concat(b.unrestored, b.unfinished.failureItems())
}

// save queues the record for writing.
func (b *logBase) save() {
	b.unrestored = b.unrestored[max(0, len(b.unrestored)-maxUnrestored):]
	b.writer.setSnapshotRecord(snapshotRecord{b.id, b.items(), *b.history})
}

func (b *logBase) addItem(item recordItem)    { b.replaceItem(noItem, item) }
func (b *logBase) removeItem(item recordItem) { b.replaceItem(item, noItem) }

func (b *logBase) replaceItem(old, item recordItem) {
	b.unrestored = b.unrestored.replacing(old, item)
	b.save()
}

// keepRefusals remembers, at a start, snapshots that the FSM has refused.
func (b *logBase) keepRefusals(items recordItems) { b.unrestored = append(b.unrestored, items...) }

// startFrom begins the log after the snapshot that a start has chosen.
func (b *logBase) startFrom(meta *SnapshotMeta) {
	b.id = meta.ID
	b.log.reset(lastEntryOf(meta))
}

// adoptTaken makes a snapshot of this server's FSM the base, unless the log has moved on. It
// reports whether it has.
func (b *logBase) adoptTaken(e snapshotTakenEvent) bool {
	before := len(b.unrestored)
	if b.unrestored = b.unrestored.withoutCopies(e.id, e.snapshot); e.hasEdited || len(b.unrestored) < before {
		b.save()
	}
	// An equal index counts, because the store may keep only the newer snapshot.
	if e.id.index < b.log.snapshotEnd.index || !b.log.contains(e.id) {
		return false
	}
	b.id = e.snapshot
	b.log.moveSnapshotEnd(e.id)
	return true
}

// adoptRestored makes a snapshot that the FSM has restored the base. Later entries are kept only if
// the log contains the snapshot's last entry. Otherwise they may be a deposed leader's, and the
// whole log is dropped (R10).
func (b *logBase) adoptRestored(id entryID, snapshot string) (keepsEntries bool) {
	b.id, b.unrestored = snapshot, b.unrestored.withoutCopies(id, snapshot)
	b.removeItem(unrestoredItem(snapshot))
	if b.log.contains(id) {
		b.log.moveSnapshotEnd(id)
		return true
	}
	b.log.reset(id)
	b.writer.resetTo(id)
	return false
}

// recordClosed records a snapshot from a leader or a user under its final ID. applied is the FSM's
// applied index.
func (b *logBase) recordClosed(e snapshotClosedEvent, applied uint64) {
	// If the FSM is at that entry, the list may show its live state.
	if e.mayBeListed && e.id.index != applied && e.id != b.log.snapshotEnd {
		b.addItem(renamableItem(e.id, e.snapshot))
	}
	if e.err == nil {
		b.unfinished.forgetFailure(e.id, e.snapshot)
		b.replaceItem(closingItem(e.id), unrestoredItem(e.snapshot))
		return
	}
	if e.mayBeListed && e.snapshot != b.id { // the node goes on without the snapshot
		b.addItem(unrestoredItem(e.snapshot))
		b.addItem(refusedItem(e.snapshot))
	}
	b.removeItem(closingItem(e.id))
}

// recordRefused records that the FSM has refused a snapshot that it had never restored.
func (b *logBase) recordRefused(snapshot string) {
	if b.unrestored.has(unrestoredItem(snapshot)) && snapshot != b.id {
		b.addItem(refusedItem(snapshot))
	}
}
