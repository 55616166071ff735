package raft

import (
	"errors"
	"fmt"
	"slices"
	"strings"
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

// markingStore is a store whose sinks are persistSinks.
type markingStore interface {
	snapshotRemover
	isMarked(id string) bool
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

const (
	failedPrefix = "failed "

	// partialPrefix begins a sizeLine that recognizes a failed snapshot under any ID.
	partialPrefix = "partial "

	// wholePrefix begins a sizeLine that exempts a whole snapshot from the failedLine with its ID.
	wholePrefix = "whole "
)

// sizeLine returns a line of the unrestored record that names a snapshot by last entry and size.
func sizeLine(prefix string, meta *SnapshotMeta) string {
	return fmt.Sprintf("%s%v %d", prefix, endOf(meta), meta.Size)
}

// failedLine returns the line by which the unrestored record lists a snapshot whose Persist has
// failed. The line has the last entry too, because some stores give every snapshot the same ID.
func failedLine(id entryID, snapshot string) string {
	return failedPrefix + id.String() + " " + snapshot
}

// anyPartialLine stands for the sizeLine of a failed snapshot whose size is unknown.
func anyPartialLine(id entryID) string { return partialPrefix + id.String() + " any" }

// withoutFailure returns the record's lines without those that could condemn a new, whole snapshot.
func withoutFailure(lines []string, id entryID, snapshot string) []string {
	return slices.DeleteFunc(slices.Clone(lines), func(line string) bool {
		return line == failedLine(id, snapshot) || strings.HasPrefix(line, partialPrefix+id.String()+" ")
	})
}

// withLines returns lines, followed by those of more that it lacks.
func withLines(lines, more []string) []string {
	for _, line := range more {
		if !slices.Contains(lines, line) {
			lines = append(slices.Clip(lines), line)
		}
	}
	return lines
}

// editRecord replaces the lines of the unrestored record of a server that does not run. Errors are
// ignored, since the store may accept only the keys of hashicorp/raft.
func editRecord(stable StableStore, edit func(lines []string) []string) {
	record, err := loadUnrestored(stable)
	if lines := edit(record.snapshots); err == nil && !slices.Equal(lines, record.snapshots) {
		record.snapshots = lines
		_ = record.save(stable)
	}
}

func isAboutPersist(line string) bool {
	return strings.HasPrefix(line, failedPrefix) || strings.HasPrefix(line, partialPrefix) || strings.HasPrefix(line, wholePrefix)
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
	running entryID  // the last entry of the snapshot that is being persisted, or zero
	twin    string   // the ID of a whole snapshot that also ends at running, or empty
	failed  []string // each failedLine and sizeLine; nil if there has never been one
}

// load takes the failures of listed snapshots from the unrestored record.
func (u *unfinishedSnapshots) load(record unrestored, listed []*SnapshotMeta) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.failed = linesOfListed(record.snapshots, listed)
}

// save writes the failures to the unrestored record of a server that does not run.
func (u *unfinishedSnapshots) save(stable StableStore) {
	if failures := u.lines(); failures != nil {
		editRecord(stable, func(lines []string) []string {
			return append(slices.DeleteFunc(slices.Clone(lines), isAboutPersist), failures...)
		})
	}
}

func linesOfListed(lines []string, listed []*SnapshotMeta) (kept []string) {
	for _, meta := range listed {
		own := []string{failedLine(endOf(meta), meta.ID), sizeLine(partialPrefix, meta), anyPartialLine(endOf(meta)), sizeLine(wholePrefix, meta)}
		kept = withLines(kept, slices.DeleteFunc(own, func(line string) bool { return !slices.Contains(lines, line) }))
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
	return isRunning || u.hasFailed(meta) || u.isMarked(meta)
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
	if meta := u.probe(base); meta != nil && !u.has(meta) {
		return append(slices.Clip(listed), meta)
	}
	return listed
}

// probe returns the metadata of a snapshot, or nil if the store does not open it.
func (u *unfinishedSnapshots) probe(snapshot string) *SnapshotMeta {
	meta, state, err := openSnapshot(u.store, snapshot)
	if err == nil {
		_ = state.Close() // nothing was read
	}
	return meta
}

func (u *unfinishedSnapshots) hasFailed(meta *SnapshotMeta) bool {
	lines := u.lines()
	return slices.Contains(lines, sizeLine(partialPrefix, meta)) || slices.Contains(lines, anyPartialLine(endOf(meta))) ||
		slices.Contains(lines, failedLine(endOf(meta), meta.ID)) && !slices.Contains(lines, sizeLine(wholePrefix, meta))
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
func (u *unfinishedSnapshots) fail(left remains) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(left.listed) > 0 {
		u.failed = linesOfListed(u.failed, left.listed)
	}
	u.failed = withLines(u.failed, left.lines)
}

// succeed reports whether a whole snapshot has overwritten a failed one, which it forgets.
func (u *unfinishedSnapshots) succeed(id entryID, snapshot string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	lines := len(u.failed)
	u.failed = withoutFailure(u.failed, id, snapshot)
	return len(u.failed) < lines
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

// --- What a failed attempt leaves behind
//
// Persist gets the store's own sink, so the node can't see whether Persist has closed or cancelled
// it. The ID does not tell either: a store may use it again, or change it. This section compares a
// custom store's lists from before and after the attempt instead.

// persistAttempt is an attempt to store a snapshot that ends at id.
type persistAttempt struct {
	unfinished *unfinishedSnapshots
	id         entryID
	before     []*SnapshotMeta // the whole snapshots that the store listed before
	isCompared bool            // before is known
}

// remains is what a store has after a failed attempt.
type remains struct {
	listed []*SnapshotMeta // empty if the store does not answer
	lines  []string        // for the unrestored record; empty if the store has kept nothing
}

// beginAttempt must be called before the sink is created, which may lock the store.
func (u *unfinishedSnapshots) beginAttempt(id entryID, stopping <-chan struct{}) *persistAttempt {
	a := &persistAttempt{unfinished: u, id: id}
	if isOwnStore(u.store) {
		return a
	}
	if listed, err := awaitList(u.store, stopping); err == nil {
		a.isCompared = true
		for _, meta := range u.whole(listed) {
			own := *meta // the store may overwrite it
			a.before = append(a.before, &own)
		}
	}
	return a
}

// assess finds out what the store has kept of the failed snapshot with the given ID. It does not
// wait for a busy store, because the failure must be recorded before a crash.
func (a *persistAttempt) assess(snapshot string) remains {
	twins := endingAt(a.before, a.id)
	// A store that lists no sizes can't show that a snapshot is unchanged.
	namesake := slices.IndexFunc(twins, func(twin *SnapshotMeta) bool { return twin.ID == snapshot && twin.Size > 0 })
	listed, err := listSnapshots(a.unfinished.store)
	if err != nil {
		left := remains{lines: []string{failedLine(a.id, snapshot)}}
		if namesake >= 0 {
			left.lines = append(left.lines, sizeLine(wholePrefix, twins[namesake]))
		}
		if a.isCompared && len(twins) == 0 {
			left.lines = append(left.lines, anyPartialLine(a.id))
		}
		return left
	}
	left := remains{listed: listed}
	for _, meta := range endingAt(listed, a.id) {
		isWritten := meta.ID == snapshot && (namesake < 0 || twins[namesake].Size != meta.Size)
		isRenamed := a.isCompared && len(twins) == 0 && !hasID(a.before, meta.ID)
		if !isWritten && !isRenamed {
			continue
		}
		left.lines = append(left.lines, failedLine(a.id, meta.ID))
		if a.isCompared && !slices.ContainsFunc(twins, func(twin *SnapshotMeta) bool { return twin.Size == meta.Size }) {
			left.lines = append(left.lines, sizeLine(partialPrefix, meta))
		}
	}
	return left
}

// hasLostAll reports whether the store is known to have no whole snapshot after the failure has
// been noted. listed is its list, and base is the ID of the log's base.
func (a *persistAttempt) hasLostAll(listed []*SnapshotMeta, base string) bool {
	u := a.unfinished
	switch {
	case len(listed) == 0 || slices.ContainsFunc(listed, func(meta *SnapshotMeta) bool { return !u.hasFailed(meta) }):
		return false
	case len(a.before) == 0:
		return base == ""
	case u.probe(listed[0].ID) == nil: // the store is busy, so a failure to open proves nothing
		return false
	}
	// A store may list only its newest snapshots.
	previous := u.probe(a.before[0].ID)
	return previous == nil || u.hasFailed(previous)
}
