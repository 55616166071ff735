package raft

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"slices"
	"sync"
)

// This file keeps a snapshot from counting until its Persist has succeeded. Closing the sink
// proves nothing, because Persist often begins with "defer sink.Close()". Persist gets the store's
// own sink, whose Close makes the snapshot durable and lists it, so the snapshot is unfinished from
// then until Persist returns nil. An unfinished snapshot is neither sent nor restored.
//
// The library's own stores flag such a snapshot and keep the older ones. They remove the snapshot
// if Persist fails or panics. After a crash the flag remains, and the snapshot may be complete or
// not. The next start uses that snapshot only if the older one and the log do not have the same
// data.
//
// A custom store can do neither. If that store lists a snapshot whose Persist has failed, the node
// records the failure in the StableStore. Each further failure may push a complete snapshot out of
// the store. So the node then takes only the snapshots that hashicorp/raft would take, until one
// succeeds. It tries again early only if no complete snapshot is left to lose.

// persistSink is a sink whose store can take a closed snapshot back if Persist then fails. The file
// and in-memory sinks implement it. A wrapper that embeds such a sink inherits the methods, and
// they may be called on it, because they do not bypass the wrapper's Write and Close.
type persistSink interface {
	// beginPersist makes Close flag the snapshot and keep the older ones.
	beginPersist()

	// endPersist ends the effect of beginPersist. If the sink has been closed, endPersist either
	// removes the flag and the older snapshots, or removes the snapshot.
	endPersist(hasSucceeded bool) error
}

// flaggingStore is a snapshot store that durably flags a snapshot as unfinished from the Close of
// its sink until Persist has succeeded. Its sinks are persistSinks.
type flaggingStore interface {
	snapshotRemover
	isFlagged(id string) bool
}

// persistTo calls Persist, which may leave the sink open or closed. If Persist fails or panics,
// persistTo cancels the sink and removes the snapshot. If the store may still have the snapshot
// then, persistTo calls checkStore, which must check the store and record a kept snapshot as
// failed.
func persistTo(sink SnapshotSink, state FSMSnapshot, checkStore func()) (err error) {
	// The sinks of this library's stores can take back a snapshot that Persist has closed.
	own, isOwn := sink.(persistSink)
	hasSucceeded := false
	defer func() {
		if hasSucceeded {
			return
		}
		if cancelErr := sink.Cancel(); cancelErr != nil {
			err = errors.Join(err, cancelErr)
		}
		if !isOwn || own.endPersist(false) != nil {
			checkStore()
		}
	}()
	if isOwn {
		own.beginPersist()
	}
	if err = state.Persist(sink); err == nil && isOwn {
		err = own.endPersist(true)
	}
	if err != nil {
		return fmt.Errorf("failed to persist snapshot: %w", err)
	}
	hasSucceeded = true
	return nil
}

// lastEntryOf returns the index and term of a snapshot's last entry.
func lastEntryOf(meta *SnapshotMeta) entryID { return entryID{meta.Index, meta.Term} }

// editSnapshotRecord applies edit to the StableStore's list of unrestored and failed snapshots. The
// server must not be running. Errors are ignored, since the store may accept only the keys of
// hashicorp/raft.
func editSnapshotRecord(stable StableStore, edit func(items recordItems) recordItems) {
	record, err := loadSnapshotRecord(stable)
	if items := edit(record.items); err == nil && !slices.Equal(items, record.items) {
		record.items = items
		_ = record.save(stable)
	}
}

// recordFailedPersists writes the failures of Persist to the StableStore during a shutdown, once
// the node's workers have ended. A Persist may have failed after the main loop ended, or too late
// for the node's last write.
func (s *shared) recordFailedPersists() {
	select {
	case <-s.finished: // Shutdown has timed out, and the service may have closed the store
	default:
		s.fsm.unfinishedSnapshots.save(s.stable)
	}
}

var errFailedPersist = errors.New("the FSM's Persist has failed for this snapshot, so it may lack data")

