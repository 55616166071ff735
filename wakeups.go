package raft

import "sync/atomic"

// This file lets any goroutine wake the main goroutine without blocking.

// A wakeup is a bit set of reasons to wake the main goroutine. Unlike events, wake-ups carry no data.
type wakeup uint32

const (
	wakeForStop wakeup = 1 << iota
	wakeForDeadline
	wakeForProposals
	wakeForReads
	wakeForHeartbeats
	wakeForTurn
	wakeForCalls
)

// next removes one reason for waking the main goroutine from the set, which must not be empty, and returns the
// corresponding event.
func (w *wakeup) next() interface{} {
	reason := *w & -*w
	*w &^= reason
	switch reason {
	case wakeForStop:
		return stopEvent{}
	case wakeForDeadline:
		return timeoutEvent{}
	case wakeForProposals:
		return proposalsEvent{}
	case wakeForReads:
		return readsEvent{}
	case wakeForHeartbeats:
		return heartbeatsEvent{}
	case wakeForTurn:
		return turnEvent{}
	default:
		return callsEvent{}
	}
}

// wakeups lets any goroutine wake the main goroutine without blocking. Repeated wake-ups for the same reason
// are merged until the main goroutine collects them.
type wakeups struct {
	given  atomic.Uint32
	signal chan struct{} // capacity 1; signals that a reason was added
}

func newWakeups() *wakeups { return &wakeups{signal: make(chan struct{}, 1)} }

func (w *wakeups) give(reason wakeup) {
	if wakeup(w.given.Or(uint32(reason)))&reason != 0 {
		return
	}
	select {
	case w.signal <- struct{}{}:
	default:
	}
}

// take returns and clears the pending reasons for waking the main goroutine. The result is empty if an earlier
// call already collected the reason that was signalled.
func (w *wakeups) take() wakeup { return wakeup(w.given.Swap(0)) }
