package raft

import (
	"sync/atomic"

	"github.com/hashicorp/raft/internal/private"
)

// This file tells the timers of package raftstate when entries enter the log. An FSM cannot see
// that: a replayed entry looks like a new one.

// init gives the timers of package raftstate their two hooks into a node. WatchAppends registers a
// function that is called with the entries that enter the log. AwaitStep waits until the main loop
// has finished its current event, so that no later proposal gets that event's older timestamp.
func init() {
	private.WatchAppends = func(node, note any) {
		f := note.(func([]*Log, uint64))
		node.(*Raft).appendWatch.watcher.Store(&f)
	}
	// sendToMainLoop blocks until the main loop takes the event, which is harmless at any time.
	private.AwaitStep = func(node any) { node.(*Raft).sendToMainLoop(callsEvent{}) }
}

// appendWatch holds the function by which package raftstate learns of entries that enter the log.
// That package sets it through private.WatchAppends.
type appendWatch struct {
	watcher atomic.Pointer[func(entries []*Log, firstNew uint64)]
}

// notify tells package raftstate, if it watches, that entries have just entered the log. They come
// from the leader of term, whose commit index is commit.
//
// That package runs its timers from the arrival of an entry, which makes sense only for an entry
// that the leader has just created. A follower that catches up also gets old entries. So notify
// passes firstNew too: the entries from that index on are of the leader's term and still
// uncommitted, and therefore new.
func (w *appendWatch) notify(entries []*Log, term, commit uint64) {
	watcher := w.watcher.Load()
	if watcher == nil {
		return
	}
	firstNew := commit + 1
	for _, e := range entries {
		if e.Term < term { // A new leader may not know yet that this entry is committed.
			firstNew = max(firstNew, e.Index+1)
		}
	}
	(*watcher)(entries, firstNew)
}
