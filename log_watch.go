package raft

import (
	"sync/atomic"

	"github.com/hashicorp/raft/internal/private"
)

// This file tells the timers of package raftstate when entries enter the log. An FSM cannot see
// that: a replayed entry looks like a new one.

// init gives package raftstate its two hooks into a node: one to watch the entries that enter the
// log, and one to wait for a step of the main loop.
func init() {
	private.WatchAppends = func(node, note any) {
		f := note.(func([]*Log, uint64))
		node.(*Raft).appendWatch.watcher.Store(&f)
	}
	// The event only causes a step, and is harmless at any time.
	private.AwaitStep = func(node any) { node.(*Raft).sendToMainLoop(callsEvent{}) }
}

// appendWatch holds the function by which package raftstate learns of entries that enter the log.
// That package sets it through private.WatchAppends.
type appendWatch struct {
	watcher atomic.Pointer[func(entries []*Log, firstNew uint64)]
}

// notify passes entries that have just entered the log to the watching function, if there is one.
// They come from the leader of term, which has the given commit index. The function also gets the
// index from which entries are new, and not a replay of entries that may be committed already.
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
