package raft

import (
	"errors"
	"fmt"
	"slices"
	"sync"
)

// This file keeps a snapshot from counting until its Persist has succeeded. Closing the sink proves
// nothing, because many a Persist begins with "defer sink.Close()". Persist gets the store's own
// sink, whose Close makes the snapshot durable and lists it, so the snapshot is unfinished from
// then until Persist returns nil. An unfinished snapshot is neither sent nor restored.
//
// The library's own stores mark such a snapshot and keep the older ones. They remove the snapshot if
// Persist fails or panics. After a crash the mark remains, and the snapshot may be whole or not. The
// next start uses that snapshot only if the older one and the log do not have the same data.
//
// A custom store can do neither. If that store lists a snapshot whose Persist has failed, the node
// records the failure in the StableStore, and takes snapshots until one succeeds.

// persistSink is a sink whose store can undo Close. A wrapper that embeds such a sink inherits the
// methods. They need not bypass that wrapper, so unlike a trialSink it may use them.
type persistSink interface {
	// beginPersist makes Close mark the snapshot and keep the older ones.
	beginPersist()

	// endPersist ends the effect of beginPersist. If the sink has been closed, endPersist either
	// removes the mark and the older snapshots, or removes the snapshot.
	endPersist(hasSucceeded bool) error
}

// markingStore is a store whose sinks are persistSinks.
type markingStore interface {
	snapshotRemover
	isMarked(id string) bool
}

// persistTo calls Persist, and leaves the sink as Persist has left it. If Persist fails or panics,
// persistTo withdraws the snapshot, which ends at id. If the store keeps that snapshot, persistTo
// passes its ID to disown.
func persistTo(sink SnapshotSink, state FSMSnapshot, snaps SnapshotStore, id entryID, disown func(snapshot string)) (err error) {
	own, isOwn := sink.(persistSink)
	hasSucceeded := false
	defer func() {
		if hasSucceeded {
			return
		}
		if cancelErr := sink.Cancel(); cancelErr != nil {
			err = errors.Join(err, cancelErr)
		}
		if isOwn && own.endPersist(false) == nil {
			return
		}
		list, listErr := listSnapshots(snaps)
		if listErr != nil || slices.ContainsFunc(list, func(meta *SnapshotMeta) bool { return endOf(meta) == id && meta.ID == sink.ID() }) {
			disown(sink.ID())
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

const failedPrefix = "failed "

// failedLine returns the line by which the unrestored record lists a snapshot whose Persist has
// failed. The line has the last entry too, because some stores give every snapshot the same ID.
func failedLine(id entryID, snapshot string) string {
	return failedPrefix + id.String() + " " + snapshot
}

// recordPersist adds a failedLine to the unrestored record of a server that does not run, or removes
// the line. Errors are ignored, since the store may accept only the keys of hashicorp/raft.
func recordPersist(stable StableStore, line string, hasFailed bool) {
	record, err := loadUnrestored(stable)
	if err != nil || slices.Contains(record.snapshots, line) == hasFailed {
		return
	}
	record.snapshots = slices.DeleteFunc(record.snapshots, func(other string) bool { return other == line })
	if hasFailed {
		record.snapshots = append(record.snapshots, line)
	}
	_ = record.save(stable)
}

// recordFailedPersists completes the unrestored record once the node's workers have ended. A
// Persist may have failed after the main loop, or too late for the node's last write.
func (s *shared) recordFailedPersists() {
	select {
	case <-s.finished: // Shutdown has timed out, and the service may have closed the store
	default:
		for _, line := range s.fsm.unfinished.lines() {
			recordPersist(s.stable, line, true)
		}
	}
}

var errFailedPersist = errors.New("the FSM's Persist has failed for this snapshot, so it may lack data")

// unfinishedSnapshots knows the stored snapshots whose Persist has not succeeded. It is safe for
// concurrent use.
type unfinishedSnapshots struct {
	store SnapshotStore

	mu      sync.Mutex
	running entryID  // the last entry of the snapshot that is being persisted, or zero
	twin    string   // the ID of a whole snapshot that also ends at running, or empty
	failed  []string // the failedLine of each snapshot whose Persist has failed
}

// load takes the failures of listed snapshots from the unrestored record.
func (u *unfinishedSnapshots) load(record unrestored, listed []*SnapshotMeta) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.failed = linesOfListed(record.snapshots, listed)
}

func linesOfListed(lines []string, listed []*SnapshotMeta) (kept []string) {
	for _, meta := range listed {
		if line := failedLine(endOf(meta), meta.ID); slices.Contains(lines, line) {
			kept = append(kept, line)
		}
	}
	return kept
}

// has reports whether a stored snapshot is unfinished. A nil u has none.
func (u *unfinishedSnapshots) has(meta *SnapshotMeta) bool {
	if u == nil {
		return false
	}
	u.mu.Lock()
	isRunning := u.running == endOf(meta) && u.twin != meta.ID
	u.mu.Unlock()
	return isRunning || u.hasFailed(endOf(meta), meta.ID) || u.isMarked(meta)
}

func (u *unfinishedSnapshots) hasFailed(id entryID, snapshot string) bool {
	return slices.Contains(u.lines(), failedLine(id, snapshot))
}

func (u *unfinishedSnapshots) isMarked(meta *SnapshotMeta) bool {
	s, ok := u.store.(markingStore)
	return ok && s.isMarked(meta.ID)
}

func (u *unfinishedSnapshots) lines() []string {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.failed // never modified in place
}

func (u *unfinishedSnapshots) setRunning(id entryID, twin string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.running, u.twin = id, twin
}

// fail adds a snapshot whose Persist has failed, and forgets those that the store has removed.
func (u *unfinishedSnapshots) fail(id entryID, snapshot string) {
	listed, err := listSnapshots(u.store)
	u.mu.Lock()
	defer u.mu.Unlock()
	if err == nil {
		u.failed = linesOfListed(u.failed, listed)
	}
	if line := failedLine(id, snapshot); !slices.Contains(u.failed, line) {
		u.failed = append(slices.Clip(u.failed), line)
	}
}

// succeed reports whether a whole snapshot has overwritten a failed one, which it forgets.
func (u *unfinishedSnapshots) succeed(id entryID, snapshot string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	i := slices.Index(u.failed, failedLine(id, snapshot))
	if i >= 0 {
		u.failed = slices.Concat(u.failed[:i], u.failed[i+1:])
	}
	return i >= 0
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

// removeMarked deletes the marked snapshots that crashes have left, except for the log's base. No
// Persist may be running. The store logs its failures.
func (u *unfinishedSnapshots) removeMarked(base string) {
	if s, ok := u.store.(markingStore); ok {
		listed, _ := listSnapshots(u.store)
		for _, meta := range listed {
			if meta.ID != base && s.isMarked(meta.ID) {
				_ = s.remove(meta.ID)
			}
		}
	}
}
