package private

import "io"

// FindHistory finds the history with which a stopped server would start, as far back as its
// raft.LogStore, raft.StableStore and raft.SnapshotStore have it. The log must have no gaps. version
// is the caller's raft.Config.Version. FindHistory passes the oldest snapshot from which the log
// continues to restore, unless the log is whole. If restore fails, it may be called with another
// snapshot. Package raft sets the hook for package raftstate.
var FindHistory func(logs, stable, snaps any, version uint64, restore func(io.Reader) error) (History, error)

// History says which stored entries follow the snapshot that FindHistory has restored.
type History struct {
	After     uint64 // the snapshot's index, or 0 if the log is whole
	Last      uint64 // the last entry, or After if none follows
	Committed uint64 // the last index that is known to be committed
}
