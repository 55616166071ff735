package pacing

import (
	"cmp"
	"time"
)

// This file decides when a snapshot is due and how much log is kept after it, mainly by bytes
// and not by counts of entries (§5.1.2 of the dissertation).
//
// The measure is a quarter of the last snapshot, so a server writes about four bytes of snapshots
// for a byte of log, whatever the size of its state. The dissertation suggests a multiple of the
// snapshot, but replaying a log is slower than restoring a snapshot of the same size.
//
// Once the log has grown by the threshold of entries, a snapshot is due at the next check if one of
// these holds:
//
//   - The log has grown by a quarter of the last snapshot's size. An entry counts as its command
//     plus 64 bytes.
//   - A start would replay for long: the FSM has spent over ten seconds on applying since the
//     snapshot, and over four times what the last snapshot since the start took. This does not
//     apply to a DurableFSM.
//   - The snapshot is over six hours old, also across restarts, because the state may have shrunk.
//   - There is no room for a longer log.
//
// Large commands need not reach the counts: the snapshot's whole size is enough, or ShortLog (64
// MiB with raftnode) beside a smaller snapshot.
//
// The longer log must leave room for the next snapshot, and for a temporary copy as large; an older
// snapshot counts as room for one. Otherwise the counts decide. Shortening the log may need a
// snapshot, so if another program fills the disk at once, it stays low until an operator frees
// space.

// A SnapshotRule has the limits within which bytes decide. The zero value stands for none.
type SnapshotRule struct {
	// Threshold and Trailing are the counts of entries that hold for a small state with small
	// commands: the entries between two snapshots, and those that compaction keeps.
	Threshold, Trailing uint64

	// ShortLog is the size in bytes up to which a log may be larger than the snapshot.
	ShortLog int64
}

const (
	// share is the divisor for the part of a snapshot's size to which the log may grow.
	share = 4

	// A replay is long if it takes more than BriefReplay, and more than replayFactor times what the
	// snapshot took. So at most a fifth of an FSM's work goes into snapshots that shorten replays.
	BriefReplay  = 10 * time.Second
	replayFactor = 4

	// maxAge ends the wait for bytes, because the state may have shrunk since the snapshot.
	maxAge = 6 * time.Hour
)

// A Backlog describes the last snapshot, and the log after it.
type Backlog struct {
	Entries uint64
	Bytes   int64
	Replay  time.Duration // how long a start would take to apply the entries

	Size int64         // of the snapshot
	Took time.Duration // how long taking it took; 0 if unknown
	Age  time.Duration // negative if the clock was set back since

	// MaxEntries is the longest log for which there is room. With 0 the counts alone decide.
	MaxEntries uint64

	// MaxReplay, if not 0, replaces BriefReplay for a log that is replayed beside many others.
	MaxReplay time.Duration
}

// IsDue reports whether it is time for the next snapshot.
func (r SnapshotRule) IsDue(b Backlog) bool {
	if b.Entries == 0 || b.Entries < r.Threshold {
		return b.MaxEntries > 0 && b.Bytes >= r.most(b.Size)
	}
	return b.Bytes >= b.Size/share ||
		b.Replay > max(cmp.Or(b.MaxReplay, BriefReplay), replayFactor*b.Took) ||
		b.Age.Abs() > maxAge ||
		b.Entries > b.MaxEntries
}

// Keep returns how many of the newest entries compaction keeps beside a snapshot of the given size.
// maxEntries is as in a [Backlog].
func (r SnapshotRule) Keep(log *LogSize, size int64, maxEntries uint64) uint64 {
	keep := r.Trailing
	if maxEntries == 0 {
		return keep
	}
	if least, _ := log.Newest(size / share); least <= maxEntries {
		keep = max(keep, least)
	}
	if most, isEnough := log.Newest(r.most(size)); isEnough {
		return min(keep, most)
	}
	return keep
}

// most returns the bytes of log from which a snapshot of the given size is the cheaper to keep, to
// send and to read.
func (r SnapshotRule) most(size int64) int64 { return max(size, r.ShortLog) }
