package logbase

import (
	"fmt"
	"slices"
)

// Entry is the index and term of a log entry.
type Entry struct{ Index, Term uint64 }

func (a Entry) String() string { return fmt.Sprintf("%d@%d", a.Index, a.Term) }

// atLeast reports whether a history that ends with a is at least as up to date as one that ends
// with b (§5.4.1).
func (a Entry) atLeast(b Entry) bool {
	if a.Term != b.Term {
		return a.Term > b.Term
	}
	return a.Index >= b.Index
}

// State says how far a stray has got.
type State uint8

const (
	Closing State = iota + 1 // its sink is being closed, so it has no final ID
	Stored                   // it waits for the FSM, or is being restored
	Dropped                  // the server has gone on without it
)

// Stray is a snapshot from a leader or a user that the log does not continue.
type Stray struct {
	State State
	ID    string
	End   Entry // its last entry; the stored record omits that if IsKnownByID

	// A stray is known by its last entry, because a custom store may change or reuse an ID.
	// IsKnownByID is for the included stores, which don't. It is also for a store that lists the
	// FSM's live state, since that may come to have the same last entry.
	IsKnownByID bool
}

func (x Stray) matches(id string, end Entry) bool {
	if x.IsKnownByID {
		return x.ID == id
	}
	return x.End == end
}

// Record is what the StableStore knows about a server's snapshots. No method modifies the elements
// of a slice, so goroutines may share a copy of a Record.
type Record struct {
	// BaseID and BaseEnd name the snapshot that the log continued when the record was written. The
	// server may have taken newer ones since. BaseEnd is zero in the record of an earlier release.
	BaseID  string
	BaseEnd Entry

	// ForcedMembers is the Snapshot.Members of the base if a recovery has made that, and otherwise 0.
	ForcedMembers uint32

	Strays []Stray // oldest first

	// IsInDoubt is true from before an FSM that keeps its state is given a listed stray, until that
	// restore has ended. An earlier release never sets it, which MayOmitDoubt says.
	IsInDoubt, MayOmitDoubt bool

	// HasFailedRestore is true if the last restore of such an FSM has failed, until the next start.
	// It tells a stray that the FSM has refused from one that it was never given. A recovery without
	// an FSM also sets it, if a restore may have been interrupted.
	HasFailedRestore bool

	unknownLines []string // those of a later release, which are stored again

	// doubtEndsAt is an entry that the base must reach before the doubt can end. It is set if the
	// FSM goes back behind a snapshot that the next start might use without restoring it.
	doubtEndsAt Entry
}

// maxStrays limits the size of the record. The oldest strays are forgotten first.
const maxStrays = 21

// Add records a stray.
func (r *Record) Add(x Stray) {
	excess := max(0, len(r.Strays)+1-maxStrays)
	r.Strays = slices.Concat(r.Strays[excess:], []Stray{x})
}

// EndClosing removes the stray of one sink that was being closed. There may be a second sink with
// the same last entry.
func (r *Record) EndClosing(end Entry) {
	if i := slices.Index(r.Strays, Stray{State: Closing, End: end}); i >= 0 {
		r.Strays = slices.Concat(r.Strays[:i], r.Strays[i+1:])
	}
}

// Forget keeps a snapshot whose state the FSM has from being mistaken for a stray. Another copy
// that was dropped may be damaged, and stays recorded by its ID. Forget reports whether the record
// has changed.
func (r *Record) Forget(id string, end Entry) (hasChanged bool) {
	var kept []Stray
	for _, x := range r.Strays {
		switch {
		case x.State == Closing || !x.matches(id, end):
			kept = append(kept, x)
		case x.State == Dropped && x.ID != id:
			x.IsKnownByID = true
			kept = append(kept, x)
		}
	}
	hasChanged, r.Strays = !slices.Equal(kept, r.Strays), kept
	return hasChanged
}

// Adopt makes a snapshot whose state the FSM has the base.
func (r *Record) Adopt(id string, end Entry) {
	if end != r.BaseEnd {
		r.ForcedMembers = 0
	}
	r.BaseID, r.BaseEnd = id, end
	r.Forget(id, end)
}

// DoubtBeyond puts the FSM in doubt until the base is newer than the given entry.
func (r *Record) DoubtBeyond(e Entry) { r.IsInDoubt, r.doubtEndsAt = true, Entry{e.Index + 1, e.Term} }

// Settle drops the stored strays that are no longer on their way into the FSM. It ends the doubt if
// none is left. It reports whether the record has changed.
func (r *Record) Settle(isOnItsWay func(end Entry) bool) (hasChanged bool) {
	willRestore := false
	for i, x := range r.Strays {
		switch {
		case x.State != Stored:
		case isOnItsWay(x.End):
			willRestore = true
		default:
			r.Strays = slices.Clone(r.Strays)
			r.Strays[i].State, hasChanged = Dropped, true
		}
	}
	if r.IsInDoubt && !willRestore && r.BaseEnd.atLeast(r.doubtEndsAt) {
		r.IsInDoubt, hasChanged = false, true
	}
	return hasChanged
}

// HasStray reports whether a snapshot may be a stray.
func (r Record) HasStray(id string, end Entry) bool {
	return slices.ContainsFunc(r.Strays, func(x Stray) bool { return x.matches(id, end) })
}

// HasID reports whether the base or a stray has the given ID.
func (r Record) HasID(id string) bool {
	return id == r.BaseID || slices.ContainsFunc(r.Strays, func(x Stray) bool { return x.ID == id })
}

// IDsAt returns the IDs of the stored strays that are known by the given last entry.
func (r Record) IDsAt(end Entry) (ids []string) {
	for _, x := range r.Strays {
		if x.State != Closing && !x.IsKnownByID && x.End == end {
			ids = append(ids, x.ID)
		}
	}
	return ids
}
