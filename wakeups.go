package raft

import "sync/atomic"

// This file lets any goroutine wake the main loop without blocking.

// A wakeup is a bit set of reasons to wake the main loop. Unlike events, wake-ups carry no data.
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

// next removes one reason for waking the main loop from the set, and returns the corresponding event. The set must not be empty.
func (w *wakeup) next() any {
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

// wakeups lets any goroutine wake the main loop without blocking. Repeated wake-ups for the same reason
// are merged until the main loop collects them.
type wakeups struct {
	given  atomic.Uint32
	signal func() // called when a wake-up arrives while none is pending; nil if tests step the node by hand
}

func (w *wakeups) give(reason wakeup) {
	if wakeup(w.given.Load())&reason == 0 && w.given.Or(uint32(reason)) == 0 && w.signal != nil {
		w.signal()
	}
}

// take returns and clears the pending reasons for waking the main loop.
func (w *wakeups) take() wakeup { return wakeup(w.given.Swap(0)) }
