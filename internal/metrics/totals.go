package metrics

import (
	"iter"
	"slices"
	"sync/atomic"
	"time"
)

// This file has the counters and histograms that the admin handlers serve. Unlike a gauge,
// they also show what has happened between two scrapes. Any goroutine may update or read them, and
// an update neither allocates nor locks.

// Totals holds what a node, or all groups of a host, have counted since Start.
type Totals struct {
	Start time.Time

	DiskWrites, Commits, Snapshots Histogram
	FailedSnapshots, LeaderChanges Total

	// These count the calls that have proposed a command, by what the caller was told.
	Applied, Refused, Unknown Total

	commands
}

// NewTotals returns empty totals. If host is not nil, every update also goes to it, so a host's totals
// outlive its groups. DiskWrites is the exception: many groups share one write of the host's log,
// which therefore measures that itself.
func NewTotals(start time.Time, host *Totals) *Totals {
	t := &Totals{Start: start}
	t.DiskWrites.bounds, t.Commits.bounds, t.Snapshots.bounds = &writeBounds, &writeBounds, &snapshotBounds
	if host != nil {
		t.Commits.host, t.Snapshots.host = &host.Commits, &host.Snapshots
		t.FailedSnapshots.host, t.LeaderChanges.host = &host.FailedSnapshots, &host.LeaderChanges
		t.Applied.host, t.Refused.host, t.Unknown.host = &host.Applied, &host.Refused, &host.Unknown
		t.commands.host = &host.commands
	}
	return t
}

// A Counter counts events.
type Total struct {
	count atomic.Uint64
	host  *Total
}

// Incr counts one event.
func (c *Total) Incr() {
	for ; c != nil; c = c.host {
		c.count.Add(1)
	}
}

// Value returns the number of events so far.
func (c *Total) Value() uint64 { return c.count.Load() }

// bounds holds the longest duration of each bucket but the last, which has no limit.
type bounds [15]time.Duration

const us, ms, s = time.Microsecond, time.Millisecond, time.Second

var (
	// writeBounds reach from a disk with a protected cache to one on which a leader gives up.
	writeBounds = bounds{100 * us, 250 * us, 500 * us, ms, 2500 * us, 5 * ms, 10 * ms, 25 * ms, 50 * ms, 100 * ms, 250 * ms, 500 * ms, s, 2500 * ms, 10 * s}

	// snapshotBounds reach from a state of a few kilobytes to one of hundreds of gigabytes.
	snapshotBounds = bounds{10 * ms, 25 * ms, 100 * ms, 250 * ms, 500 * ms, s, 2500 * ms, 5 * s, 10 * s, 30 * s, 60 * s, 120 * s, 300 * s, 900 * s, 3600 * s}
)

// Forever is the bound of a histogram's last bucket.
const Forever time.Duration = 1<<63 - 1

// A Histogram counts durations in fixed buckets.
type Histogram struct {
	bounds *bounds
	counts [len(bounds{}) + 1]atomic.Uint64
	host   *Histogram

	// micros is the sum of the durations. In nanoseconds, that of a thousand busy groups would
	// overflow within a year.
	micros atomic.Uint64
}

// Observe counts one duration. It does nothing if h is nil.
func (h *Histogram) Observe(d time.Duration) {
	for ; h != nil; h = h.host {
		bucket, _ := slices.BinarySearch(h.bounds[:], d)
		h.counts[bucket].Add(1)
		h.micros.Add(uint64(max(d, 0).Round(us) / us))
	}
}

// Buckets yields each bound in rising order, with the number of durations up to and including it.
func (h *Histogram) Buckets() iter.Seq2[time.Duration, uint64] {
	return func(yield func(time.Duration, uint64) bool) {
		var count uint64
		for i, bound := range append(h.bounds[:], Forever) {
			if count += h.counts[i].Load(); !yield(bound, count) {
				return
			}
		}
	}
}

// Seconds returns the sum of all durations.
func (h *Histogram) Seconds() float64 { return float64(h.micros.Load()) / 1e6 }
