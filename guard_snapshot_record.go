package raft

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/raft/internal/node/calls"
	"github.com/hashicorp/raft/internal/storage/stablekeys"
	"github.com/hashicorp/raft/internal/vfs"
)

// Suppose that the leader A sends B a snapshot, and B stores it but crashes before its FSM has
// restored it. B's FSM keeps its state on disk, so a start does not normally restore a snapshot. B
// would assume that the FSM has the state of its newest snapshot, and apply the later entries to
// the old state, without the commands in between. Or suppose that B's FSM refuses the snapshot. If
// a start tried to restore it, B would fail to start.
//
// The paper treats storing a snapshot and loading it as one step. Here they are two, so the guard
// keeps a record, in the StableStore, of the stored snapshots that the FSM has not restored yet:
// those received from a leader and those passed to Restore. A start never assumes that the FSM has
// the state of such a snapshot, and passes over one that the FSM has refused.
//
// The guard can't keep a custom SnapshotStore from deleting the older snapshot in favor of the
// refused one. The start then has only the refused one, and fails if the log contradicts it
// (checkRefused). Nor can it tell a refused snapshot from another one with the same ID. A
// StableStore that does not keep the record leaves the server without this guard.
//
// The record is the text of the key UnrestoredSnapshot, in which other guards keep their facts too.
// Its first line is the ID of the current snapshot, the one that the log continues. Each further
// line has one of these forms, in which E is an entry as INDEX@TERM, and a recovery is an
// operator's call of RecoverCluster (see guard.go):
//
//   - "ID": the FSM has not restored this snapshot. The next start restores it, or passes over it.
//   - "closing E": the same, for a snapshot whose sink is being closed, and which has no final ID
//     yet.
//   - "refused ID": the FSM has refused this snapshot, which also has a line "ID". The next start
//     passes over it.
//   - "failed E ID": the Persist of this snapshot has failed.
//   - "listed E ID": a custom store may give this unrestored snapshot another ID, so every snapshot
//     that ends at E is unrestored. If the FSM has refused this one, the others count as refused
//     only once the store no longer lists ID.
//   - "partial E any": every snapshot that ends at E has failed, whatever its ID and size.
//   - "whole E SIZE [ID]": such a snapshot is complete, despite a line "failed" or "partial".
//   - "marks A B C D N": the facts about a forked history (R39), with 0@0 for no entry. A is known
//     to be committed. B is the last committed entry, if a leader contradicts it. While an older
//     snapshot of the leader replaces the current one, C and D are the last entries of the current
//     snapshot and of the leader's. If N is not 0, the log is an unfinished copy of the leader's,
//     unless the stored term has risen above N.
//   - "abandoned INDEX": a recovery has given up the entries from this index on. An FSM with
//     NoSnapshotRestoreOnStart may have applied them, and needs a snapshot.
//   - "blank E": a recovery has made this snapshot of a server without data. Releases 6 and 7 keep
//     the line, and ignore it.
//   - "followed T E R", after "marks": the server has followed the leader of term T while it listed
//     no other voter. With an empty log, any snapshot but E comes from a recovery. R is true if the
//     store may yet rename that one.
//
// Earlier releases (see docs/reference/releases.md) read the record after a downgrade. Release 5
// ignores and drops the lines listed, partial, whole, abandoned and followed.

// snapshotRecord is that record. It identifies snapshots by ID, not by index and term, because some
// stores also list the FSM's live state as a snapshot, with the same index and term but another ID.
// A snapshot whose sink is being closed has no final ID yet, and is recorded by a closingItem.
// snapshot.go follows a snapshot whose ID changes.
type snapshotRecord struct {
	base string // the ID of the snapshot that the log continues, or empty

	// items says which snapshots are not restored yet, were refused, or have a failed Persist.
	items recordItems

	// history holds the facts about a forked history (R39). They are kept here so that they are
	// written atomically with the field base.
	history historyRecord
}

// has reports whether a stored snapshot is among those that the FSM has not restored.
func (u *snapshotRecord) has(listed *SnapshotMeta) bool {
	return u.items.has(unrestoredItem(listed.ID)) || u.items.has(closingItem(lastEntryOf(listed)))
}

