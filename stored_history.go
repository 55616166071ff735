package raft

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft/internal/logbase"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/stablekeys"
)

// This file finds how far back a stopped server's history reaches, for raftnode.Replay.

func init() {
	private.FindHistory = func(fsm, logs, stable, snaps any, version uint64, backup *private.Position, state io.Reader) (private.History, error) {
		return findHistory(fsm.(FSM), logs.(LogStore), stable.(StableStore), snaps.(SnapshotStore), version, backup, state)
	}
	private.PersistState = func(fsm, snaps any, at private.Position) (string, error) {
		_, trans := NewInmemTransport("")
		defer trans.Close()
		return writeRecovered(fsm.(FSM), NewInmemStore(), snaps.(SnapshotStore), trans, nil, entryID{at.Index, at.Term}, configEntry{})
	}
}

// findHistory implements [private.FindHistory].
func findHistory(fsm FSM, logs LogStore, stable StableStore, snaps SnapshotStore, version uint64, backup *private.Position, state io.Reader) (h private.History, err error) {
	if durable, ok := fsm.(DurableFSM); ok {
		if held, err := lastDurable(durable); err != nil || held.index > 0 {
			return h, cmp.Or(err, errors.New("the FSM has a state, which the replay would overwrite: pass one with a new database"))
		}
	} else if err := checkDurable(fsm); err != nil {
		return h, err
	}
	if _, h.Required, err = readVersions(stable, &Config{LocalID: "the server", Version: version}); err != nil {
		return h, err
	}
	cluster, _, err := keysOf(stable).ReadCluster()
	if id := ClusterID(cluster.Tag.Bound()); err != nil {
		return h, err
	} else if id != 0 {
		h.After.Cluster = id.String()
	}
	search, err := searchStores(logbase.ToStart, afterLastGap(logs, snaps), stable, snaps)
	if err != nil {
		return h, err
	}
	restore := func(meta *SnapshotMeta, state io.ReadCloser) error {
		h.After.Index, h.After.Term = meta.Index, meta.Term
		return restoreFSM(fsm, meta, state, hclog.NewNullLogger())
	}
	base, oldest, err := search.chooseOldest(backup == nil, restore)
	if err != nil {
		return h, err
	}
	if h.After.Index != oldest.index && backup == nil {
		return h, fmt.Errorf("%w; the FSM may now have a part of it, so remove that snapshot from a copy of the directory", search.failure)
	}
	_, trans := NewInmemTransport("")
	defer trans.Close()
	log, err := openLog(search.logs, base, trans)
	if err != nil {
		return h, fmt.Errorf("use another server's files, because this one could not start: %w", search.explainGap(err))
	}
	var stored uint64
	if tracker, ok := commitTracker(search.logs); ok {
		if stored, err = tracker.GetCommitIndex(); err != nil {
			return h, fmt.Errorf("failed to get commit index: %w", err)
		}
	}
	h.Last = log.last.index
	// A snapshot that has replaced the log may be that of a restore which no majority has got (R39).
	if commit := search.record.history.commitIn(&log.raftLog, stored); log.joined || search.record.history.confirmed == base || commit > base.index {
		h.Committed = max(commit, base.index)
	}
	if backup == nil {
		verdict, _, err := keysOf(stable).ReadAdded(stablekeys.Diverged)
		h.IsDiverged = h.After.Index > 0 && len(verdict) > 0 && string(verdict) != "null"
		return h, err
	}
	if err := checkContinues(&log.raftLog, oldest, h.After.Cluster, *backup); err != nil {
		return h, err
	}
	err = restore(&SnapshotMeta{Index: backup.Index, Term: backup.Term}, io.NopCloser(state))
	return h, err
}

