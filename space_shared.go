package raft

import (
	"github.com/hashicorp/raft/internal/snapdir"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file handles a filling disk (R35) for a node that shares the disk with many others. The host of these nodes
// measures the disk, decides on the disk's stage (tight, low or full), and asks for snapshots. A node reads the stage
// on demand, so a change of stage never wakes an idle node.

func init() {
	snapdir.Of = func(snapshots any) *snapdir.Store { return &snapshots.(*FileSnapshotStore).files }
	vfs.CompactLog = func(node any) { node.(*Raft).report(spaceMeasuredEvent{}) }
}

// hostDisk returns the host's monitor of the shared disk, or nil if the node measures its own disk or none is measured.
func (w *spaceWatch) hostDisk() vfs.SharedDisk {
	if w.store == nil {
		return nil
	}
	return w.store.Watch.Shared
}

// followHost copies a shared disk's stage (tight, low or full) from the host. It reports whether the disk is shared.
func (w *spaceWatch) followHost() bool {
	if w.hostStage == nil && w.hostDisk() != nil {
		w.hostStage = w.hostDisk().Stage()
	}
	if w.hostStage != nil {
		s := w.hostStage.Load()
		w.last.Space, w.tight, w.low, w.full = s.Space, s.Tight, s.Low, s.Full || w.refused
	}
	return w.hostStage != nil
}

// flushShared tells the host how many bytes the node has appended, and which snapshot is the base of the node's log.
func (w *spaceWatch) flushShared(disk vfs.SharedDisk, v storageView) {
	if w.appended > w.spent {
		disk.Spend(w.appended - w.spent)
		w.spent = w.appended
	}
	if v.base != w.last.base {
		disk.SetBase(v.base)
		w.last.base = v.base
	}
	w.refused = v.outage.isFull()
	if w.followHost(); w.full {
		w.toForward.refuse(ErrDiskFull)
	}
	w.setSnapshotFloor(v)
}