// isPending reports whether a snapshot is recorded as unrestored, and not as refused. After a crash
// the FSM may have restored it all the same.
func (u *snapshotRecord) isPending(listed *SnapshotMeta) bool {
	return u.has(listed) && !u.items.isRefused(listed.ID)
}

// mayPassOver reports whether a start or a recovery can do without a stored snapshot that the FSM has
// not restored. That excludes the current snapshot, unless the FSM has refused it: a leader may send
// it again, and the items about that copy then match the original too.
func (u *snapshotRecord) mayPassOver(listed *SnapshotMeta) bool {
	return u.has(listed) && (listed.ID != u.base || u.items.isRefused(listed.ID))
}

// refusalsOfUnrestored returns the items that record the unrestored ones among the given snapshots
// as refused.
func (u *snapshotRecord) refusalsOfUnrestored(among []*SnapshotMeta) (refusals recordItems) {
	for _, meta := range among {
		if u.mayPassOver(meta) {
			refusals = refusals.with(refusalItems(meta))
		}
	}
	return refusals
}

// snapshotClosedEvent reports the result of finalizing a snapshot from a leader or a user, which
// makes it visible in the store.
type snapshotClosedEvent struct {
	snapshot string
	id       entryID
	err      error
	isBroken bool // the snapshot is listed, but the disk failed and a reboot may lose it
	done     func(snapshot string, err error)

	mayBeListed bool // a custom store lists the snapshot, hides it, or does not answer

	// unlisted is not nil if a custom store opens the snapshot, but does not list it.
	unlisted *firstReader
}

// recordAndCloseSink durably records that a snapshot is not restored yet, and then closes the sink.
// Finally the main loop calls done with the snapshot's ID. A snapshot that the FSM refuses stays
// recorded, because the store may keep that snapshot.
func (n *node) recordAndCloseSink(sink SnapshotSink, c closingSnapshot, done func(snapshot string, err error)) {
	id := c.id
	if n.log.snapshotEnd.index == 0 { // a restart may find the snapshot before the FSM has restored it
		n.historyGuard.noteLeadersSnapshot(id)
	}
	n.base.addItem(closingItem(id))
	n.fsmWork.beginClosing(c)
	closed := func(snapshot string, err error) {
		n.fsmWork.endClosing(c)
		done(snapshot, err)
	}
	n.writer.whenStableStoreSynced(func(err error) {
		known := append(slices.Clone(n.base.unrestored), unrestoredItem(n.base.id))
		n.spawnCall(calls.SnapshotWrite, func() {
			e := snapshotClosedEvent{id: id, err: err, done: closed}
			if err == nil {
				n.closeSink(sink, known, &e)
			} else {
				_ = sink.Cancel() // the first error is the one to report
			}
			if e.err != nil {
				e.err = fmt.Errorf("failed to close snapshot: %w", e.err)
			}
			// The ID is final only now: a store may derive it from the content.
			e.snapshot = sink.ID()
			n.deliver(e)
		})
	})
}

// closeSink closes the sink of a snapshot that the FSM has yet to restore. It sets the fields of e
// that say whether that succeeded, and whether the store may list the snapshot. known has an
// unrestoredItem for each earlier snapshot, so that a new ID in the list can be recognized.
func (s *shared) closeSink(sink SnapshotSink, known recordItems, e *snapshotClosedEvent) {
	_, isOwn := asRevocableSink(sink)
	e.err = closeRevocably(sink)
	if e.err == nil && isOwn {
		return
	}
	listed, listErr := listWithRetries(s.snaps, s.stopping)
	isListed := slices.ContainsFunc(snapshotsEndingAt(listed, e.id), func(meta *SnapshotMeta) bool {
		if e.err == nil || meta.ID == sink.ID() {
			return true
		}
		return !isOwn && !known.has(unrestoredItem(meta.ID))
	})
	e.mayBeListed = !isOwn && (isListed || listErr != nil)
	if e.err == nil && !e.mayBeListed { // a store may hide a snapshot while it merges it
		e.unlisted = openFirstReader(s.snaps, sink.ID())
		e.mayBeListed = e.unlisted == nil
	}
	if e.err == nil || !isListed {
		return
	}
	// A third-party store may keep the new snapshot and still return an error, because it failed to
	// remove an old one. The node must then use the new snapshot. Otherwise a restart would load it
	// and discard the entries appended in the meantime.
	e.isBroken = vfs.IsBroken(e.err)
	if !e.isBroken {
		s.logger.Warn("the snapshot store reports an error and has the snapshot, which is used", "snapshot", sink.ID(), "error", e.err,
			"hint", "closing the snapshot failed, but the store lists the snapshot, so this server uses it")
		e.err = nil
	}
}

