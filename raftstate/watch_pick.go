package raftstate

import (
	"cmp"
	"sync/atomic"
	"unsafe"
)

// This file checks that the function of a watch keeps picking the Map that its feed follows.
//
// It does so at each change of the state. To check only at an update would leave a watch silent for
// ever once all writes go to another Map. A call for each watcher would let idle ones slow every write.

// A pick is a function that watchers have passed to Watch. Those with the same function share it, so
// that a change of the state costs one call for all of them.
type pick[S any, K cmp.Ordered, V any] struct {
	field      func(*S) *Map[K, V]
	watchers   int
	hasStrayed atomic.Bool // In some state it has not picked the feed's Map.
}

// offsetIn returns the position in a state of the Map that field picks. The result is not below the
// state's size if the Map is elsewhere.
func offsetIn[S any, K cmp.Ordered, V any](state *S, field func(*S) *Map[K, V]) uintptr {
	return uintptr(unsafe.Pointer(field(state))) - uintptr(unsafe.Pointer(state))
}

// identityOf returns the address of a function's closure. reflect only gives that of its code, which
// closures with different variables share. Go does not promise this layout, so
// TestWatchFailsIfItsFunctionPicksAnotherMap guards it.
func identityOf[F any](f F) unsafe.Pointer { return *(*unsafe.Pointer)(unsafe.Pointer(&f)) }

// check marks p if it misses the Map at an offset, and reports whether it has. A panic is a miss.
func (p *pick[S, K, V]) check(state *S, offset uintptr) (hasStrayed bool) {
	defer func() {
		if hasStrayed = recover() != nil || hasStrayed; hasStrayed {
			p.hasStrayed.Store(true)
		}
	}()
	return offsetIn(state, p.field) != offset
}

// addPick makes the feed check a function against its newest state, and against all later ones.
func (f *feed[S, K, V]) addPick(field func(*S) *Map[K, V]) *pick[S, K, V] {
	f.advancing.Lock()
	defer f.advancing.Unlock()
	p := f.picks[identityOf(field)]
	if p == nil || p.hasStrayed.Load() {
		p = &pick[S, K, V]{field: field}
		p.check(new(*f.state), f.offset)
		f.picks[identityOf(field)] = p
	}
	p.watchers++
	return p
}

func (f *feed[S, K, V]) removePick(p *pick[S, K, V]) {
	f.advancing.Lock()
	defer f.advancing.Unlock()
	if p.watchers--; p.watchers == 0 && f.picks[identityOf(p.field)] == p {
		delete(f.picks, identityOf(p.field))
	}
}

// checkPicks checks all picks against a copy of a state, and reports whether one has just strayed.
// The caller holds f.advancing.
func (f *feed[S, K, V]) checkPicks(state S) (hasStrayed bool) {
	for _, p := range f.picks {
		hasStrayed = !p.hasStrayed.Load() && p.check(&state, f.offset) || hasStrayed
	}
	return hasStrayed
}
