package logbase

// Facts is all that a decision depends on.
type Facts struct {
	Record
	Snapshots   []*Snapshot // in the store's order, and then the damaged ones
	Log         Log
	Term        uint64 // the stored term
	Replacement Replacement

	IsIncludedStore bool // the SnapshotStore hides and renames nothing

	Purpose Purpose
	FSM     FSM
	Held    Entry // the last entry of a DurableFSM that is being recovered
}

// Snapshot is one that the store shows.
type Snapshot struct {
	ID  string
	End Entry // its last entry

	Members uint32 // a checksum of its servers; 0 if they are unknown

	IsDamaged    bool // its metadata is unusable
	IsUnfinished bool // its Persist has failed, or was interrupted
	HasFailed    bool // the caller has tried it, and could not open or restore it
}

// Purpose says who asks.
type Purpose uint8

const (
	ToStart   Purpose = iota
	ToRecover         // an operator is about to force new members on the server
	ToInspect         // the caller reads the members, and changes nothing
)

// FSM is a kind of state machine.
type FSM uint8

const (
	// Volatile is empty at a start.
	Volatile FSM = iota

	// Kept has a state of its own, and does not say which: NoSnapshotRestoreOnStart is set.
	Kept

	// Durable has a state of its own, and says which. The caller compares that with the chosen
	// snapshot, and skips a needless restore (R27).
	Durable

	// KeptOrDurable stands for the FSM of a caller that has only the setting, and restores nothing.
	KeptOrDurable
)

// Log describes the LogStore. Its functions are not called if the first snapshot is trusted, is the
// newest, and works, and there is no stray.
type Log struct {
	Last uint64 // 0 if it is empty

	First                 func() uint64
	TermAt                func(index uint64) uint64 // 0 for a missing entry
	HasConfigurationAfter func(index uint64) bool
}

// hasNoGapAfter reports whether the log is empty, or begins right after an index or earlier.
func (l Log) hasNoGapAfter(index uint64) bool { return l.Last == 0 || l.First() <= index+1 }

func (l Log) termAt(index uint64) uint64 {
	if index == 0 || index > l.Last {
		return 0
	}
	return l.TermAt(index)
}

func (l Log) end() Entry            { return Entry{l.Last, l.termAt(l.Last)} }
func (l Log) contains(e Entry) bool { return l.termAt(e.Index) == e.Term }

// beginsAfter reports whether the log lacks the index of e, and has an entry that may follow e.
func (l Log) beginsAfter(e Entry) bool {
	return l.termAt(e.Index) == 0 && l.termAt(e.Index+1) >= e.Term
}

// endAfter returns the end of the history that consists of a snapshot that ends at e, and the
// entries that continue it. A log with a gap after e counts, because the caller fails when it reads
// that log, and has the better words for it.
func (l Log) endAfter(e Entry) Entry {
	if l.Last <= e.Index || JointAt(e, l.termAt(e.Index), l.termAt(e.Index+1)) == Contradicts {
		return e
	}
	return l.end()
}

// Joint says what the entries above a snapshot's index are to that snapshot (R10).
type Joint uint8

const (
	Continues   Joint = iota
	Contradicts       // they are left from a log that the snapshot has replaced
	HasGap            // the first of them is missing
)

// JointAt judges a log that goes beyond the index of a snapshot's last entry. at and next are the
// terms of the log's entries at that index and the next one, or 0 for a missing entry.
func JointAt(end Entry, at, next uint64) Joint {
	switch {
	case at != 0 && at != end.Term:
		return Contradicts
	case next == 0:
		return HasGap
	case at == 0 && next < end.Term:
		return Contradicts
	default:
		return Continues
	}
}