// handleSnapshotClosed records a newly stored snapshot, and calls e.done when that write has ended.
//
// If the disk is broken and the snapshot is still listed, the node stops (R16). Only the next start
// can tell whether the snapshot survived, so the node can safely neither use the snapshot nor
// ignore it.
//
// If the record can't be written, the restore normally goes ahead, since it may free space, and the
// stored closingItem still stands for the snapshot. It is given up if the store does not list the
// snapshot, like Vault's. Such a store would list the restored state itself, and after a crash the
// closingItem would make a start take that state for an unrestored snapshot.
func (n *node) handleSnapshotClosed(e snapshotClosedEvent) {
	if e.isBroken {
		e.done(e.snapshot, e.err)
		n.stopWith(e.err)
		return
	}
	n.base.recordClosed(e, n.appliedIndex())
	if e.err != nil {
		e.done(e.snapshot, e.err)
		return
	}
	n.snapshotSchedule.retry.gainComplete()
	n.writer.whenStableStoreSynced(func(err error) {
		defer n.passToRestore(e.snapshot, e.unlisted) // after e.done, which queues the restore
		if err != nil && e.unlisted != nil {
			e.done(e.snapshot, err)
			return
		}
		e.done(e.snapshot, nil)
	})
}

// --- Keeping the old snapshots until the FSM has accepted the new one

// The FSM can only restore a snapshot that is in the store, and a store removes old snapshots when
// it gets a new one. If the store removed the snapshot that the log continues, an FSM that refuses
// the new snapshot would have nothing to roll back to. So the new snapshot is revocable, and the
// old snapshots stay, until the FSM has accepted or refused the new one.

// revocableSink is a sink whose store can defer the removal of old snapshots. The file and
// in-memory sinks implement it.
type revocableSink interface {
	// closeRevocably finishes the snapshot, but keeps all older snapshots in case the FSM rejects
	// this one.
	closeRevocably() error

	// keepOrRevoke cleans up after the FSM has tried to restore this snapshot. If good is set,
	// keepOrRevoke removes the old snapshots that exceed the store's retention limit. Otherwise it
	// removes this snapshot. It returns an error only if this snapshot should have been removed but
	// may still exist.
	keepOrRevoke(good bool) error

	// reconfigure replaces the configuration of a snapshot that is not closed yet. It does not
	// block: trans is called only when the sink is closed.
	reconfigure(config configEntry, trans Transport)

	// self returns the sink itself, so that a caller can detect a wrapper that inherits these
	// methods by embedding. Such a wrapper's own Write and Close must not be bypassed.
	self() SnapshotSink
}

// asRevocableSink returns sink as a revocableSink, which can keep older snapshots until the FSM
// accepts the new one. ok is false if sink does not implement revocableSink, or only inherits the
// methods from an embedded sink.
func asRevocableSink(sink SnapshotSink) (revocable revocableSink, ok bool) {
	revocable, ok = sink.(revocableSink)
	if !ok || revocable.self() != sink {
		return nil, false
	}
	return revocable, true
}

// closeRevocably closes a sink, and keeps the older snapshots if the store supports that.
func closeRevocably(sink SnapshotSink) error {
	if s, ok := asRevocableSink(sink); ok {
		return s.closeRevocably()
	}
	return sink.Close()
}

