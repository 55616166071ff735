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
// proves nothing, because many a Persist begins with "defer sink.Close()". Persist gets the store's
// own sink, whose Close makes the snapshot durable and lists it, so the snapshot is unfinished from
// then until Persist returns nil. An unfinished snapshot is neither sent nor restored.
//
// The library's own stores mark such a snapshot and keep the older ones. They remove the snapshot
// if Persist fails or panics. After a crash the mark remains, and the snapshot may be whole or not.
// The next start uses that snapshot only if the older one and the log do not have the same data.
//
// A custom store can do neither. If that store lists a snapshot whose Persist has failed, the node
// records the failure in the StableStore. Each further failure may push a whole snapshot out of the
// store. So the node then takes only the snapshots that hashicorp/raft would take, until one
// succeeds. It tries again early only if no whole snapshot is left to lose.

// persistSink is a sink whose store can undo Close. A wrapper that embeds such a sink inherits the
// methods. They need not bypass that wrapper, so unlike a trialSink it may use them.
type persistSink interface {
	// beginPersist makes Close mark the snapshot and keep the older ones.
	beginPersist()

	// endPersist ends the effect of beginPersist. If the sink has been closed, endPersist either
	// removes the mark and the older snapshots, or removes the snapshot.
	endPersist(hasSucceeded bool) error
}

// flaggingStore is a store whose sinks are persistSinks.
type flaggingStore interface {
	snapshotRemover
	isFlagged(id string) bool
}

// persistTo calls Persist, and leaves the sink as Persist has left it. If Persist fails or panics,
// persistTo withdraws the snapshot. If the store may have kept it, persistTo then calls assess.
func persistTo(sink SnapshotSink, state FSMSnapshot, assess func()) (err error) {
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
			assess()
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

func endOf(meta *SnapshotMeta) entryID { return entryID{meta.Index, meta.Term} }

// editRecord replaces the items of the unrestored record of a server that does not run. Errors are
// ignored, since the store may accept only the keys of hashicorp/raft.
func editRecord(stable StableStore, edit func(items recordItems) recordItems) {
	record, err := loadUnrestored(stable)
	if items := edit(record.items); err == nil && !slices.Equal(items, record.items) {
		record.items = items
		_ = record.save(stable)
	}
}

// recordFailedPersists completes the unrestored record once the node's workers have ended. A
// Persist may have ended after the main loop, or too late for the node's last write.
func (s *shared) recordFailedPersists() {
	select {
	case <-s.finished: // Shutdown has timed out, and the service may have closed the store
	default:
		s.fsm.unfinished.save(s.stable)
	}
}

var errFailedPersist = errors.New("the FSM's Persist has failed for this snapshot, so it may lack data")

// unfinishedSnapshots knows the stored snapshots whose Persist has not succeeded. It is safe for
// concurrent use.
type unfinishedSnapshots struct {
	store SnapshotStore

	mu      sync.Mutex
	running entryID     // the last entry of the snapshot that is being persisted, or zero
	twin    string      // the ID of a whole snapshot that also ends at running, or empty
	failed  recordItems // the record's items about Persist; nil if there has never been one
}

// load takes the failures of listed snapshots from the unrestored record.
func (u *unfinishedSnapshots) load(record unrestored, listed []*SnapshotMeta) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.failed = record.items.aboutPersistOf(listed)
}

// save writes the failures to the unrestored record of a server that does not run.
func (u *unfinishedSnapshots) save(stable StableStore) {
	if failures := u.items(); failures != nil {
		editRecord(stable, func(items recordItems) recordItems {
			return append(items.without(recordItem.isAboutPersist), failures...)
		})
	}
}

// has reports whether a stored snapshot is unfinished. A nil u has none.
func (u *unfinishedSnapshots) has(meta *SnapshotMeta) bool {
	if u == nil {
		return false
	}
	u.mu.Lock()
	isRunning := u.running == endOf(meta) && u.twin != meta.ID
	u.mu.Unlock()
	return isRunning || u.hasFailed(meta) || u.isFlagged(meta)
}

// whole returns those of the listed snapshots that are not unfinished.
func (u *unfinishedSnapshots) whole(listed []*SnapshotMeta) []*SnapshotMeta {
	return slices.DeleteFunc(slices.Clone(listed), u.has)
}

// withBase adds the log's base to a list that has only unfinished snapshots, if the store can still
// open that base. Some stores list only their newest snapshot.
func (u *unfinishedSnapshots) withBase(listed []*SnapshotMeta, base string) []*SnapshotMeta {
	if len(listed) == 0 || base == "" || hasID(listed, base) || len(u.whole(listed)) > 0 {
		return listed
	}
	if meta, err := u.probe(base); err == nil && !u.has(meta) {
		return append(slices.Clip(listed), meta)
	}
	return listed
}

