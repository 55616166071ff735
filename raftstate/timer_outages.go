package raftstate

import (
	"math/bits"
	"sync"
	"time"
	"weak"

	"github.com/hashicorp/raft/internal/private"
)

// This file finds the times in which no client could renew a lease (Tx.Lease).
//
// While there are leases, each server looks at its node regularly. The node counts the elections,
// and the commands that it has refused for lack of space. A look that comes late reveals a pause of
// the process, and entries that stay unapplied reveal a stalled disk or state machine. A lost quorum
// ends in an election. Followers look too, because the leadership may be transferred to them.
//
// Only the leader uses the findings, and only when a lease is due, so that a renewal costs no more
// than that of any timer.

const (
	// A server looks so many times during the shortest lease, within these bounds.
	looksPerLease                    = 16
	minLookInterval, maxLookInterval = 5 * time.Millisecond, 250 * time.Millisecond

	// minStall is how long entries must stay unapplied for an outage. A commit far away is no outage.
	minStall = time.Second

	// A pause or a stall that lasts for this part of a lease gives the lease its whole time again. A
	// shorter one adds only its own length, or else hiccups would keep a long lease for ever.
	partForWholeTime = 8
)

// outages records one server's outages, in the monotonic time of its schedule.
type outages struct {
	monotonicZero time.Time

	mu       sync.Mutex
	progress func() private.Progress // The function is nil before the node runs.
	next     *time.Timer             // The Go timer for the next look, or nil without leases.
	interval time.Duration           // The interval is 0 without leases.

	seen     private.Progress // What the last look has seen.
	lookedAt time.Duration
	movedAt  time.Duration // The last look at which no entries were stuck.
	resumeAt uint64        // The entry that ends the present interruption once it is applied, or 0.

	lost    time.Duration     // The sum of all pauses and stalls.
	endedAt [64]time.Duration // The end of the last outage, by the bit length of its least duration.
}

// start connects o to its node.
func (o *outages) start(progress func() private.Progress) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.progress = progress
	o.beginLooking()
}

// addLease makes the looks frequent enough for a new lease, and returns the time lost so far.
func (o *outages) addLease(delay time.Duration) (lost time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if interval := min(max(delay/looksPerLease, minLookInterval), maxLookInterval); o.interval == 0 {
		o.interval = interval
		o.beginLooking()
	} else if interval < o.interval {
		o.look() // The pending look would seem late by the new interval.
		o.interval = interval
		o.scheduleLook()
	}
	return o.lost
}

// stopLooking is called when no lease is left.
func (o *outages) stopLooking() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.interval = 0
	o.scheduleLook()
}

func (o *outages) beginLooking() {
	o.lookedAt = time.Since(o.monotonicZero)
	o.movedAt = o.lookedAt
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
	if gap := now - o.lookedAt; gap > 2*o.interval {
		o.lost, o.movedAt = o.lost+gap, o.movedAt+gap-o.interval
		o.noteEnd(now, gap)
	}
	if p.Applied != o.seen.Applied || p.Applied >= min(o.seen.Last, p.Last) {
		if stall := now - o.movedAt; stall > minStall {
			o.lost += stall
			o.noteEnd(now, stall)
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

func (o *outages) noteEnd(now, length time.Duration) {
	for class := range bits.Len64(uint64(length)) + 1 {
		o.endedAt[class] = now
	}
}

// postpone moves the end of a due lease by the outages since its renewal, and reports whether it is
// then no longer due. While an outage may be going on, it moves the end to the next look.
func (o *outages) postpone(lease *scheduledTimer) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.look()
	now, delay := o.lookedAt, min(lease.timer.Delay, maxTimerDelay)
	// An outage may have begun before the renewal, and never gives more than the whole time.
	withLostTime := min(lease.notBefore+o.lost-lease.lostBefore, o.endedAt[0]+delay)
	lease.notBefore = max(lease.notBefore, withLostTime, o.endedAt[bits.Len64(uint64(delay/partForWholeTime))]+delay)
	lease.lostBefore = o.lost
	if o.resumeAt > 0 || now-o.movedAt > o.interval {
		lease.notBefore = max(lease.notBefore, now+o.interval)
	}
	return lease.notBefore > now
}
