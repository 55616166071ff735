package raft

import (
	"cmp"
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft/internal/logbase"
	"github.com/hashicorp/raft/internal/private"
)

// This file finds how far back a stopped server's history reaches, for raftnode.Replay.

func init() {
	private.FindHistory = func(logs, stable, snaps any, version uint64, backup *private.Position, restore func(io.Reader, private.Position) error) (private.History, error) {
		return findHistory(logs.(LogStore), stable.(StableStore), snaps.(SnapshotStore), version, backup, restore)
	}
	private.PersistState = func(fsm, snaps any, at private.Position) (string, error) {
		_, trans := NewInmemTransport("")
		defer trans.Close()
		return writeRecovered(fsm.(FSM), NewInmemStore(), snaps.(SnapshotStore), trans, nil, entryID{at.Index, at.Term}, configEntry{})
	}
}

// findHistory implements [private.FindHistory].
func findHistory(logs LogStore, stable StableStore, snaps SnapshotStore, version uint64, backup *private.Position,
	restore func(io.Reader, private.Position) error) (h private.History, err error) {
	if _, h.Required, err = readVersions(stable, &Config{LocalID: "the server", Version: version}); err != nil {
		return h, err
	}
	cluster, _, err := keysOf(stable).ReadCluster()
	if id := ClusterID(cluster.Tag.Bound()); err != nil {
		return h, err
	} else if id != 0 {
		h.After.Cluster = id.String()
	}
	search, err := searchStores(logbase.ToStart, afterLastGap(logs), stable, snaps)
	if err != nil {
		return h, err
	}
	var use func(*logbase.Snapshot, io.Reader) error
	if backup == nil {
		use = func(s *logbase.Snapshot, state io.Reader) error {
			h.After.Index, h.After.Term = s.End.Index, s.End.Term
			return restore(state, h.After)
		}
	}
	base, oldest, err := search.chooseOldest(use)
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
		return h, search.explainGap(err)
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
	if backup != nil {
		h.After.Index, h.After.Term = backup.Index, backup.Term
		err = checkContinues(&log.raftLog, oldest, h.After.Cluster, *backup)
	}
	return h, err
}

// chooseOldest returns the end of the snapshot with which the server would start, and that of the oldest
// one from which the log leads there. Either is zero for none. It passes the oldest to use, if that
// is not nil.
func (s *baseSearch) chooseOldest(use func(*logbase.Snapshot, io.Reader) error) (base, oldestEnd entryID, err error) {
	logger := hclog.NewNullLogger()
	s.distrustFutureTerms(logger)
	var oldest *logbase.Snapshot
	open := func() (*SnapshotMeta, error) {
		return useSnapshot(s.snaps, oldest.ID, func(_ *SnapshotMeta, state io.ReadCloser) error {
			if oldest.IsDamaged {
				return errors.New("the snapshot has damaged metadata, or belongs to another server")
			}
			return use(oldest, state)
		})
	}
	meta, err := s.choose(logger, func(listed *SnapshotMeta) (*SnapshotMeta, error) {
		if oldest = logbase.Oldest(s.facts, s.decision.Use); oldest != s.decision.Use || use == nil {
			return listed, s.logErr // the log has the way to this snapshot, so its data is not needed
		}
		return open()
	})
	if err != nil || meta == nil || oldest == nil {
		return lastEntryOrZero(meta), entryID{}, err
	}
	if oldest != s.decision.Use && use != nil {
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
// snapshot, and the entries before it may never have been committed.
func afterLastGap(logs LogStore) LogStore {
	first, firstErr := logs.FirstIndex()
	last, lastErr := logs.LastIndex()
	if m, ok := logs.(MonotonicLogStore); ok && m.IsMonotonic() || firstErr != nil || lastErr != nil {
		return logs // the caller meets the error again
	}
	var e Log
	for index := last; index > first; index-- {
		if isNotFound(logs.GetLog(index, &e)) {
			return logTail{logs, index + 1}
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