// probe opens a snapshot, and returns its metadata.
func (u *unfinishedSnapshots) probe(snapshot string) (*SnapshotMeta, error) {
	meta, state, err := openSnapshot(u.store, snapshot)
	if err == nil {
		_ = state.Close() // nothing was read
	}
	return meta, err
}

func (u *unfinishedSnapshots) opens(snapshot string) bool {
	_, err := u.probe(snapshot)
	return err == nil
}

func (u *unfinishedSnapshots) hasFailed(meta *SnapshotMeta) bool {
	items := u.items()
	isSuspect := items.has(partialItem(endOf(meta))) || items.has(failedItem(endOf(meta), meta.ID))
	return isSuspect && !items.has(completeSizeItem(meta)) && !items.has(completeItem(meta))
}

func (u *unfinishedSnapshots) isFlagged(meta *SnapshotMeta) bool {
	s, ok := u.store.(flaggingStore)
	return ok && s.isFlagged(meta.ID)
}

func (u *unfinishedSnapshots) items() recordItems {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.failed // never modified in place
}

func (u *unfinishedSnapshots) setRunning(id entryID, twin string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.running, u.twin = id, twin
}

// edit replaces the items, and reports whether they have changed.
func (u *unfinishedSnapshots) edit(change func(items recordItems) recordItems) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	items := change(u.failed)
	if slices.Equal(items, u.failed) {
		return false
	}
	u.failed = append(recordItems{}, items...)
	return true
}

// succeed reports whether a whole snapshot has overwritten a failed one, which it forgets.
func (u *unfinishedSnapshots) succeed(id entryID, snapshot string) bool {
	return u.edit(func(items recordItems) recordItems { return items.withoutFailure(id, snapshot) })
}

// withoutNeedless filters a store's list. It leaves out each unfinished snapshot whose entries the
// log has, back to the previous snapshot or to the first entry.
func (u *unfinishedSnapshots) withoutNeedless(listed []*SnapshotMeta, logs LogStore) (kept []*SnapshotMeta) {
	var previous uint64
	for _, meta := range slices.Backward(listed) {
		if !u.has(meta) {
			previous = meta.Index
		} else if meta.Index == previous || reaches(logs, previous, meta.Index) {
			continue
		}
		kept = append(kept, meta)
	}
	slices.Reverse(kept)
	return kept
}

// reaches reports whether a log begins right after the index from or earlier, and goes on to the
// index to.
func reaches(logs LogStore, from, to uint64) bool {
	first, firstErr := logs.FirstIndex()
	last, lastErr := logs.LastIndex()
	return firstErr == nil && lastErr == nil && first <= from+1 && last >= to
}

// removeFlagged deletes the marked snapshots that crashes have left, except for the log's base. No
// Persist may be running. The store logs its failures.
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
// custom store's snapshots from before and after the attempt instead. A twin is a whole snapshot
// with the same last entry as the attempt.
//
// None of this may run between FSM.Snapshot and Release. The FSMSnapshot may hold back writes, or
// hold a database that the store needs.

// storeSurvey is what a custom store has before an attempt.
type storeSurvey struct {
	whole      []*SnapshotMeta
	sums       []uint32 // the checksums of the twins that could be read
	knowsTwins bool     // whole lacks no twin
	hasPruned  bool     // failures were forgotten, because the store does not have their snapshots
}

// survey lists the store, and reads the whole snapshots that end at twinsAt.
func (u *unfinishedSnapshots) survey(base string, twinsAt entryID, stopping <-chan struct{}) (s storeSurvey) {
	listed, err := awaitList(u.store, stopping)
	if err != nil {
		return s
	}
	s.knowsTwins = true
	for _, meta := range u.whole(u.withBase(listed, base)) {
		own := *meta // the store may overwrite it
		s.whole = append(s.whole, &own)
	}
	s.hasPruned = len(listed) > 0 && u.edit(func(items recordItems) recordItems { return items.aboutPersistOf(listed) })
	for _, twin := range endingAt(s.whole, twinsAt) {
		if sum, err := u.checksum(twin.ID, stopping); err == nil {
			s.sums = append(s.sums, sum)
		}
	}
	return s
}

func (u *unfinishedSnapshots) checksum(snapshot string, stopping <-chan struct{}) (uint32, error) {
	_, state, err := openSnapshot(u.store, snapshot)
	if err != nil {
		return 0, err
	}
	defer state.Close()
	sum := crc32.NewIEEE()
	for err == nil {
		if _, err = io.CopyN(sum, state, 1<<20); err == nil {
			err = pause(0, nil, stopping)
		}
	}
	if err != io.EOF {
		return 0, err
	}
	return sum.Sum32(), nil
}

