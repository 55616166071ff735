package logbase

import "slices"

// After returns the record of a server that goes on from the given snapshot, whose ID is empty and
// whose end is zero if there is none. All other strays are dropped, under their present IDs.
func (f Facts) After(id string, end Entry) Record {
	v := newView(f)
	r := Record{unknownLines: v.unknownLines}
	for _, x := range v.Strays {
		if v.mayBeHidden(x) {
			x.State = Dropped
			r.Add(x)
		}
	}
	for _, s := range slices.Backward(v.all) {
		if s.role != trusted {
			r.Add(Stray{State: Dropped, ID: s.ID, End: s.End, IsKnownByID: v.IsIncludedStore})
		}
	}
	r.Adopt(id, end)

	switch newest := v.newestReached(v.current); {
	case v.IsRecovery: // unless it has restored the kept FSM, it leaves the doubt to the next start
		r.IsInDoubt = v.FSM != Kept && v.mayHoldStray()
	case v.FSM == Kept && v.IsInDoubt && newest != nil && !end.atLeast(newest.End):
		r.IsInDoubt, r.setBackFrom = true, newest.End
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
