package rafttest

import (
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/conformance"
)

// countingLogs wraps a log store and calls truncated whenever a suffix of the log is deleted.
type countingLogs struct {
	raft.LogStore
	truncated func()

	// ranges is the result of ReadsLogsOf: the outermost wrapper, or nil if the underlying store
	// has no ReadLogs.
	ranges raft.LogStore
}

// countTruncations wraps a log store so that every deletion of a log suffix calls truncated. The
// wrapper keeps the store's optional interfaces.
func countTruncations(logs raft.LogStore, truncated func()) raft.LogStore {
	s := &countingLogs{LogStore: logs, truncated: truncated}
	store := s.extended()
	if _, ok := conformance.ReadsRanges(logs); ok {
		s.ranges = store
	}
	return store
}

// extended wraps s so that it implements the same optional interfaces as the underlying store.
func (s *countingLogs) extended() raft.LogStore {
	monotonic, isMonotonic := s.LogStore.(raft.MonotonicLogStore)
	tracker, isTracker := s.LogStore.(raft.CommitTrackingLogStore)
	commits := countingCommits{s, tracker}
	switch {
	case isMonotonic && isTracker:
		return struct {
			countingCommits
			raft.MonotonicLogStore
		}{commits, monotonic}
	case isMonotonic:
		return struct {
			*countingLogs
			raft.MonotonicLogStore
		}{s, monotonic}
	case isTracker:
		return commits
	default:
		return s
	}
}

func (s *countingLogs) ReadLogs(first, last uint64, visit func(*raft.Log) bool) error {
	return raft.ReadLogs(s.LogStore, first, last, visit)
}

func (s *countingLogs) ReadsLogsOf() raft.LogStore { return s.ranges }

func (s *countingLogs) DeleteRange(lo, hi uint64) error {
	first, err := s.FirstIndex()
	if err != nil {
		return err
	}
	last, err := s.LastIndex()
	if err != nil {
		return err
	}
	err = s.LogStore.DeleteRange(lo, hi)
	if err == nil && first < lo && lo <= last && last <= hi {
		s.truncated()
	}
	return err
}

// countingCommits adds the methods of raft.CommitTrackingLogStore to countingLogs.
type countingCommits struct {
	*countingLogs
	tracker raft.CommitTrackingLogStore
}

func (s countingCommits) StageCommitIndex(index uint64) error {
	return s.tracker.StageCommitIndex(index)
}
func (s countingCommits) GetCommitIndex() (uint64, error) { return s.tracker.GetCommitIndex() }
