// Package handoff has what stands between a node's goroutines: its mailbox, the workers that run on
// demand, the queues of observers, and the callers that wait for an index, a leadership or a
// verdict.
package handoff

import (
	"slices"
	"sync"
	"time"
)

// This file queues the events of a state machine that needs no goroutine of its own while it is
// idle.

// Mailbox is a queue of events, which at most one goroutine processes ("serves") at a time. A
// sender that finds the box idle becomes responsible for it: the sender must either call
// [Mailbox.Take] until that returns nil, or call [Mailbox.Leave] to hand the work to another
// goroutine. So every event is taken, in the order of arrival, and an idle box costs no goroutine.
//
// A Mailbox has no limit. Each sender either waits ([Mailbox.Hand]) or bounds the number of its own
// events.
type Mailbox struct {
	// Summon starts another goroutine that takes and processes the queued events. It must not
	// block.
	Summon func()

	mu       sync.Mutex
	letters  []letter
	next     int // the position in letters of the oldest event
	isServed bool
	isClosed bool
}

type letter struct {
	event any
	taken chan Outcome // nil unless the sender waits
}

// Outcome says what has become of an event.
type Outcome uint8

const (
	Queued Outcome = iota // another goroutine will take the event

	// Yours means that the event is queued in an idle box: the sender must call Take until it
	// returns nil, or Leave.
	Yours

	Taken   // a goroutine has taken the event
	Refused // the box is closed, and the event will never be taken
	Expired // the sender has withdrawn the event
)

// Put queues an event, and returns Queued, Yours or Refused. It never waits.
func (b *Mailbox) Put(event any) Outcome { return b.put(letter{event: event}) }

func (b *Mailbox) put(l letter) Outcome {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.isClosed {
		return Refused
	}
	// Reuse the slots of taken events; otherwise a busy queue would grow forever.
	if b.next > 0 && len(b.letters) == cap(b.letters) {
		b.letters, b.next = slices.Delete(b.letters, 0, b.next), 0
	}
	b.letters = append(b.letters, l)
	if b.isServed {
		return Queued
	}
	b.isServed = true
	return Yours
}

// Post queues an event for another goroutine, and returns false if the box is closed. It never
// waits.
func (b *Mailbox) Post(event any) bool {
	outcome := b.Put(event)
	if outcome == Yours {
		b.Summon()
	}
	return outcome != Refused
}

// Hand queues an event for another goroutine, and waits for the outcome: Taken, Refused or Expired.
// The argument expired is a timer's channel; if it fires first, the outcome is Expired. A nil
// channel means no timeout.
func (b *Mailbox) Hand(event any, expired <-chan time.Time) Outcome {
	taken := make(chan Outcome, 1)
	switch b.put(letter{event, taken}) {
	case Refused:
		return Refused
	case Yours:
		b.Summon()
	}
	select {
	case outcome := <-taken:
		return outcome
	case <-expired:
		b.withdraw(taken)
		return <-taken
	}
}

// withdraw removes a waiting sender's event from the queue, unless the event has already been taken
// or refused.
func (b *Mailbox) withdraw(taken chan Outcome) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if i := slices.IndexFunc(b.letters, func(l letter) bool { return l.taken == taken }); i >= 0 {
		b.letters = slices.Delete(b.letters, i, i+1)
		taken <- Expired
	}
}

// Take removes and returns the oldest event. If there is none it returns nil, and the box is idle
// again.
func (b *Mailbox) Take() any {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.next == len(b.letters) {
		b.letters, b.next, b.isServed = b.letters[:0], 0, false
		return nil
	}
	l := b.letters[b.next]
	b.letters[b.next] = letter{}
	b.next++
	if l.taken != nil {
		l.taken <- Taken
	}
	return l.event
}

// Leave tells the box that the caller stops taking events. If events are left, Leave calls Summon,
// so that another goroutine takes them.
func (b *Mailbox) Leave() {
	b.mu.Lock()
	hasMore := b.next < len(b.letters)
	b.isServed = hasMore
	b.mu.Unlock()
	if hasMore {
		b.Summon()
	}
}

// Close makes the box refuse all later events, and refuses the queued events whose senders wait in
// Hand. It returns the other queued events, which the caller must dispose of.
func (b *Mailbox) Close() (left []any) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, l := range b.letters[b.next:] {
		if l.taken != nil {
			l.taken <- Refused
		} else {
			left = append(left, l.event)
		}
	}
	b.letters, b.next, b.isClosed = nil, 0, true
	return left
}