// unfinishedSnapshots knows the stored snapshots whose Persist has not succeeded. It is safe for
// concurrent use. Such a snapshot may lack data, but a store can list it all the same.
type unfinishedSnapshots struct {
	store SnapshotStore

	mu                sync.Mutex
	persisting        entryID     // the last entry of the snapshot that is being persisted, or zero
	earlierCompleteID string      // a complete snapshot with the same last entry, or empty
	failed            recordItems // the record's items about Persist; nil if there has never been one
}

// load takes the failures of Persist from the stored record, at a start. It leaves out those of
// snapshots that the store no longer lists.
func (u *unfinishedSnapshots) load(record snapshotRecord, listed []*SnapshotMeta) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.failed = record.items.aboutPersistOf(listed)
}

// save writes the failures of Persist to the StableStore, in place of those that are recorded
// there. The server must not be running.
func (u *unfinishedSnapshots) save(stable StableStore) {
	if failures := u.failureItems(); failures != nil {
		editSnapshotRecord(stable, func(items recordItems) recordItems {
			return append(items.without(recordItem.isAboutPersist), failures...)
		})
	}
}

// has reports whether a stored snapshot is unfinished: its Persist is running, has failed, or was
// interrupted by a crash. A nil u has no such snapshot.
func (u *unfinishedSnapshots) has(meta *SnapshotMeta) bool {
	if u == nil {
		return false
	}
	u.mu.Lock()
	isRunning := u.persisting == lastEntryOf(meta) && u.earlierCompleteID != meta.ID
	u.mu.Unlock()
	return isRunning || u.hasFailed(meta) || u.isFlagged(meta)
}

// filterComplete returns those of the listed snapshots whose Persist is not running, has not
// failed, and was not interrupted by a crash.
func (u *unfinishedSnapshots) filterComplete(listed []*SnapshotMeta) []*SnapshotMeta {
	return slices.DeleteFunc(slices.Clone(listed), u.has)
}

// withBaseIfNoneComplete returns a store's list of snapshots. If Persist has succeeded for none of
// them, the result also has base, the snapshot that the log continues, provided that the store can
// still open it. Some stores list only their newest snapshot.
func (u *unfinishedSnapshots) withBaseIfNoneComplete(listed []*SnapshotMeta, base string) []*SnapshotMeta {
	if len(listed) == 0 || base == "" || hasSnapshotID(listed, base) || len(u.filterComplete(listed)) > 0 {
		return listed
	}
	if meta, err := u.readMeta(base); err == nil && !u.has(meta) {
		return append(slices.Clip(listed), meta)
	}
	return listed
}

// readMeta opens a snapshot, closes it again, and returns its metadata.
func (u *unfinishedSnapshots) readMeta(snapshot string) (*SnapshotMeta, error) {
	meta, state, err := openSnapshot(u.store, snapshot)
	if err == nil {
		_ = state.Close() // nothing was read
	}
	return meta, err
}

// canOpen reports whether the store can open the snapshot with this ID.
func (u *unfinishedSnapshots) canOpen(snapshot string) bool {
	_, err := u.readMeta(snapshot)
	return err == nil
}

// hasFailed reports whether a failure of Persist is recorded that covers the snapshot, and no item
// exempts the snapshot from it.
func (u *unfinishedSnapshots) hasFailed(meta *SnapshotMeta) bool {
	items := u.failureItems()
	isSuspect := items.has(failedAtEntryItem(lastEntryOf(meta))) || items.has(failedByIDItem(lastEntryOf(meta), meta.ID))
	return isSuspect && !items.has(exemptBySizeItem(meta)) && !items.has(exemptByIDItem(meta))
}

// isFlagged reports whether the store itself has flagged a snapshot as unfinished: its sink is
// closed, but its Persist has not succeeded. Only the library's own stores do that.
func (u *unfinishedSnapshots) isFlagged(meta *SnapshotMeta) bool {
	s, ok := u.store.(flaggingStore)
	return ok && s.isFlagged(meta.ID)
}