// failedAttempt is a snapshot whose Persist has failed.
type failedAttempt struct {
	unfinished *unfinishedSnapshots
	before     storeSurvey
	id         entryID

	// A sink may have no ID until it is closed, so it is asked only if the store may list a
	// snapshot with the same last entry.
	sink SnapshotSink
}

// assess notes what the store has kept of the snapshot. isCostly is also true if the store has only
// removed a whole one. Before assess waits for the store or reads from it, it presumes that the
// snapshot was kept and calls record, because the process may be killed meanwhile.
func (a failedAttempt) assess(record func(), stopping <-chan struct{}) (isKept, isCostly bool) {
	u, twins := a.unfinished, endingAt(a.before.whole, a.id)
	earlier := u.items()
	presume := sync.OnceFunc(func() {
		a.note(earlier, []*SnapshotMeta{{ID: a.sink.ID()}}, nil)
		record()
	})
	listed, err := listSnapshots(u.store)
	if err != nil {
		presume()
		if listed, err = awaitList(u.store, stopping); err != nil {
			return true, true
		}
	}
	var failed, whole []*SnapshotMeta
	for _, meta := range endingAt(listed, a.id) {
		isWhole := !a.before.knowsTwins && meta.ID != a.sink.ID() || slices.ContainsFunc(twins, func(twin *SnapshotMeta) bool {
			return twin.ID == meta.ID && twin.Size == meta.Size && (meta.ID != a.sink.ID() || meta.Size > 0)
		})
		if len(a.before.sums) > 0 && (!isWhole || meta.ID == a.sink.ID()) {
			presume()
			whileBusy(stopping, func() bool {
				sum, err := u.checksum(meta.ID, nil) // a shutdown needs the result too
				if err == nil {
					isWhole = slices.Contains(a.before.sums, sum)
				}
				return err != nil
			})
		}
		if isWhole {
			whole = append(whole, meta)
		} else {
			failed = append(failed, meta)
		}
	}
	a.note(earlier, failed, whole)
	return len(failed) > 0, len(failed) > 0 || len(listed) > 0 && len(listed) < len(a.before.whole)
}

// note sets the items about Persist to the earlier ones and those for the attempt's result.
func (a failedAttempt) note(earlier recordItems, failed, whole []*SnapshotMeta) {
	var items recordItems
	isSurveyed := len(endingAt(a.before.whole, a.id)) > 0 // otherwise only the earlier items know a twin
	for _, meta := range failed {
		items = append(items, failedItem(a.id, meta.ID))
		earlier = earlier.without(func(item recordItem) bool {
			return item == completeSizeItem(meta) || item == completeItem(meta) || isSurveyed && item.isExemptionAt(a.id)
		})
	}
	if len(failed) > 0 && a.before.knowsTwins {
		items = append(items, partialItem(a.id))
		for _, twin := range append(endingAt(a.before.whole, a.id), whole...) {
			if twin.Size > 0 && !slices.ContainsFunc(failed, func(meta *SnapshotMeta) bool { return meta.Size == twin.Size }) {
				items = append(items, completeSizeItem(twin))
			}
			if !hasID(failed, twin.ID) {
				items = append(items, completeItem(twin))
			}
		}
	}
	a.unfinished.edit(func(recordItems) recordItems { return earlier.with(items) })
}

// hasLostAll reports whether the store is known to open no whole snapshot that the log continues.
// Such a snapshot ends between the log's floor and the given index, where the log's base ends. An
// FSM that keeps its state starts with a failed snapshot as the base, so compaction can pass the
// last whole one. hasLostAll waits for a store that may be busy.
func (u *unfinishedSnapshots) hasLostAll(base string, floor, index uint64, stopping <-chan struct{}) (isLost bool) {
	whileBusy(stopping, func() bool {
		isLost = false
		listed, err := listSnapshots(u.store)
		if err != nil {
			return true
		}
		var candidates []string
		if base != "" && !hasID(listed, base) { // a store may list only its newest snapshots
			candidates = append(candidates, base)
		}
		for _, meta := range listed {
			if floor <= meta.Index && meta.Index <= index && !u.hasFailed(meta) {
				candidates = append(candidates, meta.ID)
			}
		}
		// Unless the snapshot is gone, a failure proves nothing if the store opens no other either.
		isProof, areGone := len(candidates) == 0 || len(listed) == 0 || u.opens(listed[0].ID), true
		for _, snapshot := range candidates {
			meta, err := u.probe(snapshot)
			if err == nil && !u.hasFailed(meta) {
				return false
			}
			areGone = areGone && errors.Is(err, fs.ErrNotExist) && !hasID(listed, snapshot)
		}
		isLost = isProof || areGone
		return len(candidates) > 0
	})
	return isLost
}
