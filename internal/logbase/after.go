package logbase

import "slices"

// After returns the record of a server whose FSM has the state of the given snapshot, and goes on
// from there. The ID is empty and the end is zero if there is no snapshot.
func (f Facts) After(id string, end Entry) Record {
	v := newView(f)
	r := v.dropAllBut(nil)
	r.Adopt(id, end)
	if newest := v.newestReached(v.current); v.IsInDoubt && v.needsOnlyPosition() && newest != nil && !end.atLeast(newest.End) {
		r.IsInDoubt, r.doubtEndsAt = true, newest.End
	}
	return r
}

// AfterRecoveryWithoutFSM returns the record after a recovery that has chosen a snapshot, which may
// be nil, and has restored nothing. A chosen stray is left to the next start, and so is a doubt.
func (f Facts) AfterRecoveryWithoutFSM(chosen *Snapshot) Record {
	v := newView(f)
	r := v.dropAllBut(chosen)
	r.IsInDoubt = v.IsInDoubt
	r.HasFailedRestore = chosen != nil && v.mayBeSpoilt(chosen) // the recovery erases the other signs
	if chosen != nil && v.roleOf(chosen) == trusted {
		r.Forget(chosen.ID, chosen.End)
	}
	return r
}

// dropAllBut returns the record without its doubt, and with the shown strays under their present
// IDs. All strays are dropped, except the chosen snapshot.
func (v *view) dropAllBut(chosen *Snapshot) Record {
	r := Record{BaseID: v.BaseID, BaseEnd: v.BaseEnd, ForcedMembers: v.ForcedMembers, unknownLines: v.unknownLines}
	for _, x := range v.Strays {
		if v.mayBeHidden(x) {
			x.State = Dropped
			r.Add(x)
		}
	}
	for _, s := range slices.Backward(v.all) {
		x := Stray{State: Dropped, ID: s.ID, End: s.End, IsKnownByID: v.IsIncludedStore}
		if s.Snapshot == chosen {
			x.State = Stored
		}
		if s.role != trusted {
			r.Add(x)
		}
	}
	return r
}

// mayBeHidden reports whether the store may have a stray that it does not show, as while it merges
// its snapshots. A sink that was being closed is taken for lost: a later snapshot with its last
// entry is more likely the FSM's live state, or one that hashicorp/raft has received.
func (v *view) mayBeHidden(x Stray) bool {
	isShown := v.all.has(func(s shown) bool { return s.ID == x.ID })
	return !isShown && !v.IsIncludedStore && x.State != Closing
}
