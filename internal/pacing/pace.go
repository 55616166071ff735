// Package pacing decides how soon and how much a node does: when a batch is due, what an overloaded
// FSM admits, when the log's size calls for a snapshot, how groups share their memory, and how long
// a retry or a pause lasts.
package pacing

import (
	"math"
	"time"
)

// This file decides when a leader appends its queued proposals as a batch.

// Pace times the leader's batches, so that they are as large as the load allows. No proposal waits
// much longer than it takes to commit the batch in flight. Pace has no settings.
//
// The rate of small writes is limited by the rate of fsyncs, so each batch should include every
// client. But clients that wait for a response before they propose again tend to split into groups
// that alternate, each waiting for the other's batch. So when fsync dominates the latency of a
// write:
//
//   - The leader starts no batch while any entry is uncommitted, so that no disk is busy with a
//     small batch when a large one arrives. It waits only for a few of its own fsync times, so
//     distant followers do not stall it (hold).
//   - Once everything is committed, the leader waits half an fsync time for the same clients to
//     propose again and join the queued proposals (gather). The wait ends early once those
//     proposals have arrived. If they do not arrive in time, the leader skips the wait more and
//     more often.
//
// When fsync is a small part of the latency, batches are pipelined: the leader starts one when its
// disk is idle and there are at least as many queued proposals as uncommitted entries.
//
// When the network dominates the latency, the leader spreads its batches evenly over the round
// trip.
//
// A lone proposal is never delayed in order to fill a batch. It waits only for the proposals before
// it.
type Pace struct {
	// Network is the round trip to the nearest majority, without any disk. The caller leaves it at
	// 0 unless that majority is distant and takes many requests at a time.
	Network time.Duration

	flush time.Duration // how long the last batch took on this node's disk
	span  time.Duration // how long the last batch took to be committed

	hold time.Time // until when the next batch waits for the previous one to commit

	gathering
}

// gathering is a wait for clients to propose again, which is skipped more and more often while it
// is futile.
type gathering struct {
	until time.Time // zero if the next batch does not wait
	want  int       // the queue length that ends the wait early

	skip    int // how many batches skip the wait; doubles after each futile wait
	skipped int // how many batches have skipped the wait since the last one
}

// skips reports whether the next batch skips the wait, and counts it if so.
func (g *gathering) skips() bool {
	if g.skipped >= g.skip {
		return false
	}
	g.skipped++
	return true
}

// end ends any wait with a batch of n proposals.
func (g *gathering) end(n int) {
	if g.until.IsZero() {
		return
	}
	g.until, g.skipped = time.Time{}, 0
	if n >= g.want {
		g.skip = 0
	} else {
		g.skip = min(2*g.skip+1, maxSkip)
	}
}

const (
	// A write counts as disk-bound if its commit latency is at most slowFlushes times the duration
	// of a local fsync. The factor is this high because a commit takes about five fsync times when
	// seven servers share one disk.
	slowFlushes = 6

	// Up to batchesPerTrip batches are spread over a round trip, at least minSpacing apart. Closer
	// batches would cost many messages and save little time.
	batchesPerTrip = 32
	minSpacing     = 600 * time.Microsecond

	minHold = time.Millisecond // the resolution of timers
	maxSkip = 127

	// maxGather caps the wait for clients, which would otherwise be seconds after one stalled
	// fsync.
	maxGather = 50 * time.Millisecond
)

// Never is an unreachable threshold of queued proposals: it tells the leader not to start a batch
// yet.
const Never = math.MaxInt

// Enough returns how many proposals must be queued for the leader to start a batch. uncommitted is
// the number of uncommitted entries, and writing is true while the local disk is busy with a batch.
func (p *Pace) Enough(now time.Time, uncommitted int, writing bool) int {
	switch {
	case uncommitted == 0 && now.Before(p.until):
		return p.want
	case uncommitted == 0:
		return 1
	case writing:
		return Never
	case !now.Before(p.hold):
		return 1
	case p.diskBound():
		return Never
	default:
		return uncommitted
	}
}

// Deadline returns when the leader's current wait before starting a batch expires, or zero if no
// timed wait is in force. uncommitted is the number of uncommitted entries.
func (p *Pace) Deadline(now time.Time, uncommitted int) time.Time {
	at := p.hold
	if uncommitted == 0 {
		at = p.until
	}
	if !now.Before(at) {
		return time.Time{}
	}
	return at
}

// Span returns how long the last batch took to be committed.
func (p *Pace) Span() time.Duration { return p.span }

// diskBound reports whether fsync dominates the commit latency.
func (p *Pace) diskBound() bool { return slowFlushes*p.flush >= p.span && !p.networkBound() }

// networkBound reports whether the network dominates the commit latency. A commit that takes two
// round trips has waited in some queue, which more batches would lengthen.
func (p *Pace) networkBound() bool {
	return p.Network > 0 && 2*p.flush <= p.Network && p.span <= 2*p.Network
}

// Written sets how long the leader's next batch may wait for the previous one to commit. took is
// the time that the local disk needed to store the previous batch, uncommitted is the number of
// uncommitted entries, and waiting is the number of queued proposals.
func (p *Pace) Written(now time.Time, took time.Duration, uncommitted, waiting int) {
	p.flush, p.hold = took, time.Time{}
	switch {
	case p.networkBound():
		p.hold = now.Add(max(p.Network/batchesPerTrip, minSpacing) - took)
	case uncommitted > 1 || waiting > 0:
		p.hold = now.Add(max((slowFlushes-1)*took, minHold))
	}
}

// Hurry shortens the wait of the next batch as far as timers allow, because callers are blocked
// until that batch is written.
func (p *Pace) Hurry(now time.Time) {
	if soon := now.Add(minHold); soon.Before(p.hold) {
		p.hold = soon
	}
}

// Committed decides, after n proposals have committed, whether the leader delays its next batch so
// that their clients can propose again. took is the commit latency of the last proposal,
// uncommitted the number of entries still uncommitted, and waiting the number of queued proposals.
func (p *Pace) Committed(now time.Time, took time.Duration, n, uncommitted, waiting int) {
	p.span = took
	if uncommitted == 0 && n+waiting >= 2 && p.diskBound() && !p.skips() {
		p.until, p.want = now.Add(min(p.flush/2, p.span/2, maxGather)), n+waiting
	}
}

// Took tells p that the leader has started a batch of n proposals, which ends any wait for clients.
func (p *Pace) Took(n int) { p.end(n) }