// chooseOldest returns the end of the snapshot with which the server would start, and that of the oldest
// one from which the log leads there. Either is zero for none. It restores the oldest, if that is needed.
func (s *baseSearch) chooseOldest(isNeeded bool, restore func(*SnapshotMeta, io.ReadCloser) error) (base, oldestEnd entryID, err error) {
	logger := hclog.NewNullLogger()
	s.distrustFutureTerms(logger)
	var oldest *logbase.Snapshot
	open := func() (*SnapshotMeta, error) {
		return useSnapshot(s.snaps, oldest.ID, func(meta *SnapshotMeta, state io.ReadCloser) error {
			if oldest.IsDamaged {
				return errors.New("the snapshot has damaged metadata, or belongs to another server")
			}
			return restore(meta, state)
		})
	}
	meta, err := s.choose(logger, func(listed *SnapshotMeta) (*SnapshotMeta, error) {
		if oldest = logbase.Oldest(s.facts, s.decision.Use); oldest != s.decision.Use || !isNeeded {
			return listed, s.logErr // the log has the way to this snapshot, so its data is not needed
		}
		return open()
	})
	if err != nil || meta == nil || oldest == nil {
		return lastEntryOrZero(meta), entryID{}, err
	}
	if oldest != s.decision.Use && isNeeded {
		if _, err = open(); err != nil {
			err = fmt.Errorf("%w; if only this snapshot is at fault, remove it from a copy of the directory, to begin with a later one", err)
		}
	}
	return lastEntryOf(meta), entryID{oldest.End.Index, oldest.End.Term}, err
}

// checkContinues returns an error unless a log continues a backup. Within one cluster, an equal index
// and term prove that (§5.3). oldest is the end of a snapshot that the log continues.
func checkContinues(log *raftLog, oldest entryID, cluster string, backup private.Position) error {
	end := entryID{backup.Index, backup.Term}
	switch term, isKnown := log.term(end.index); {
	case backup.Cluster != "" && backup.Cluster != cluster:
		return fmt.Errorf("the backup is of the cluster %s, and the server is of %s: use that cluster's server; "+
			"after a recovery, use a later backup, or a copy of the directory from before it", backup.Cluster, cmp.Or(cluster, "one without an ID"))
	case log.contains(end) || end == oldest && end.index > 0:
		return nil
	case end.index > log.last.index:
		return fmt.Errorf("the backup goes up to entry %d, and the server only up to %d: use an older backup, or another server", end.index, log.last.index)
	case isKnown:
		return fmt.Errorf("the backup is of another history: its entry %d has the term %d, and the server's has %d", end.index, end.term, term)
	default:
		return fmt.Errorf("the log does not reach back to the backup's entry %d, because of compaction, a restore or a snapshot from the leader: "+
			"use another server, or a later backup", end.index)
	}
}

// afterLastGap hides the entries before a gap in a log. hashicorp/raft leaves one when it installs a
// snapshot, and the entries before it may never have been committed. It also hides those that an
// older snapshot contradicts by its term. The search itself judges the newest snapshot.
func afterLastGap(logs LogStore, snaps SnapshotStore) LogStore {
	first, firstErr := logs.FirstIndex()
	last, lastErr := logs.LastIndex()
	listed, listErr := snaps.List()
	if m, ok := logs.(MonotonicLogStore); ok && m.IsMonotonic() || cmp.Or(firstErr, lastErr, listErr) != nil {
		return logs // the caller meets the error again
	}
	var e Log
	for index := last; index > first; index-- {
		if isNotFound(logs.GetLog(index, &e)) {
			return logTail{logs, index + 1}
		} else if slices.IndexFunc(listed, func(s *SnapshotMeta) bool { return s.Index == index && s.Term > e.Term }) > 0 {
			return logTail{logs, index + 2} // that snapshot may also be left from a restore that no majority has got
		}
	}
	return logs
}

// logTail shows a LogStore from an index on.
type logTail struct {
	LogStore
	first uint64
}

func (t logTail) FirstIndex() (uint64, error) { return t.first, nil }

func (t logTail) GetLog(index uint64, e *Log) error {
	if index < t.first {
		return ErrLogNotFound
	}
	return t.LogStore.GetLog(index, e)
}
