package raftgroups

import (
	"cmp"
	"time"
)

// This file notices that a group has lost the snapshot that its next start needs.

// snapshotCheckInterval is the time between two checks of all groups. It is longer than for a single
// server, because each group costs a few system calls.
const snapshotCheckInterval = 30 * time.Second

// checkSnapshots looks at the newest snapshot of each running group, until stopping is closed.
func (h *Host) checkSnapshots(stopping <-chan struct{}) {
	for _, t := range h.space.all() {
		if h.isClosing() {
			return
		}
		if base := t.base.Load(); base != nil && isRunning(t.node) {
			t.newest.Check(t.node.Status().SnapshotIndex, stopping)
		}
	}
}

// damagedFile returns the error of a group's condition FileDamaged, or nil.
func (t *tenant) damagedFile() error { return cmp.Or(t.keeper.host.names.Err(), t.newest.Err()) }
