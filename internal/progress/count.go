package progress

import "time"

// A restore takes its index from the clock, in microseconds since 1970, plus RestoreGap. A cluster
// that averages less than a million entries per second never overtakes that number. So the index is
// above all that any cluster has used, provided that no restore gets ahead of the clock. One that
// closely follows another therefore skips few indexes, and is known by its round index instead.
const (
	// RestoreGap is how far a restore's index is beyond the clock, and so how many indexes the
	// first restore of a cluster skips at least.
	RestoreGap = 1 << 32

	// RepeatedGap is how many indexes any restore skips at least, counted from the end of the log
	// at its start.
	RepeatedGap = 1 << 20

	// restoreUnit divides the index of every restore.
	restoreUnit = 1 << 16
)

// LeastRestoreIndex returns a number that a restore's index exceeds, in any release, if the restore
// begins after the given index and time.
func LeastRestoreIndex(last uint64, now time.Time) uint64 {
	return max(last+RepeatedGap, clockIndex(now))
}

func clockIndex(now time.Time) uint64 { return uint64(max(now.UnixMicro(), 0)) + RestoreGap }

// RestoreIndex returns the index for a snapshot that replaces all entries up to last. It must not
// be used before dueAt, when the clock reaches it, which is in about a second at most.
//
// If last is further ahead of the clock, waiting is of no use, and dueAt is now. Time then leaves
// no room for the entries that are written during the restore, so the gap grows with that lead.
func RestoreIndex(last uint64, now time.Time) (index uint64, dueAt time.Time) {
	clock := clockIndex(now)
	lead := last - min(last, clock)
	index = max(LeastRestoreIndex(last, now), last+min(lead, RestoreGap))
	index += restoreUnit - index%restoreUnit
	if lead > RepeatedGap {
		return index, now
	}
	return index, now.Add(time.Duration(index-clock) * time.Microsecond)
}

// RaisedIndex is RestoreIndex for the first start after a recovery. last must be at least the
// recovery's token. The index is rounded down to the clock, not up, so that a host does not wait
// for each of its groups.
func RaisedIndex(last uint64, now time.Time) (index uint64, dueAt time.Time) {
	return RestoreIndex(last, now.Add(-restoreUnit*time.Microsecond))
}

// SpansRestore reports whether a restore must lie between two indexes: they are very far apart, or
// the second is that of a repeated restore's snapshot. Entries that are written during a restore
// narrow its gap, so half of the gap suffices.
func SpansRestore(from, to uint64) bool {
	gap := to - min(from, to)
	return gap > RestoreGap/2 || gap > RepeatedGap/2 && to > RestoreGap && to%restoreUnit == 0
}

// Count returns the number of entries after the index from, up to the index to. The indexes that a
// restore has skipped are no entries, and only a snapshot leads across them. In that case Count
// returns one for the newest snapshot, which ends at the index snapshot, plus the entries after it.
func Count(from, snapshot, to uint64) uint64 {
	switch {
	case !SpansRestore(from, to) && !SpansRestore(from, min(snapshot, to)):
		return to - min(from, to)
	case SpansRestore(snapshot, to): // the restore's snapshot is not listed yet
		return 1
	default:
		return 1 + to - min(snapshot, to)
	}
}
