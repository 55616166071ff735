package raftstate

import (
	"math/bits"
	"slices"
	"sync"
	"time"
	"weak"

	"github.com/hashicorp/raft/internal/private"
)

// This file finds the times in which no client could renew a lease (Tx.Lease).
//
// While there are leases, each server looks at its node regularly. The node counts the elections,
// and the commands that it has refused for lack of space. A look that comes late reveals a pause of
// the process, and entries that stay unapplied reveal a stalled disk or state machine. Followers
// look too, because the leadership may be transferred to them.
//
// A short loss of the quorum ends in no election, and may fall between two regular heartbeats. So a
// leader that has not heard from a majority for a sixteenth of the shortest lease sends heartbeats.
// An overdue answer reveals a gap in the contact, which counts like a pause.
//
// Only the leader uses the findings, and only when a lease is due, so that a renewal costs no more
// than that of any timer.

const (
	// A server looks so many times during the shortest lease, within these bounds.
	looksPerLease                    = 16
	minLookInterval, maxLookInterval = 5 * time.Millisecond, 250 * time.Millisecond

	// minStall is how long entries must stay unapplied for an outage. A commit far away is no outage.
	minStall = time.Second

	// minGap is how late a majority's answer may be, beyond two round trips and a look.
	minGap = 100 * time.Millisecond

	// A pause or a gap that lasts for this part of a lease gives the lease its whole time again. A
	// shorter one adds only its own length, or else hiccups would keep a long lease for ever. So
	// does any stall, because a service's own slow commands may cause stalls all the time.
	partForWholeTime = 8
)

// outages records one server's outages, in the monotonic time of its schedule.
type outages struct {
	monotonicZero time.Time

	mu             sync.Mutex
	progress       func() private.Progress // The function is nil before the node runs.
	sendHeartbeats func()
	next           *time.Timer   // The Go timer for the next look, or nil without leases.
	interval       time.Duration // The interval is 0 without leases.
	shortest       time.Duration // The time of the shortest lease, or up to half less.

	leases [64]leaseClass // The present leases, by the bit length of their time.

	seen     private.Progress // What the last look has seen.
	lookedAt time.Duration
	movedAt  time.Duration // The last look at which no entries were stuck.
	heardAt  time.Duration // The last look that found a new contact with a majority, or needed none.
	askedAt  time.Duration // The first look since then that has sent heartbeats, or 0.
	resumeAt uint64        // The entry that ends the present interruption once it is applied, or 0.

	lost  time.Duration // The sum of all pauses, gaps and stalls.
	ended []outage      // The outages that are longer than each later one, oldest first.
}

// An outage has a length that decides which leases get their whole time again.
type outage struct{ end, length time.Duration }

// A leaseClass counts leases whose times differ by less than a factor of two.
type leaseClass struct {
	count    int
	shortest time.Duration // The shortest time since the count was last 0.
}

func classOf(d time.Duration) int { return bits.Len64(uint64(max(d, 0))) }

// start connects o to its node.
func (o *outages) start(progress func() private.Progress, sendHeartbeats func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.progress, o.sendHeartbeats = progress, sendHeartbeats
	o.beginLooking()
}

// addLease makes the looks frequent enough for a new lease, and returns the time lost so far.
func (o *outages) addLease(delay time.Duration) (lost time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	class := &o.leases[classOf(delay)]
	if class.count++; class.count == 1 || delay < class.shortest {
		class.shortest = delay
	}
	if o.interval == 0 {
		o.followShortest()
		o.beginLooking()
	} else if delay < o.shortest {
		o.look() // The pending look would seem late by the new interval.
		o.followShortest()
		o.scheduleLook()
	}
	return o.lost
}

// removeLease lets the looks become rarer, from the next one on.
func (o *outages) removeLease(delay time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.leases[classOf(delay)].count--
}

// followShortest sets the interval for the shortest lease.
func (o *outages) followShortest() {
	for _, class := range &o.leases {
		if class.count > 0 {
			o.shortest, o.interval = class.shortest, min(max(class.shortest/looksPerLease, minLookInterval), maxLookInterval)
			return
		}
	}
}

// stopLooking is called when no lease is left.
func (o *outages) stopLooking() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.interval = 0
	clear(o.leases[:])
	o.scheduleLook()
}

func (o *outages) beginLooking() {
	o.lookedAt = time.Since(o.monotonicZero)
	o.movedAt, o.heardAt, o.askedAt = o.lookedAt, o.lookedAt, 0
	o.scheduleLook()
}