// pruneAfterRestore cleans up the snapshot store on a worker goroutine. If the FSM has restored the
// new snapshot, older snapshots are deleted. Otherwise the new snapshot is deleted. After a
// shutdown the result is unknown, so all snapshots stay and the next start decides, as after a
// crash.
func (e *environment) pruneAfterRestore(sink SnapshotSink, err error) {
	if s, ok := asRevocableSink(sink); ok && err != ErrRaftShutdown {
		e.spawnCall(calls.SnapshotWrite, func() { _ = s.keepOrRevoke(err == nil) })
	}
}

// --- Choosing the snapshot to start from

// usableAtStart filters the store's list of snapshots. The result usable holds the snapshots that
// the log may continue from. Snapshots that the FSM has refused are left out, and the items that
// record them are returned in refused. If isUnfinishedCopy is true, the stored log is an unfinished
// copy and must be discarded. From then on u also knows the new IDs of renamed snapshots.
//
// After the FSM refuses a snapshot the node keeps appending to its old log. Restoring that snapshot
// now would discard those acknowledged entries. So a refused snapshot is usable only if the store
// has deleted the snapshot that the log continues, and kept the refused one.
func (u *snapshotRecord) usableAtStart(listed []*SnapshotMeta, term uint64) (usable []*SnapshotMeta, refused recordItems, isUnfinishedCopy bool) {
	u.followRenames(listed)
	listed, isUnfinishedCopy = u.afterReplacement(listed, term)
	hasBase := u.base == "" || slices.ContainsFunc(listed, func(meta *SnapshotMeta) bool { return !u.mayPassOver(meta) || u.isReplacing(meta) })
	for _, meta := range listed {
		if hasBase && u.items.isRefused(meta.ID) {
			refused = append(refused, refusalItems(meta)...)
		} else {
			usable = append(usable, meta)
		}
	}
	return usable, refused, isUnfinishedCopy
}

// refusalsOfDamaged returns the items that keep a later start, which may be able to read the damaged
// snapshots, from using an unrestored one that this start passes over. If the server has nothing
// else, it returns an error instead, because a refused snapshot is deleted.
func (u *snapshotRecord) refusalsOfDamaged(damaged, usable []*SnapshotMeta, logs LogStore) (recordItems, error) {
	i := slices.IndexFunc(damaged, u.isPending)
	if i >= 0 && len(usable) == 0 {
		last, err := logs.LastIndex()
		if err != nil {
			return nil, fmt.Errorf("failed to get last log index: %w", err)
		}
		if last == 0 {
			return nil, fmt.Errorf("snapshot %s %w; %s", damaged[i].ID, errOnlyCopy, remedy)
		}
	}
	return u.refusalsOfUnrestored(damaged), nil
}

var errMayBeRestored = errors.New("can't be used, but the FSM may have restored all or part of it, so don't delete it: " +
	"correct the logged cause and try again, or keep a copy of this server's files, and then start or recover the server " +
	"with an empty FSM and without NoSnapshotRestoreOnStart, each time, until it applies entries again")

// checkKeptState returns an error if the FSM may have restored all or part of an unusable snapshot.
// It is for an FSM with NoSnapshotRestoreOnStart on a server without a usable one, whose log would
// be replayed onto that state.
func (u *snapshotRecord) checkKeptState(unusable []*SnapshotMeta) error {
	if i := slices.IndexFunc(unusable, u.isPending); i >= 0 {
		return fmt.Errorf("snapshot %s %w", unusable[i].ID, errMayBeRestored)
	}
	return nil
}

// checkKeptStateForRecovery is checkKeptState for a stopped server. A recovery fails in any case if
// the store lists snapshots and none of them works, so only damaged metadata is left to check.
func checkKeptStateForRecovery(stable StableStore, snaps SnapshotStore) error {
	listed, err := usableSnapshotStore{watchedSnapshots: &watchedSnapshots{SnapshotStore: snaps}, stable: stable}.List()
	if err != nil || len(listed) > 0 {
		return err
	}
	record := optionalSnapshotRecord(stable)
	return record.checkKeptState(withDamaged(nil, snaps))
}

// errCurrentSnapshotRemoved means that the store does not list the snapshot that the log continues.
var errCurrentSnapshotRemoved = errors.New("the snapshot store has removed snapshot")

