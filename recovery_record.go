package raft

import (
	"errors"
	"fmt"
)

// This file corrects the snapshotRecord during a recovery, so that the next start uses the
// recovery's result.
//
// A recovery passes over a stray that it can't list, open or restore. The next start would try that
// snapshot again, perhaps with success, and come up with the old members. So the recovery records
// it as dropped.

// discardUnfinishedCopy deletes an unfinished copy of a leader's log, as a start would, and clears
// its record, or the next start would discard the entries that follow. Call it once the server's
// snapshot has proved usable, and before the term rises: a start keeps the copy after a higher term.
func (s *baseSearch) discardUnfinishedCopy(logs LogStore, stable StableStore) error {
	if !s.decision.DiscardsLog {
		return nil
	}
	if err := deleteLog(logs); err != nil {
		return err
	}
	s.record.history = s.record.history.withoutReplacement()
	return s.record.save(stable)
}

// recordRecovery stores that the log continues the recovery's snapshot. It fails only if the old
// record could make a start choose another snapshot. Otherwise that start merely logs that entries
// were lost.
func (s *baseSearch) recordRecovery(stable StableStore, recovered *SnapshotMeta, history historyRecord) error {
	old := s.record
	if latest, err := loadSnapshotRecord(stable); err == nil { // the first read may have failed
		old = latest
	}
	record := snapshotRecord{history: history}
	last := lastEntryOf(recovered)
	record.Adopt(recovered.ID, last.entry())
	mayMislead := old.history.replacedSnapshot.index > 0
	if old.hasFaults() {
		// Search again, because writing the snapshot may have renamed or removed others.
		old.BaseID, old.BaseEnd = record.BaseID, record.BaseEnd
		now, err := newBaseSearch(s.facts, s.logs, old, s.unfinished)
		if err != nil {
			return err
		}
		record.Record, record.items = now.facts.After(recovered.ID, last.entry()), old.items.withoutFailure(last, recovered.ID)
		strays := now.straysIn(record.Record)
		if len(strays) > 0 && len(snapshotsEndingAt(now.listed, last)) == 0 {
			return fmt.Errorf("the snapshot store does not list it, but %s, which the recovery could not use: "+
				"remove that one from the store, and repeat the recovery", strays[0])
		}
		mayMislead = mayMislead || len(strays) > 0 || len(old.items) > 0 || record.differsFrom(old)
	}
	record.ForcedMembers = membersOf(recovered.Configuration)
	if err := record.save(stable); mayMislead {
		return err
	}
	return nil
}

// recordRecoveryInLog stores that a recovery without an FSM goes on from the chosen snapshot.
func (s *baseSearch) recordRecoveryInLog(stable StableStore) error {
	// The search takes a record that it can't read for none, since the store may reject the key.
	stored, err := loadSnapshotRecord(stable)
	if err != nil {
		return err
	}
	if stored.differsFrom(s.record) {
		return errors.New("the StableStore has failed to read its record of snapshots; repeat the recovery")
	}
	// Once the log has the recovery's entry, a start can no longer tell which failures have ended.
	record := snapshotRecord{s.facts.AfterRecoveryWithoutFSM(s.decision.Use), s.failures(), stored.history}
	if !record.differsFrom(stored) {
		return nil
	}
	s.record = record
	return record.save(stable)
}
