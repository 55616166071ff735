package progress

// RestoreGap is how many indexes a restore of a user's snapshot skips at least, counted from the
// end of the log at its start.
const RestoreGap = 1 << 32

// SpansRestore reports whether two indexes are so far apart that a restore must lie between them.
// Entries that are written during a restore narrow its gap, so half of the gap suffices.
func SpansRestore(from, to uint64) bool { return to-min(from, to) > RestoreGap/2 }

// Count returns the number of entries after the index from, up to the index to. The indexes that a
// restore has skipped are no entries, and only a snapshot leads across them. In that case Count
// returns one for the newest snapshot, which ends at the index snapshot, plus the entries after it.
func Count(from, snapshot, to uint64) uint64 {
	switch {
	case !SpansRestore(from, to):
		return to - min(from, to)
	case SpansRestore(snapshot, to): // the restore's snapshot is not listed yet
		return 1
	default:
		return 1 + to - min(snapshot, to)
	}
}