// failureItems returns the recorded failures of Persist, and the exemptions from them. The caller
// must not modify the result.
func (u *unfinishedSnapshots) failureItems() recordItems {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.failed // never modified in place
}

// setPersisting notes that Persist is running for a snapshot that ends at id, or for none if id is
// zero. Stored snapshots with that last entry are unfinished meanwhile, except for the earlier,
// complete one with the given ID.
func (u *unfinishedSnapshots) setPersisting(id entryID, earlierCompleteID string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.persisting, u.earlierCompleteID = id, earlierCompleteID
}

// editFailureItems replaces the items about failures of Persist by the result of change, and
// reports whether they have changed.
func (u *unfinishedSnapshots) editFailureItems(change func(items recordItems) recordItems) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	items := change(u.failed)
	if slices.Equal(items, u.failed) {
		return false
	}
	u.failed = append(recordItems{}, items...)
	return true
}

// forgetFailure is called when a complete snapshot that ends at id has been stored. It drops the
// recorded failures that would cover that snapshot, and reports whether it has dropped anything.
func (u *unfinishedSnapshots) forgetFailure(id entryID, snapshot string) bool {
	return u.editFailureItems(func(items recordItems) recordItems { return items.withoutFailure(id, snapshot) })
}

// withoutRedundant returns a store's list of snapshots, newest first, without the unfinished ones
// that a start can do without. An unfinished snapshot may lack data, because its Persist is not
// known to have succeeded. It is left out if the log has all entries from the previous complete
// snapshot, or from the first entry, up to its end.
func (u *unfinishedSnapshots) withoutRedundant(listed []*SnapshotMeta, logs LogStore) (kept []*SnapshotMeta) {
	var previous uint64
	for _, meta := range slices.Backward(listed) {
		if !u.has(meta) {
			previous = meta.Index
		} else if meta.Index == previous || logCovers(logs, previous, meta.Index) {
			continue
		}
		kept = append(kept, meta)
	}
	slices.Reverse(kept)
	return kept
}

// logCovers reports whether a log begins right after the index from or earlier, and goes on to the
// index to.
func logCovers(logs LogStore, from, to uint64) bool {
	first, firstErr := logs.FirstIndex()
	last, lastErr := logs.LastIndex()
	return firstErr == nil && lastErr == nil && first <= from+1 && last >= to
}

// removeFlagged deletes the snapshots that are still flagged as unfinished after a crash, except
// for base, which the log continues. No Persist may be running. The store logs its failures.
func (u *unfinishedSnapshots) removeFlagged(base string) {
	if s, ok := u.store.(flaggingStore); ok {
		listed, _ := listSnapshots(u.store)
		for _, meta := range listed {
			if meta.ID != base && s.isFlagged(meta.ID) {
				_ = s.remove(meta.ID)
			}
		}
	}
}

// --- What a failed attempt leaves behind
//
// Persist gets the store's own sink, so the node can't see whether Persist has closed or cancelled
// it. The ID does not tell either: a store may use it again, or change it. This section compares a
// custom store's snapshots from before and after the attempt instead.
//
// None of this may run between FSM.Snapshot and Release. The FSMSnapshot may hold back writes, or
// hold a database that the store needs.

// storeSurvey describes the snapshots that a custom store has before a call of Persist. If Persist
// fails, a comparison with the survey shows what the store has kept.
type storeSurvey struct {
	complete []*SnapshotMeta // the snapshots whose Persist has succeeded

	// sameEndChecksums are the checksums of the complete snapshots that have the same last entry as
	// the new one, and could be read.
	sameEndChecksums []uint32

	// hasAllWithSameEnd is true if complete lacks no snapshot with that last entry: the store could
	// be listed, or the node knows of no such snapshot.
	hasAllWithSameEnd bool

	hasForgottenFailures bool // failures were forgotten, because the store does not have their snapshots
}

