package raft

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/raft/internal/protocol/health"
	"github.com/hashicorp/raft/internal/protocol/progress"
	"github.com/hashicorp/raft/internal/storage/snapdir"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file recognizes two ways in which snapshots fail to bring a follower up to date, however
// long the operator waits.

// --- A snapshot that does not fit
//
// The evidence is always a failed write. A follower refuses no snapshot for its announced size,
// because the store may free space as it writes, and the file system may compress. After a failure
// the follower reports DiskLow until it has room, which ends the leader's pause.

// oversizedSnapshot is a leader's snapshot for which this server had no space. The zero value
// stands for none.
type oversizedSnapshot struct {
	last entryID
	err  error

	// needed is the free space in which the snapshot would fit. It is 0 if the measured space does
	// not explain the failure, as under a quota.
	needed int64
}

// isNoSpaceError reports whether a snapshot has failed for lack of disk space.
func isNoSpaceError(err error) bool { return errors.Is(err, snapdir.ErrTooLarge) || vfs.IsFull(err) }

// noteOversizedSnapshot records why a leader's snapshot was not stored, if the reason is a lack of
// space.
func (n *node) noteOversizedSnapshot(req *InstallSnapshotRequest, err error) {
	if !isNoSpaceError(err) {
		return
	}
	// A log that has outgrown SnapshotThreshold and TrailingLogs is shortened to free space.
	n.enforceEntryLimits()
	w := &n.diskSpace
	w.oversized = oversizedSnapshot{last: entryID{req.LastLogIndex, req.LastLogTerm}, err: fmt.Errorf("failed to store %d bytes: %w", req.Size, err)}
	// The snapshot needs its size plus the disk's reserve. The last measurement explains the
	// failure only if it shows less free space than that.
	if needed := req.Size + w.lastMeasurement.reservedBytes(); w.lastMeasurement.Total > 0 && w.lastMeasurement.Free < needed {
		w.oversized.needed = needed
	}
}

// expireOversizedSnapshot forgets a snapshot that did not fit once there is room for it, or this
// server has got its entries in another way. A committed entry of a later term is proof of that
// even at a lower index, because the snapshot then came from a Restore that the cluster has given
// up.
func (n *node) expireOversizedSnapshot() {
	oversized := &n.diskSpace.oversized
	if oversized.err == nil {
		return
	}
	hasRoom := oversized.needed > 0 && n.diskSpace.lastMeasurement.Free >= oversized.needed
	if hasRoom || n.historyGuard.lastCommitted().atLeast(oversized.last) {
		n.diskSpace.forgetOversizedSnapshot()
	}
}

// forgetOversizedSnapshot forgets that a leader's snapshot did not fit on this server's disk.
func (w *spaceWatch) forgetOversizedSnapshot() { w.oversized = oversizedSnapshot{} }

// isRemoteNoSpaceError reports whether a transfer has failed for lack of space on the follower.
// Only the text of a follower's error reaches the leader.
func isRemoteNoSpaceError(err error) bool {
	text := err.Error()
	if strings.Contains(text, "raft: store: ") {
		return false // the log or the stable store is full, which has conditions of its own
	}
	return strings.Contains(text, snapdir.ErrTooLarge.Error()) ||
		slices.ContainsFunc(vfs.FullErrors(), func(full syscall.Errno) bool { return strings.Contains(text, full.Error()) })
}

const (
	// maxUnfitPause caps the pause after a snapshot that did not fit, which otherwise lasts at
	// least as long as the transfer took.
	maxUnfitPause = 10 * time.Minute

	// failedTransferCleanupTime is how long a follower may take to delete the part of a snapshot
	// that did fit, and to measure its disk again.
	failedTransferCleanupTime = 5 * spaceInterval
)

// hasGainedSpace reports whether the flags of a peer's heartbeat response show new disk space. The
// space that a failed transfer gives back is not new.
func (l *leadership) hasGainedSpace(p *peer, flags Capabilities) bool {
	clearedFlags := p.reportedFlags &^ flags
	if p.noSpaceAt.IsZero() {
		return clearedFlags&(DiskLow|DiskFull) != 0
	}
	return clearedFlags&DiskLow != 0 && p.outgoingSnapshot == nil && l.now.Sub(p.noSpaceAt) >= failedTransferCleanupTime
}

// awaitsSpace reports whether a peer can take no entries until it has space for a snapshot. That is
// so if the last transfer has failed for lack of space, and the peer is still due a snapshot. A
// peer that is restoring one, or needs one only to replace its FSM's state, does not count.
func (p *peer) awaitsSpace() bool {
	return !p.noSpaceAt.IsZero() && p.progress.State == progress.Installing && !p.needsSnapshot && !p.isRestoring
}

// --- One snapshot after another

// snapshotLoop finds out whether the leader compacts its log faster than a peer installs snapshots.
// It relies on the peer's last index alone, which every version reports, because the response to a
// snapshot is lost if the restore outlasts the transport's timeout.
type snapshotLoop struct {
	compactedIndex uint64 // the leader's last compacted index when the peer was found below it, or 0
	isRepeating    bool   // the peer has reached such an index, and is below a later one
}

// detectSnapshotLoop updates the record of whether a peer needs one snapshot after another, because
// the leader compacts its log too fast. It returns the condition SnapshotLoop from the time when
// the peer needs its second snapshot in a row until it has caught up.
func (l *leadership) detectSnapshotLoop(p *peer) health.Conditions {
	// A peer below the last compacted index needs a snapshot. A peer that reaches the remembered
	// index, but is below the current one, needs a second snapshot.
	switch compacted := l.log.lastCompacted.index; {
	case !p.lag.IsLate():
		p.snapshotLoop = snapshotLoop{}
	case p.progress.State != progress.Installing || p.reportedLastIndex >= compacted:
	case p.snapshotLoop.compactedIndex == 0:
		p.snapshotLoop.compactedIndex = compacted
	case p.reportedLastIndex >= p.snapshotLoop.compactedIndex:
		p.snapshotLoop = snapshotLoop{compactedIndex: compacted, isRepeating: true}
		p.clearReplicationFailures() // the peer has taken the last snapshot, even if the request has timed out
	}
	return health.If(p.snapshotLoop.isRepeating, health.SnapshotLoop)
}
