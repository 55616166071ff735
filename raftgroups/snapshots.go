package raftgroups

import (
	"cmp"
	"time"

	"github.com/hashicorp/raft/internal/private"
)

// This file looks after the files that the next start of each running group needs.

// groupCheckInterval is the time between two checks of all groups. It is longer than for a single
// server, because each group costs a few system calls.
const groupCheckInterval = 30 * time.Second

// checkGroups looks at the newest snapshot of each running group, until stopping is closed. It also
// writes the sentinel file if a group has shrunk to this host.
func (h *Host) checkGroups(stopping <-chan struct{}) {
	for _, t := range h.space.all() {
		if h.isClosing() {
			return
		}
		if !isRunning(t.node) {
			continue
		}
		status := t.node.Status()
		h.noteIfAlone(status)
		if t.newest.Check(status.SnapshotIndex, stopping); t.IsBaseLost() {
			private.ShortenLog(t.node.Raft)
		}
	}
}

// damagedFile returns the error of a group's condition FileDamaged, or nil.
func (t *tenant) damagedFile() error { return cmp.Or(t.keeper.host.names.Err(), t.newest.Err()) }