// surveyStore lists the store's complete snapshots before a call of Persist, and computes the
// checksums of those that end at newEnd, where the new snapshot will end. It also forgets the
// failures of snapshots that the store no longer lists. base is the ID of the snapshot that the log
// continues. If Persist then fails, a comparison with the result shows what the store has kept.
func (u *unfinishedSnapshots) surveyStore(base string, newEnd entryID, stopping <-chan struct{}) (s storeSurvey) {
	listed, err := listWithRetries(u.store, stopping)
	if err != nil {
		return s
	}
	s.hasAllWithSameEnd = true
	for _, meta := range u.filterComplete(u.withBaseIfNoneComplete(listed, base)) {
		own := *meta // the store may overwrite it
		s.complete = append(s.complete, &own)
	}
	s.hasForgottenFailures = len(listed) > 0 && u.editFailureItems(func(items recordItems) recordItems { return items.aboutPersistOf(listed) })
	for _, older := range snapshotsEndingAt(s.complete, newEnd) {
		if sum, err := u.checksum(older.ID, stopping); err == nil {
			s.sameEndChecksums = append(s.sameEndChecksums, sum)
		}
	}
	return s
}

// checksum reads a stored snapshot, and returns the CRC-32 of its state. It gives up when stopping
// is closed.
func (u *unfinishedSnapshots) checksum(snapshot string, stopping <-chan struct{}) (uint32, error) {
	_, state, err := openSnapshot(u.store, snapshot)
	if err != nil {
		return 0, err
	}
	defer state.Close()
	sum := crc32.NewIEEE()
	for err == nil {
		if _, err = io.CopyN(sum, state, 1<<20); err == nil {
			err = sleepUnlessClosed(0, nil, stopping)
		}
	}
	if err != io.EOF {
		return 0, err
	}
	return sum.Sum32(), nil
}

// failedPersist is a snapshot whose Persist has failed. before describes the snapshots that the
// store had before the call.
type failedPersist struct {
	unfinished *unfinishedSnapshots
	before     storeSurvey
	lastEntry  entryID

	// A sink may have no ID until it is closed, so it is asked only if the store may list a
	// snapshot with the same last entry.
	sink SnapshotSink
}

// checkStoreKept reports whether a custom store has kept the snapshot whose Persist has failed, and
// records that in a.unfinished. isCostly is true if the store has kept that snapshot, or has
// removed a complete one to make room. The process may be killed during a wait or a read, so the
// snapshot is first recorded as kept, and saveRecord makes that durable.
func (a failedPersist) checkStoreKept(saveRecord func(), stopping <-chan struct{}) (isKept, isCostly bool) {
	// A listed snapshot with the attempt's last entry may be an older, complete one. It is
	// recognized by ID and size or, in doubt, by checksum.
	u, olderSameEnd := a.unfinished, snapshotsEndingAt(a.before.complete, a.lastEntry)
	earlier := u.failureItems()
	presumeKept := sync.OnceFunc(func() {
		a.recordFailures(earlier, []*SnapshotMeta{{ID: a.sink.ID()}}, nil)
		saveRecord()
	})
	listed, err := listSnapshots(u.store)
	if err != nil {
		presumeKept()
		if listed, err = listWithRetries(u.store, stopping); err != nil {
			return true, true
		}
	}
	var failed, complete []*SnapshotMeta
	for _, meta := range snapshotsEndingAt(listed, a.lastEntry) {
		// If the store could not be listed before the attempt, only the sink's own ID is suspect.
		isPresumedOlder := !a.before.hasAllWithSameEnd && meta.ID != a.sink.ID()
		isComplete := isPresumedOlder || slices.ContainsFunc(olderSameEnd, func(older *SnapshotMeta) bool {
			return older.ID == meta.ID && older.Size == meta.Size && (meta.ID != a.sink.ID() || meta.Size > 0)
		})
		if len(a.before.sameEndChecksums) > 0 && (!isComplete || meta.ID == a.sink.ID()) {
			presumeKept()
			retryWhileBusy(stopping, func() bool {
				sum, err := u.checksum(meta.ID, nil) // a shutdown needs the result too
				if err == nil {
					isComplete = slices.Contains(a.before.sameEndChecksums, sum)
				}
				return err != nil
			})
		}
		if isComplete {
			complete = append(complete, meta)
		} else {
			failed = append(failed, meta)
		}
	}
	a.recordFailures(earlier, failed, complete)
	return len(failed) > 0, len(failed) > 0 || len(listed) > 0 && len(listed) < len(a.before.complete)
}