// checkRefused handles a node that would start from a snapshot that the FSM has refused. It returns
// an error if that snapshot conflicts with entries that were appended to the log after the refusal.
func (u *snapshotRecord) checkRefused(usable []*SnapshotMeta, logs LogStore) error {
	for _, meta := range usable {
		if !u.items.isRefused(meta.ID) {
			continue
		}
		index, err := logs.LastIndex()
		if err != nil || index == 0 {
			return err
		}
		last, err := getLog(logs, index)
		if err != nil {
			return err
		}
		if at, err := getLog(logs, meta.Index); last.Term > meta.Term && (err != nil || at.Term != meta.Term) {
			return fmt.Errorf("%w %s, which the log continues, and kept %s, which the FSM has "+
				"refused and which lacks entry %v; let the store retain more snapshots, and %s", errCurrentSnapshotRemoved, u.base, meta.ID, idOf(last), remedy)
		}
	}
	return nil
}

// usableSnapshotStore wraps the SnapshotStore of a stopped server. It lists only the snapshots that
// the server could start from.
type usableSnapshotStore struct {
	*watchedSnapshots
	stable StableStore // may be nil

	// logs is nil for an FSM that keeps its state, which also starts from an unfinished snapshot.
	logs LogStore

	unfinished *unfinishedSnapshots // if set, List loads the recorded failures into it
}

func (s usableSnapshotStore) List() ([]*SnapshotMeta, error) {
	listed, err := listSnapshots(s.SnapshotStore)
	if err != nil {
		return nil, err
	}
	unfinished := cmp.Or(s.unfinished, &unfinishedSnapshots{store: s.SnapshotStore})
	if s.stable != nil {
		record := optionalSnapshotRecord(s.stable)
		if s.logs != nil {
			record.dropItemsAfterRecovery(listed, s.logs)
		}
		unfinished.load(record, listed)
		listed = unfinished.withCurrentIfNoneComplete(listed, record.base)
		listed, _, _ = record.usableAtStart(listed, 0)
		listed = record.withoutContradicted(listed, s.SnapshotStore)
	}
	if s.logs != nil {
		listed = unfinished.withoutRedundant(listed, s.logs)
	}
	return listed, nil
}

// --- Reading and writing the record

// These are the formats of the lines that hold the historyRecord.
const (
	forkFormat      = "marks %d@%d %d@%d %d@%d %d@%d %d"
	abandonedFormat = "abandoned %d"
	noDataFormat    = "blank %d@%d"
)

// save writes the record to the StableStore as text, with one item per line.
func (u *snapshotRecord) save(s StableStore) error {
	lines := []string{u.base}
	for _, item := range u.items {
		lines = append(lines, item.String())
	}
	if m := u.history; m != (historyRecord{}) {
		lines = append(lines, fmt.Sprintf(forkFormat, m.confirmed.index, m.confirmed.term, m.disputed.index, m.disputed.term,
			m.replacedSnapshot.index, m.replacedSnapshot.term, m.replacingSnapshot.index, m.replacingSnapshot.term, m.unfinishedCopyTerm))
	}
	if u.history.abandonedFrom > 0 {
		lines = append(lines, fmt.Sprintf(abandonedFormat, u.history.abandonedFrom))
	}
	if end := u.history.noDataSnapshot; end.index > 0 {
		lines = append(lines, fmt.Sprintf(noDataFormat, end.index, end.term))
	}
	if u.history.followedLeader.term > 0 {
		lines = append(lines, u.history.followedLeader.String())
	}
	rec := strings.Join(lines, "\n")
	if rec == "" {
		rec = "\n" // some stores reject empty values
	}
	if err := s.Set(stablekeys.Unrestored, []byte(rec)); err != nil {
		return fmt.Errorf("%s: %w", stablekeys.Unrestored, err)
	}
	return nil
}

