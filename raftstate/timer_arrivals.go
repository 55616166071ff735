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

// An arrival says by when a server had received a log entry. That time is recorded only for an
// entry received soon after its creation, and not in a replay or while catching up.
type arrival struct {
	isRecorded bool
	arrivedBy  time.Duration // The time is on the monotonic clock.

	// hasEarlierRecord is true if this entry's arrival is not recorded, but an earlier entry's was.
	// The entry's short timers are then queued with the recent ones, not with those of a replay.
	hasEarlierRecord bool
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

	// leaderWallAtEpoch estimates the leader's wall clock at this server's monotonic time 0. It is
	// the AppendedAt of the last entry that arrived uncommitted, less the monotonic time of its
	// arrival.
	leaderWallAtEpoch time.Time
}

// recordAppend records the arrival of entries that the node appends at the monotonic time now.
// Uncommitted entries are recent, and always recorded. Committed ones are recorded only if they are
// at most maxEntryAge old. Ranges that end before the index applied are dropped.
func (a *arrivalTimes) recordAppend(entries []*raft.Log, firstUncommitted, applied uint64, now time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	// The new entries replace any earlier ones at their indexes.
	a.trimTo(applied, entries[0].Index-1)
	// An uncommitted entry was just created, so its time gives the offset between the leader's wall
	// clock and the monotonic clock. The loop uses that offset to estimate the age of committed
	// entries.
	if last := entries[len(entries)-1]; last.Index >= firstUncommitted {
		a.leaderWallAtEpoch = last.AppendedAt.Round(0).Add(-now)
	}
	for _, e := range entries {
		if e.Index >= firstUncommitted || a.leaderWallAtEpoch.Add(now).Sub(e.AppendedAt).Abs() <= maxEntryAge {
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

// lookUp returns the monotonic time by which the log entry at index had arrived. That time is
// recorded only for entries received soon after their creation. For any other entry, the result
// says whether an earlier entry was recorded.
func (a *arrivalTimes) lookUp(index uint64) arrival {
	a.mu.Lock()
	defer a.mu.Unlock()
	i := slices.IndexFunc(a.ranges, func(r arrivalRange) bool { return index <= r.last })
	if i < 0 || index < a.ranges[i].first {
		return arrival{hasEarlierRecord: a.firstRecordedIndex > 0 && index > a.firstRecordedIndex}
	}
	return arrival{isRecorded: true, arrivedBy: a.ranges[i].arrivedBy}
}
