// Package bysize decides by bytes, and not by counts of entries, when a snapshot is due and how
// much log is kept after it (§5.1.2 of the dissertation).
//
// The measure is a quarter of the last snapshot, so a server writes about four bytes of snapshots
// for a byte of log, whatever the size of its state. The dissertation suggests a multiple of the
// snapshot, but replaying a log is slower than restoring a snapshot of the same size.
package bysize

// A Rule has the limits within which bytes decide. The zero Rule stands for none.
type Rule struct {
	// Threshold and Trailing are the counts of entries that hold for a small state with small
	// commands: the entries between two snapshots, and those that compaction keeps.
	Threshold, Trailing uint64

	// ShortLog is the size in bytes up to which a log may be larger than the snapshot.
	ShortLog int64
}

// share is the divisor for the part of a snapshot's size to which the log may grow.
const share = 4

// IsDue reports whether the log has grown enough for a snapshot. The last snapshot ends with the
// entry at index, and has the given size.
func (r Rule) IsDue(log *Log, index uint64, size int64) bool {
	bytes := log.BytesAfter(index)
	return bytes >= r.most(size) || bytes >= size/share && log.last.index >= index+r.Threshold
}

// Keep returns how many of the newest entries compaction keeps beside a snapshot of the given size.
func (r Rule) Keep(log *Log, size int64) uint64 {
	least, _ := log.Newest(size / share)
	keep := max(r.Trailing, least)
	if most, isEnough := log.Newest(r.most(size)); isEnough {
		return min(keep, most)
	}
	return keep
}

// most returns the bytes of log from which a snapshot of the given size is the cheaper to keep, to
// send and to read.
func (r Rule) most(size int64) int64 { return max(size, r.ShortLog) }
