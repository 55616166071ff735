package raftstate

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// This file tells the entries that a server has seen arrive from those that it replays or catches
// up on. Only for the former can the server measure a timer's delay itself. The code never compares
// the wall clocks of two servers.
//
// An entry is certainly recent if its leader has not committed it yet. A follower that is a little
// slower than the majority gets some entries only later, so the last uncommitted entry also serves
// to read the leader's clock: by that clock, a committed entry may be up to maxEntryAge old.

const (
	// maxEntryAge is the age up to which a committed entry's arrival is still recorded.
	maxEntryAge = 5 * time.Second

	// arrivalResolution is how long consecutive entries are added to one arrivalRange.
	arrivalResolution = time.Second
)

// An arrival is the time by which this server had received a log entry. If the entry sets a timer,
// the server counts the timer's delay from then, on its monotonic clock.
//
// The time is recorded only for an entry that is received soon after its creation, and not for one
// from a replay or from catching up. Without it, the server measures only up to a minute of the
// delay, from when it applies the entry, and relies on wall clocks for the rest.
type arrival struct {
	isRecorded bool
	arrivedBy  time.Duration // The time is on the monotonic clock.

	// followsRecordedEntry is true if this entry's arrival is not recorded, but an earlier entry's
	// was. The entry is then not one that the server has replayed at its start. Its timers of up to
	// a minute therefore stay out of the queue for replayed timers, where they could be held up for
	// a minute.
	followsRecordedEntry bool
}

// An arrivalRange is a range of log indexes whose entries had all arrived by the same time on this
// server's monotonic clock.
type arrivalRange struct {
	first, last uint64
	arrivedBy   time.Duration
}

// arrivalTimes records when this server has received recent log entries, until they are applied.
// The delay of a timer that such an entry sets is measured from that time.
type arrivalTimes struct {
	mu                 sync.Mutex
	ranges             []arrivalRange // The arrival times of ranges of entries, by ascending index.
	firstRecordedIndex uint64         // The index of the first entry that was ever recorded, or 0.

	// leaderWallClockAtZero estimates the leader's wall clock at this server's monotonic time 0. It
	// is the AppendedAt of the last entry that arrived uncommitted, less the monotonic time of its
	// arrival.
	leaderWallClockAtZero time.Time
}

// recordAppend records that entries have reached this server's log at the monotonic time now. If
// one of them sets a timer, the timer's delay will count from that time.
//
// Only recent entries get a time: those from firstNew on, which the leader has just created, and
// those that are at most maxEntryAge old by the leader's clock. An older entry's timer has been
// running for a while, and would fire late if its whole delay began now.
func (a *arrivalTimes) recordAppend(entries []*raft.Log, firstNew, appliedIndex uint64, now time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	// The times of applied entries are no longer needed, and the new entries replace any earlier
	// ones at their indexes.
	a.trimTo(appliedIndex, entries[0].Index-1)
	// A new entry was just created, so its AppendedAt is a reading of the leader's clock.
	if last := entries[len(entries)-1]; last.Index >= firstNew {
		a.leaderWallClockAtZero = last.AppendedAt.Round(0).Add(-now)
	}
	leaderNow := a.leaderWallClockAtZero.Add(now)
	for _, e := range entries {
		if e.Index >= firstNew || leaderNow.Sub(e.AppendedAt).Abs() <= maxEntryAge {
			a.recordEntry(e.Index, now)
		}
	}
}

// trimTo drops the arrival times of the ranges that end before the log index first, and of all
// indexes after last. The caller holds the lock.
func (a *arrivalTimes) trimTo(first, last uint64) {
	for len(a.ranges) > 0 && a.ranges[0].last < first {
		a.ranges = a.ranges[1:]
	}
	for n := len(a.ranges); n > 0 && a.ranges[n-1].last > last; n-- {
		a.ranges[n-1].last = last
		if a.ranges[n-1].first > last {
			a.ranges = a.ranges[:n-1]
		}
	}
}

// recordEntry records that the log entry at index has arrived at the monotonic time now. To save
// memory, consecutive entries that arrive within arrivalResolution share one range, which has an
// upper bound of their arrival times. The caller holds the lock.
func (a *arrivalTimes) recordEntry(index uint64, now time.Duration) {
	a.firstRecordedIndex = cmp.Or(a.firstRecordedIndex, index)
	if n := len(a.ranges); n > 0 && a.ranges[n-1].last+1 == index && now <= a.ranges[n-1].arrivedBy {
		a.ranges[n-1].last = index
	} else {
		a.ranges = append(a.ranges, arrivalRange{index, index, now + arrivalResolution})
	}
}

// arrivalOf returns the monotonic time by which the log entry at index had arrived, if that time is
// recorded. Otherwise the result only says whether an earlier entry's arrival was recorded.
func (a *arrivalTimes) arrivalOf(index uint64) arrival {
	a.mu.Lock()
	defer a.mu.Unlock()
	i := slices.IndexFunc(a.ranges, func(r arrivalRange) bool { return index <= r.last })
	if i < 0 || index < a.ranges[i].first {
		return arrival{followsRecordedEntry: a.firstRecordedIndex > 0 && index > a.firstRecordedIndex}
	}
	return arrival{isRecorded: true, arrivedBy: a.ranges[i].arrivedBy}
}