// loadSnapshotRecord reads from the StableStore which snapshots the FSM has not restored.
func loadSnapshotRecord(s StableStore) (snapshotRecord, error) {
	rec, err := keysOf(s).Bytes(stablekeys.Unrestored)
	if err != nil {
		return snapshotRecord{}, fmt.Errorf("failed to load the list of unrestored snapshots: %w", err)
	}
	lines := strings.Split(string(rec), "\n")
	u := snapshotRecord{base: lines[0]}
	for _, line := range lines[1:] {
		var m historyRecord
		if _, err := fmt.Sscanf(line, forkFormat, &m.confirmed.index, &m.confirmed.term, &m.disputed.index, &m.disputed.term,
			&m.replacedSnapshot.index, &m.replacedSnapshot.term, &m.replacingSnapshot.index, &m.replacingSnapshot.term, &m.unfinishedCopyTerm); err == nil {
			u.history = m
		} else if _, err := fmt.Sscanf(line, abandonedFormat, &m.abandonedFrom); err == nil {
			u.history.abandonedFrom = m.abandonedFrom
		} else if _, err := fmt.Sscanf(line, noDataFormat, &m.noDataSnapshot.index, &m.noDataSnapshot.term); err == nil {
			u.history.noDataSnapshot = m.noDataSnapshot
		} else if followed, ok := parseFollowedLeader(line); ok {
			u.history.followedLeader = followed
		} else if line != "" {
			u.items = append(u.items, parseRecordItem(line))
		}
	}
	return u, nil
}

// optionalSnapshotRecord reads the record of a stopped server, whose store may reject the key, and
// then has no record. One failed call does not prove that.
func optionalSnapshotRecord(s StableStore) snapshotRecord {
	record, err := loadSnapshotRecord(s)
	if err != nil {
		record, _ = loadSnapshotRecord(s)
	}
	return record
}

// --- The items of the record

// Each line of the stored record, apart from the first and those of the historyRecord, is one
// recordItem. Only parseRecordItem and recordItem.String know an item's text.

// itemKind tells which fact about a snapshot a recordItem states.
type itemKind uint8

const (
	kindUnrestored    itemKind = iota // the FSM has not restored the snapshot with this ID
	kindClosing                       // the same, for a snapshot that has no final ID yet
	kindRefused                       // the FSM has refused the snapshot with this ID
	kindRenamable                     // the store may give this unrestored snapshot a new ID
	kindFailedByID                    // Persist has failed for the snapshot with this entry and ID
	kindFailedAtEntry                 // Persist has failed for every snapshot with this last entry
	kindExemptByID                    // the snapshot with this entry, size and ID has not failed
	kindExemptBySize                  // no snapshot with this last entry and size has failed
)

// recordItem is one fact in the record of unrestored snapshots. Two items are equal exactly if
// their lines are, provided that they come from parseRecordItem or from the constructors below.
type recordItem struct {
	kind     itemKind
	entry    entryID // the snapshot's last entry, if the kind has one
	size     int64   // the snapshot's size in bytes, if the kind has one
	snapshot string  // the snapshot's ID, if the kind has one

	// raw is the text of a line that begins with the word of a kind, but is not written as this
	// version writes that kind. Such a line is stored again unchanged.
	raw        string
	lacksEntry bool // raw has no readable entry after its first word
}

// noItem stands for the absence of an item in the record of unrestored snapshots.
var noItem recordItem

// unrestoredItem states that the FSM has not restored a snapshot. The item's line is the bare ID.
// An ID that reads like a line of another kind therefore gives that kind, as it would after a
// restart.
func unrestoredItem(snapshot string) recordItem { return parseRecordItem(snapshot) }

// closingItem states that the FSM has not restored the snapshot that ends at id, whose sink is
// being closed.
func closingItem(id entryID) recordItem { return recordItem{kind: kindClosing, entry: id} }

// refusedItem states that the FSM has refused a snapshot. That snapshot has an unrestoredItem too.
func refusedItem(snapshot string) recordItem {
	return recordItem{kind: kindRefused, snapshot: snapshot}
}

// renamableItem states the last entry of an unrestored snapshot that the store may rename, so that
// the snapshot can be recognized under its new ID.
func renamableItem(id entryID, snapshot string) recordItem {
	return recordItem{kind: kindRenamable, entry: id, snapshot: snapshot}
}

// failedByIDItem states that a snapshot's Persist has failed. The item has the last entry too,
// because some stores give every snapshot the same ID.
func failedByIDItem(id entryID, snapshot string) recordItem {
	return recordItem{kind: kindFailedByID, entry: id, snapshot: snapshot}
}

