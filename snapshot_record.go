package raft

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/raft/internal/storage/stablekeys"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file keeps a durable record of the stored snapshots that the FSM has not restored yet: those
// received from a leader and those passed to Restore. Without the record, a restarting node could
// wrongly assume that a DurableFSM already has such a snapshot's state. The node could also fail to
// start by trying to restore a snapshot that the FSM refuses.

// unrestored is the record, kept in the StableStore, of the stored snapshots that the FSM has not
// restored. It identifies snapshots by ID, not by index and term, because some stores also list the
// FSM's live state as a snapshot, with the same index and term but another ID. A snapshot whose
// sink is being closed has no final ID yet, and is recorded under its closingID.
// snapshot_lookup.go follows a snapshot whose ID changes.
type unrestored struct {
	base string // the ID of the log's base snapshot, or empty

	// snapshots holds the IDs of snapshots that are not restored yet, or were refused, each
	// listedLine, and the lines of unfinishedSnapshots.
	snapshots []string

	// forks holds the facts about a forked history (R39); kept here so that it is written
	// atomically with base.
	forks forkRecord
}

// storedSnapshots is the main loop's knowledge of the snapshots in the store.
type storedSnapshots struct {
	base       string   // the ID of the snapshot that the log continues; empty if none
	unrestored []string // IDs of stored snapshots that the FSM has not restored
}

// maxUnrestored limits the lines for snapshots that are not restored, of which each has up to
// three. No store retains that many snapshots.
const maxUnrestored = 64

const (
	closingPrefix = "closing "

	// refusedPrefix marks a snapshot that the FSM has refused. Such a snapshot is listed twice:
	// with this prefix and without it.
	refusedPrefix = "refused "

	marksFormat     = "marks %d@%d %d@%d %d@%d %d@%d %d"
	abandonedFormat = "abandoned %d"
)

func closingID(id entryID) string { return closingPrefix + id.String() }

// has reports whether a stored snapshot is among those that the FSM has not restored.
func (u *unrestored) has(listed *SnapshotMeta) bool {
	return slices.Contains(u.snapshots, listed.ID) || slices.Contains(u.snapshots, closingID(entryID{listed.Index, listed.Term}))
}

// inForce filters the store's list of snapshots. The result usable holds the snapshots that may be
// the log's base. Snapshots that the FSM has refused are left out, and their elements of
// u.snapshots are returned in refused. If isVoid is true, the stored log is an unfinished copy and
// must be discarded. From then on u also knows the new IDs of renamed snapshots.
//
// After the FSM refuses a snapshot the node keeps appending to its old log. Restoring that snapshot
// now would discard those acknowledged entries. So a refused snapshot is usable only if the store
// has deleted the log's base snapshot and kept the refused one.
func (u *unrestored) inForce(listed []*SnapshotMeta, term uint64) (usable []*SnapshotMeta, refused []string, isVoid bool) {
	u.followRenames(listed)
	listed, isVoid = u.forks.atStart(listed, term)
	hasBase := u.base == "" || slices.ContainsFunc(listed, func(meta *SnapshotMeta) bool { return !u.has(meta) })
	for _, meta := range listed {
		if hasBase && slices.Contains(u.snapshots, refusedPrefix+meta.ID) {
			refused = append(refused, refusedLines(meta)...)
		} else {
			usable = append(usable, meta)
		}
	}
	return usable, refused, isVoid
}

// errBaseRemoved means that the store does not list the snapshot that the log continues.
var errBaseRemoved = errors.New("the snapshot store has removed snapshot")

// checkRefused handles a node that would start from a snapshot that the FSM has refused. It returns
// an error if that snapshot conflicts with entries that were appended to the log after the refusal.
func (u *unrestored) checkRefused(usable []*SnapshotMeta, logs LogStore) error {
	for _, meta := range usable {
		if !slices.Contains(u.snapshots, refusedPrefix+meta.ID) {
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
				"refused and which lacks entry %v; let the store retain more snapshots, and %s", errBaseRemoved, u.base, meta.ID, idOf(last), remedy)
		}
	}
	return nil
}

// snapshotsInForce wraps the SnapshotStore of a stopped server. It lists only the snapshots that
// the server could start from.
type snapshotsInForce struct {
	*watchedSnapshots
	stable StableStore // may be nil

	// logs is nil for an FSM that keeps its state, which also starts from an unfinished snapshot.
	logs LogStore

	unfinished *unfinishedSnapshots // if set, List loads the recorded failures into it
}

