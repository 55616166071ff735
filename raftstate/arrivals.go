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
// An entry is new if its leader has not committed it yet. A follower that is a little slower than
// the majority gets some entries only later, so the last new entry also serves to read the leader's
// clock: by that clock, a committed entry may be up to maxAge old.

const (
	maxAge = 5 * time.Second

	// spanTime is how long consecutive entries are added to one span.
	spanTime = time.Second
)

// An arrival says whether a server has received a log entry soon after its creation, rather than in
// a replay or while catching up. If so, the entry had arrived by the local time in the field by.
type arrival struct {
	isSeen bool
	by     time.Duration

	// isMissed is true if the server has seen an earlier entry arrive, but not this one. newAlarm
	// then queues the entry's short timers with the recent ones, not with those of a replay.
	isMissed bool
}

// A span is a range of consecutive log entries that had all arrived by the same local time.
type span struct {
	first, last uint64
	by          time.Duration
}

// arrivals records when this server has received recent log entries, until they are applied. The
// delay of a timer that such an entry sets is measured from that time.
type arrivals struct {
	mu        sync.Mutex
	spans     []span // The arrival times of ranges of entries, by ascending index.
	firstSeen uint64 // The index of the first entry that was ever recorded, or 0.

	// leaderZero estimates the leader's wall clock at the local monotonic time 0. It is the
	// AppendedAt of the last entry that arrived uncommitted, less the local time of its arrival.
	leaderZero time.Time
}

// note records the arrival of entries that the node appends at the local time now. Entries from the
// index firstNew on are not committed yet, and so are recent; earlier ones count only if they are
// at most maxAge old. Records up to the index applied are dropped.
func (r *arrivals) note(entries []*raft.Log, firstNew, applied uint64, now time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	// The new entries replace any earlier ones at their indexes.
	r.keep(applied, entries[0].Index-1)
	// An uncommitted entry was just created, so its time gives the offset between the leader's wall
	// clock and the local time. The loop uses that offset to estimate the age of committed entries.
	if last := entries[len(entries)-1]; last.Index >= firstNew {
		r.leaderZero = last.AppendedAt.Round(0).Add(-now)
	}
	for _, e := range entries {
		if e.Index >= firstNew || r.leaderZero.Add(now).Sub(e.AppendedAt).Abs() <= maxAge {
			r.add(e.Index, now)
		}
	}
}

// keep trims the records of arrival times, each of which covers a range of log indexes (a span). It
// drops the ranges that end before the index first, and all indexes after last. The caller holds
// the lock.
func (r *arrivals) keep(first, last uint64) {
	for len(r.spans) > 0 && r.spans[0].last < first {
		r.spans = r.spans[1:]
	}
	for n := len(r.spans); n > 0 && r.spans[n-1].last > last; n-- {
		r.spans[n-1].last = last
		if r.spans[n-1].first > last {
			r.spans = r.spans[:n-1]
		}
	}
}

// add records that the log entry at index has arrived at the local time now. To save memory,
// consecutive entries that arrive within spanTime share one record (a span), which has an upper
// bound of their arrival times. The caller holds the lock.
func (r *arrivals) add(index uint64, now time.Duration) {
	r.firstSeen = cmp.Or(r.firstSeen, index)
	if n := len(r.spans); n > 0 && r.spans[n-1].last+1 == index && now <= r.spans[n-1].by {
		r.spans[n-1].last = index
	} else {
		r.spans = append(r.spans, span{index, index, now + spanTime})
	}
}

// of returns the local time by which the log entry at index had arrived. That time is recorded, in
// r.spans, only for entries received soon after their creation (isSeen). For any other entry,
// isMissed says whether an earlier entry was recorded.
func (r *arrivals) of(index uint64) arrival {
	r.mu.Lock()
	defer r.mu.Unlock()
	i := slices.IndexFunc(r.spans, func(s span) bool { return index <= s.last })
	if i < 0 || index < r.spans[i].first {
		return arrival{isMissed: r.firstSeen > 0 && index > r.firstSeen}
	}
	return arrival{isSeen: true, by: r.spans[i].by}
}