// failedAtEntryItem states that Persist has failed for every snapshot that ends at id. The item
// names no ID or size, because a store that merges snapshots may change both.
func failedAtEntryItem(id entryID) recordItem { return recordItem{kind: kindFailedAtEntry, entry: id} }

// exemptByIDItem states that a snapshot is complete, even if a failedByIDItem or failedAtEntryItem
// covers it.
func exemptByIDItem(meta *SnapshotMeta) recordItem {
	return recordItem{kind: kindExemptByID, entry: lastEntryOf(meta), size: meta.Size, snapshot: meta.ID}
}

// exemptBySizeItem states that every snapshot with the last entry and size of meta is complete,
// whatever its ID, even if a failedByIDItem or failedAtEntryItem covers it.
func exemptBySizeItem(meta *SnapshotMeta) recordItem {
	return recordItem{kind: kindExemptBySize, entry: lastEntryOf(meta), size: meta.Size}
}

// refusalItems returns all the items that record a snapshot that the FSM has refused.
func refusalItems(meta *SnapshotMeta) recordItems {
	return recordItems{unrestoredItem(meta.ID), refusedItem(meta.ID), renamableItem(lastEntryOf(meta), meta.ID)}
}

// String returns the item's line in the stored record.
func (i recordItem) String() string {
	if i.raw != "" {
		return i.raw
	}
	switch i.kind {
	case kindClosing:
		return fmt.Sprintf("closing %v", i.entry)
	case kindRefused:
		return "refused " + i.snapshot
	case kindRenamable:
		return fmt.Sprintf("listed %v %s", i.entry, i.snapshot)
	case kindFailedByID:
		return fmt.Sprintf("failed %v %s", i.entry, i.snapshot)
	case kindFailedAtEntry:
		return fmt.Sprintf("partial %v any", i.entry)
	case kindExemptByID:
		return fmt.Sprintf("whole %v %d %s", i.entry, i.size, i.snapshot)
	case kindExemptBySize:
		return fmt.Sprintf("whole %v %d", i.entry, i.size)
	default:
		return i.snapshot
	}
}

// parseRecordItem returns the item whose String is line. A line that does not begin with the word
// of a kind is a snapshot's ID. A later version's unknown lines are kept in that way too.
func parseRecordItem(line string) recordItem {
	word, rest, hasRest := strings.Cut(line, " ")
	if !hasRest {
		return recordItem{snapshot: line}
	}
	entryText, tail, hasTail := strings.Cut(rest, " ")
	entry := parseEntryID(entryText)
	var item recordItem
	switch word {
	case "closing":
		item = closingItem(entry)
	case "refused":
		item = refusedItem(rest)
	case "listed":
		item = renamableItem(entry, tail)
	case "failed":
		item = failedByIDItem(entry, tail)
	case "partial":
		item = failedAtEntryItem(entry)
	case "whole":
		sizeText, snapshot, hasSnapshot := strings.Cut(tail, " ")
		size, _ := strconv.ParseInt(sizeText, 10, 64) // the comparison below finds an error
		item = recordItem{kind: kindExemptBySize, entry: entry, size: size, snapshot: snapshot}
		if hasSnapshot {
			item.kind = kindExemptByID
		}
	default:
		item = recordItem{snapshot: line}
	}
	if item.String() != line {
		return recordItem{kind: item.kind, entry: entry, raw: line, lacksEntry: !hasTail || entry.String() != entryText}
	}
	return item
}

// parseEntryID reads text of the form INDEX@TERM. It reports no errors: the caller compares the
// result's String with the text.
func parseEntryID(text string) (id entryID) {
	index, term, _ := strings.Cut(text, "@")
	id.index, _ = strconv.ParseUint(index, 10, 64)
	id.term, _ = strconv.ParseUint(term, 10, 64)
	return id
}

// isExemption reports whether the item exempts snapshots from a failure of Persist.
func (i recordItem) isExemption() bool { return i.kind == kindExemptByID || i.kind == kindExemptBySize }

// isExemptionAt reports whether the item exempts snapshots that end at id from a failure of
// Persist.
func (i recordItem) isExemptionAt(id entryID) bool {
	return i.isExemption() && !i.lacksEntry && i.entry == id
}