func (s snapshotsInForce) List() ([]*SnapshotMeta, error) {
	listed, err := listSnapshots(s.SnapshotStore)
	if err != nil {
		return nil, err
	}
	unfinished := cmp.Or(s.unfinished, &unfinishedSnapshots{store: s.SnapshotStore})
	if s.stable != nil {
		lacking, _ := loadUnrestored(s.stable) // a store that rejects this key has no such record
		if s.logs != nil {
			lacking.allowForRecovery(listed, s.logs)
		}
		unfinished.load(lacking, listed)
		listed = unfinished.withBase(listed, lacking.base)
		listed, _, _ = lacking.inForce(listed, 0)
	}
	if s.logs != nil {
		listed = unfinished.withoutNeedless(listed, s.logs)
	}
	return listed, nil
}

// save writes the list of unrestored snapshots to the StableStore, with one ID per line.
func (u *unrestored) save(s StableStore) error {
	lines := append([]string{u.base}, u.snapshots...)
	if m := u.forks; m != (forkRecord{}) {
		lines = append(lines, fmt.Sprintf(marksFormat, m.confirmed.index, m.confirmed.term, m.disputed.index, m.disputed.term,
			m.from.index, m.from.term, m.to.index, m.to.term, m.voidIn))
	}
	if u.forks.abandonedFrom > 0 {
		lines = append(lines, fmt.Sprintf(abandonedFormat, u.forks.abandonedFrom))
	}
	if u.forks.followed.term > 0 {
		lines = append(lines, u.forks.followed.String())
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

// loadUnrestored reads from the StableStore which snapshots the FSM has not restored.
func loadUnrestored(s StableStore) (unrestored, error) {
	rec, err := keysOf(s).Bytes(stablekeys.Unrestored)
	if err != nil {
		return unrestored{}, fmt.Errorf("failed to load the list of unrestored snapshots: %w", err)
	}
	lines := strings.Split(string(rec), "\n")
	u := unrestored{base: lines[0]}
	for _, line := range lines[1:] {
		var m forkRecord
		if _, err := fmt.Sscanf(line, marksFormat, &m.confirmed.index, &m.confirmed.term, &m.disputed.index, &m.disputed.term,
			&m.from.index, &m.from.term, &m.to.index, &m.to.term, &m.voidIn); err == nil {
			u.forks = m
		} else if _, err := fmt.Sscanf(line, abandonedFormat, &m.abandonedFrom); err == nil {
			u.forks.abandonedFrom = m.abandonedFrom
		} else if followed, ok := parseFollowMark(line); ok {
			u.forks.followed = followed
		} else if line != "" {
			u.snapshots = append(u.snapshots, line)
		}
	}
	return u, nil
}

// noteUnrestored updates the list of snapshots that the FSM has not restored, and queues the list
// for writing. It removes the snapshot ID old and adds id. Either argument may be empty.
func (n *node) noteUnrestored(old, id string) {
	snapshots := slices.DeleteFunc(slices.Clone(n.unrestored), func(line string) bool { return line == refusedPrefix+old })
	// Remove only the first match: two sinks with the same closingID may be closing.
	if i := slices.Index(snapshots, old); i >= 0 {
		snapshots = slices.Delete(snapshots, i, i+1)
	}
	if id != "" && (id != old && strings.HasPrefix(id, closingPrefix) || !slices.Contains(snapshots, id)) {
		snapshots = append(snapshots, id)
	}
	n.unrestored = snapshots
	n.saveSnapshotRecord()
}

// saveSnapshotRecord queues for writing the record that names the log's base, the snapshots that
// the FSM has not restored, and the forkRecord.
func (n *node) saveSnapshotRecord() {
	n.unrestored = n.unrestored[max(0, len(n.unrestored)-maxUnrestored):]
	n.writer.setUnrestored(unrestored{n.base, slices.Concat(n.unrestored, n.fsm.unfinished.lines()), n.forks.record})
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
}

// closeUnrestored durably records that a snapshot is not restored yet, and then closes the sink.
// Finally the main loop calls done with the snapshot's ID. A snapshot that the FSM refuses stays
// recorded, because the store may keep that snapshot.
func (n *node) closeUnrestored(sink SnapshotSink, id entryID, done func(snapshot string, err error)) {
	n.noteUnrestored("", closingID(id))
	w := &n.work
	w.closing = append(w.closing, id)
	closed := func(snapshot string, err error) {
		i := slices.Index(w.closing, id)
		w.closing = slices.Delete(w.closing, i, i+1)
		done(snapshot, err)
	}
	n.writer.whenHardSynced(func(err error) {
		known := append(slices.Clone(n.unrestored), n.base)
		n.spawn(func() {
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

// closeSink closes the sink of an unrestored snapshot, and notes in e what the store has made of
// it. known has the IDs of earlier snapshots.
func (s *shared) closeSink(sink SnapshotSink, known []string, e *snapshotClosedEvent) {
	_, isOwn := trialOf(sink)
	e.err = closeOnTrial(sink)
	if e.err == nil && isOwn {
		return
	}
	listed, listErr := awaitList(s.snaps, s.stopping)
	isListed := slices.ContainsFunc(endingAt(listed, e.id), func(meta *SnapshotMeta) bool {
		return e.err == nil || meta.ID == sink.ID() || !isOwn && !slices.Contains(known, meta.ID)
	})
	e.mayBeListed = !isOwn && (isListed || listErr != nil)
	if e.err == nil && !e.mayBeListed { // a store may hide a snapshot while it merges it
		e.mayBeListed = !s.fsm.unfinished.opens(sink.ID())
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

// handleSnapshotClosed adds the final ID of a newly stored snapshot to the list of those that the
// FSM has not restored, queues the list for writing, and calls e.done when that write has succeeded
// or failed.
//
// If the disk is broken and the snapshot is still listed, the node stops (R16). Only the next start
// can tell whether the snapshot survived, so the node can safely neither use the snapshot nor
// ignore it.
func (n *node) handleSnapshotClosed(e snapshotClosedEvent) {
	if e.isBroken {
		e.done(e.snapshot, e.err)
		n.stopWith(e.err)
		return
	}
	// If the FSM is at that entry, the list may show its live state.
	if e.mayBeListed && e.id.index != n.applied() && e.id != n.log.snap {
		n.noteUnrestored("", listedLine(e.id, e.snapshot))
	}
	if e.err != nil {
		if e.mayBeListed && e.snapshot != n.base { // the node goes on without the snapshot
			n.noteUnrestored("", e.snapshot)
			n.noteUnrestored("", refusedPrefix+e.snapshot)
		}
		n.noteUnrestored(closingID(e.id), "")
		e.done(e.snapshot, e.err)
		return
	}
	n.fsm.unfinished.succeed(e.id, e.snapshot)
	if n.taking.failsAtACost {
		n.taking.replaces = false // there is a whole snapshot to lose again
	}
	n.noteUnrestored(closingID(e.id), e.snapshot)
	n.writer.whenHardSynced(func(error) { e.done(e.snapshot, nil) })
}

// The FSM can only restore a snapshot that is in the store, and a store removes old snapshots when
// it gets a new one. If the store removed the log's base, an FSM that refuses the new snapshot
// would have nothing to roll back to. So the new snapshot is "on trial", and the old snapshots
// stay, until the FSM has accepted or refused the new one.

// trialSink is a sink whose store can defer the removal of old snapshots. The file and in-memory
// sinks implement it.
type trialSink interface {
	// closeOnTrial finishes the snapshot, but keeps all older snapshots in case the FSM rejects
	// this one.
	closeOnTrial() error

	// endTrial cleans up after the FSM has tried to restore this snapshot. If good is set, endTrial
	// removes the old snapshots that exceed the store's retention limit. Otherwise it removes this
	// snapshot. It returns an error only if this snapshot should have been removed but may still
	// exist.
	endTrial(good bool) error

	// reconfigure replaces the configuration of a snapshot that is not closed yet. It does not
	// block: trans is called only when the sink is closed.
	reconfigure(config configEntry, trans Transport)

	// self returns the sink itself, so that a caller can detect a wrapper that inherits these
	// methods by embedding. Such a wrapper's own Write and Close must not be bypassed.
	self() SnapshotSink
}

// trialOf returns sink as a trialSink, which can keep older snapshots until the FSM accepts the new
// one. ok is false if sink does not implement trialSink, or only inherits the methods from an
// embedded sink.
func trialOf(sink SnapshotSink) (trial trialSink, ok bool) {
	trial, ok = sink.(trialSink)
	if !ok || trial.self() != sink {
		return nil, false
	}
	return trial, true
}

// closeOnTrial closes a sink, and keeps the older snapshots if the store supports that.
func closeOnTrial(sink SnapshotSink) error {
	if s, ok := trialOf(sink); ok {
		return s.closeOnTrial()
	}
	return sink.Close()
}

// endTrial cleans up the snapshot store on a worker goroutine. If the FSM has restored the new
// snapshot, older snapshots are deleted. Otherwise the new snapshot is deleted. After a shutdown
// the result is unknown, so all snapshots stay and the next start decides, as after a crash.
func (e *environment) endTrial(sink SnapshotSink, err error) {
	if s, ok := trialOf(sink); ok && err != ErrRaftShutdown {
		e.spawn(func() { _ = s.endTrial(err == nil) })
	}
}
