package raftstate

import (
	"strings"
	"sync/atomic"
)

// A timerUse notices that a service uses Tx.After or Tx.Cancel, from a dry run, an applied command
// or a snapshot. From then on the node's gate holds back no call.
//
// The leader's timers don't wait at any gate, so they would overtake a renewal that does. Which
// call is a renewal shows only when it is applied, because a dry run sees an older state. The keys
// of CallOnce don't count: they outlast every call that could repeat them.
type timerUse struct {
	isSeen  atomic.Bool
	handler atomic.Pointer[func()] // The function is nil before the node runs.
}

// note records that the timer with the given name is set or cancelled.
func (u *timerUse) note(name string) {
	if !u.isSeen.Load() && strings.HasPrefix(name, userTimerPrefix) {
		u.isSeen.Store(true)
		if handler := u.handler.Load(); handler != nil {
			(*handler)()
		}
	}
}

// whenSeen calls handler at least once, as soon as the service has used a timer.
func (u *timerUse) whenSeen(handler func()) {
	u.handler.Store(&handler)
	if u.isSeen.Load() {
		handler()
	}
}