// isAboutPersist reports whether the item states a failure of Persist, or an exemption from one.
func (i recordItem) isAboutPersist() bool {
	return i.kind == kindFailedByID || i.kind == kindFailedAtEntry || i.isExemption()
}

// isAboutPersistOf reports whether the item states a failure of Persist that covers the given
// snapshot, which ends at id, or an exemption for any snapshot that ends there.
func (i recordItem) isAboutPersistOf(id entryID, snapshot string) bool {
	return i == failedByIDItem(id, snapshot) || i == failedAtEntryItem(id) || i.isExemptionAt(id)
}

// recordItems are the items of the record of unrestored snapshots, in their stored order. No method
// modifies its receiver, so goroutines may share the slice.
type recordItems []recordItem

func (r recordItems) has(item recordItem) bool { return slices.Contains(r, item) }

func (r recordItems) isRefused(snapshot string) bool { return r.has(refusedItem(snapshot)) }

// hasPendingRestore reports whether the FSM has yet to restore or refuse a snapshot.
func (r recordItems) hasPendingRestore() bool {
	return slices.ContainsFunc(r, func(item recordItem) bool {
		return item.kind == kindClosing || item.kind == kindUnrestored && !r.isRefused(item.snapshot)
	})
}

// with returns the items, followed by those of more that they lack.
func (r recordItems) with(more recordItems) recordItems {
	for _, item := range more {
		if !r.has(item) {
			r = append(slices.Clip(r), item)
		}
	}
	return r
}

// without returns the items for which drop is false.
func (r recordItems) without(drop func(recordItem) bool) recordItems {
	return slices.DeleteFunc(slices.Clone(r), drop)
}

// replacing returns the items without old and its refusal, and with item at the end unless it is
// there already. Either argument may be noItem. A closingItem is the exception: it stands once for
// each sink, because two sinks with the same last entry may be closing.
func (r recordItems) replacing(old, item recordItem) recordItems {
	refusal := refusedItem(old.String())
	r = r.without(func(other recordItem) bool { return other == refusal })
	if i := slices.Index(r, old); i >= 0 {
		r = slices.Delete(r, i, i+1)
	}
	isAnotherSink := item.kind == kindClosing && item != old
	if item != noItem && (isAnotherSink || !r.has(item)) {
		r = append(r, item)
	}
	return r
}

// renamableIDsAt returns the snapshot IDs of the renamableItems for the given last entry, oldest
// first.
func (r recordItems) renamableIDsAt(id entryID) (snapshots []string) {
	for _, item := range r {
		if item == renamableItem(id, item.snapshot) {
			snapshots = append(snapshots, item.snapshot)
		}
	}
	return snapshots
}

// withoutCopies returns the items that still hold once the FSM has the state of the given snapshot,
// which ends at id. Other snapshots with that last entry have the same state, so they no longer
// count as unrestored. A refused one may be damaged, and stays recorded by its ID.
func (r recordItems) withoutCopies(id entryID, snapshot string) recordItems {
	var outdated recordItems
	for _, other := range r.renamableIDsAt(id) {
		outdated = append(outdated, renamableItem(id, other))
		if other == snapshot || !r.isRefused(other) {
			outdated = append(outdated, unrestoredItem(other), refusedItem(other))
		}
	}
	return r.without(outdated.has)
}

// withoutFailure returns the items without those by which a new, complete snapshot that ends at id
// could be mistaken for an earlier one whose Persist has failed.
func (r recordItems) withoutFailure(id entryID, snapshot string) recordItems {
	return r.without(func(item recordItem) bool { return item.isAboutPersistOf(id, snapshot) })
}

// aboutPersistOf returns the items about the Persist of the listed snapshots, or nil if there are
// none.
func (r recordItems) aboutPersistOf(listed []*SnapshotMeta) (kept recordItems) {
	for _, item := range r {
		if slices.ContainsFunc(listed, func(meta *SnapshotMeta) bool { return item.isAboutPersistOf(lastEntryOf(meta), meta.ID) }) {
			kept = append(kept, item)
		}
	}
	return kept
}