// recordFailures sets the recorded failures of Persist to the earlier items, updated by this
// attempt's result. failed and complete are the store's snapshots with the attempt's last entry. A
// store may rename the failed ones, so the failure is also recorded for that entry as a whole, with
// an exemption for each complete snapshot.
func (a failedPersist) recordFailures(earlier recordItems, failed, complete []*SnapshotMeta) {
	var items recordItems
	// If the survey has no complete snapshot with this last entry, the earlier exemptions are the
	// only record of one, and are kept.
	isSurveyed := len(snapshotsEndingAt(a.before.complete, a.lastEntry)) > 0
	for _, meta := range failed {
		items = append(items, failedByIDItem(a.lastEntry, meta.ID))
		earlier = earlier.without(func(item recordItem) bool {
			return item == exemptBySizeItem(meta) || item == exemptByIDItem(meta) || isSurveyed && item.isExemptionAt(a.lastEntry)
		})
	}
	if len(failed) > 0 && a.before.hasAllWithSameEnd {
		items = append(items, failedAtEntryItem(a.lastEntry))
		for _, good := range append(snapshotsEndingAt(a.before.complete, a.lastEntry), complete...) {
			if good.Size > 0 && !slices.ContainsFunc(failed, func(meta *SnapshotMeta) bool { return meta.Size == good.Size }) {
				items = append(items, exemptBySizeItem(good))
			}
			if !hasSnapshotID(failed, good.ID) {
				items = append(items, exemptByIDItem(good))
			}
		}
	}
	a.unfinished.editFailureItems(func(recordItems) recordItems { return earlier.with(items) })
}

// hasNoUsableSnapshot reports whether the store is known to have no complete snapshot that opens
// and from which the log could continue. Such a snapshot ends between floor, the last compacted
// entry, and index, the end of the snapshot that the log continues now, whose ID is base.
// hasNoUsableSnapshot waits for a store that may be busy.
//
// Compaction can pass the last complete snapshot, because an FSM that keeps its state may start
// from a snapshot whose Persist has failed.
func (u *unfinishedSnapshots) hasNoUsableSnapshot(base string, floor, index uint64, stopping <-chan struct{}) (isLost bool) {
	retryWhileBusy(stopping, func() bool {
		isLost = false
		listed, err := listSnapshots(u.store)
		if err != nil {
			return true
		}
		var candidates []string
		if base != "" && !hasSnapshotID(listed, base) { // a store may list only its newest snapshots
			candidates = append(candidates, base)
		}
		for _, meta := range listed {
			if floor <= meta.Index && meta.Index <= index && !u.hasFailed(meta) {
				candidates = append(candidates, meta.ID)
			}
		}
		// A failure to open a candidate proves a loss only if the store opens its newest snapshot
		// or lists none (isProof), or if no candidate exists any more (areGone).
		isProof, areGone := len(candidates) == 0 || len(listed) == 0 || u.canOpen(listed[0].ID), true
		for _, snapshot := range candidates {
			meta, err := u.readMeta(snapshot)
			if err == nil && !u.hasFailed(meta) {
				return false
			}
			areGone = areGone && errors.Is(err, fs.ErrNotExist) && !hasSnapshotID(listed, snapshot)
		}
		isLost = isProof || areGone
		return len(candidates) > 0
	})
	return isLost
}
