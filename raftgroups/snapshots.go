package raftgroups

import (
	"cmp"
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/private"
)

// This file looks after the files that the next start of each running group needs.
//
// Groups take turns to replace a lost snapshot, and overlap only if all would need over 90 s.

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
		t.newest.Check(status.SnapshotIndex, stopping)
	}
}

// replacementTime is the time within which all groups of a host begin to replace their lost
// snapshots. A group may just miss one round, or have to decline in it, and must not wait for more
// than five minutes in all.
const replacementTime = 90 * time.Second

// replaceSnapshots lets the groups that have lost their snapshot take a new one, until stopping is
// closed. They take turns, because one cause often hits all of them. Snapshots overlap only if one
// outlasts its share of replacementTime, as it does if the FSM hangs.
func (h *Host) replaceSnapshots(stopping <-chan struct{}) {
	lost := slices.DeleteFunc(h.space.all(), func(t *tenant) bool { return !t.IsBaseLost() || !isRunning(t.node) })
	end := time.Now().Add(replacementTime)
	for i, t := range lost {
		done := make(chan struct{})
		go func() { // this goroutine ends at the latest when the node stops
			defer close(done)
			private.NodeOf(t.node.Raft).ReplaceLostSnapshot()
		}()
		select {
		case <-done:
		case <-time.After(time.Until(end) / time.Duration(len(lost)-i)):
		case <-stopping:
			return
		}
	}
}

// damagedFile returns the error of a group's condition FileDamaged, or nil.
func (t *tenant) damagedFile() error { return cmp.Or(t.keeper.host.names.Err(), t.newest.Err()) }