func (o *outages) scheduleLook() {
	switch {
	case o.interval == 0 || o.progress == nil || o.seen.HasStopped:
		if o.next != nil {
			o.next.Stop()
		}
	case o.next != nil:
		o.next.Reset(o.interval)
	default:
		weakOutages := weak.Make(o) // The Go timer must not keep a stopped node's state in memory.
		o.next = time.AfterFunc(o.interval, func() {
			if o := weakOutages.Value(); o != nil {
				o.mu.Lock()
				defer o.mu.Unlock()
				o.look()
				o.followShortest()
				o.scheduleLook()
			}
		})
	}
}

// look records what has happened since the last look. The caller holds the lock.
func (o *outages) look() {
	if o.progress == nil || o.interval == 0 {
		return
	}
	now, p := time.Since(o.monotonicZero), o.progress()
	if pause := now - o.lookedAt; pause > 2*o.interval {
		o.lost, o.movedAt = o.lost+pause, o.movedAt+pause-o.interval
		if o.askedAt > 0 {
			o.askedAt += pause - o.interval
		}
		o.noteEnd(now, pause)
	}
	o.lookAtContact(now, p)
	if p.Applied != o.seen.Applied || p.Applied >= min(o.seen.Last, p.Last) {
		if stall := now - o.movedAt; stall > minStall {
			o.lost += stall
			o.noteEnd(now, 0)
		}
		o.movedAt = now
	}
	if p.Interruptions != o.seen.Interruptions {
		o.resumeAt = max(p.Last, 1)
	}
	if o.resumeAt > 0 && p.Applied >= min(o.resumeAt, p.Last) {
		o.resumeAt = 0
		o.noteEnd(now, maxTimerDelay)
	}
	o.seen, o.lookedAt = p, now
}

// lookAtContact records a gap in the leader's contact with a majority when it ends, and sends the
// heartbeats that reveal one.
func (o *outages) lookAtContact(now time.Duration, p private.Progress) {
	switch {
	case p.Contact.IsZero() || !p.Contact.Equal(o.seen.Contact):
		if o.isAnswerOverdue(now, p) {
			gap := now - o.askedAt
			o.lost, o.movedAt = o.lost+gap, min(o.movedAt+gap, now) // The gap is no stall as well.
			o.noteEnd(now, gap)
		}
		o.heardAt, o.askedAt = now, 0
	case o.askedAt == 0 && now-o.heardAt >= o.shortest/looksPerLease:
		o.askedAt = now
		o.sendHeartbeats()
	case o.askedAt > 0 && now-o.askedAt > 2*p.RoundTrip:
		o.sendHeartbeats() // The earlier ones may be lost.
	}
}

func (o *outages) isAnswerOverdue(now time.Duration, p private.Progress) bool {
	return o.askedAt > 0 && now-o.askedAt > minGap+2*max(p.RoundTrip, o.seen.RoundTrip)+o.interval
}

// noteEnd records the end of an outage.
func (o *outages) noteEnd(now, length time.Duration) {
	o.ended = slices.DeleteFunc(o.ended, func(earlier outage) bool { return earlier.length <= length })
	o.ended = append(o.ended, outage{now, length})
}

// lastEnd returns the end of the last outage of at least the given length, or 0.
func (o *outages) lastEnd(length time.Duration) time.Duration {
	for _, outage := range slices.Backward(o.ended) {
		if outage.length >= length {
			return outage.end
		}
	}
	return 0
}

// postpone moves the end of a due lease by the outages since its renewal, and reports whether it is
// then no longer due. While an outage may be going on, it moves the end by up to one look.
//
// last is the index at which the log ended when the lease was found due. Until that entry is
// applied, a stall may be going on. Later entries don't count, or a busy log would keep the lease.
func (o *outages) postpone(lease *scheduledTimer, last uint64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.look()
	now, delay := o.lookedAt, min(lease.timer.Delay, maxTimerDelay)
	// An outage may have begun before the renewal, and never gives more than the whole time.
	withLostTime := min(lease.notBefore+o.lost-lease.lostBefore, o.lastEnd(0)+delay)
	lease.notBefore = max(lease.notBefore, withLostTime, o.lastEnd(delay/partForWholeTime)+delay)
	lease.lostBefore = o.lost
	if lease.notBefore > now {
		lease.awaitedIndex = 0
		return true
	}
	wait := o.interval
	if lease.awaitedIndex == 0 {
		lease.awaitedIndex, wait = last, minLookInterval // Usually the commit is about to arrive.
	}
	lease.awaitedIndex = min(lease.awaitedIndex, last) // Another leader may have shortened the log.
	if o.resumeAt > 0 || o.isAnswerOverdue(now, o.seen) || o.seen.Applied < lease.awaitedIndex {
		lease.notBefore = now + wait
	}
	return lease.notBefore > now
}
