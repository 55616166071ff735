package logbase

import "slices"

// Decision is the result of Decide. Its snapshots are nil, or are among those of the facts.
type Decision struct {
	Refusal *Refusal // not nil if the server can't go on

	Use         *Snapshot // the snapshot that the log continues; nil if the log does alone
	Restores    bool      // the FSM must restore it
	SetsBack    bool      // that takes a kept state behind a newer snapshot; see Decide
	IsStray     bool      // the FSM may never have restored it
	DiscardsLog bool      // the stored log is an unfinished copy, and counts as empty

	Foremost *Snapshot // the first snapshot of the server's history, even if it is unfinished
	Newest   *Snapshot // the newest one that the server may have acknowledged
}

// Decide chooses the snapshot that the log continues. If the caller can't open or restore that one,
// it sets its HasFailed and asks again. If the decision SetsBack, the caller must set and store
// IsInDoubt before the restore, or the next start might take the FSM to have the newer state.
func Decide(f Facts) Decision {
	v := newView(f)
	ofHistory := v.current.without(v.isPassedOver).without(v.isContradicted)
	candidates := v.withoutRedundant(ofHistory)
	workable := candidates.without(shown.isBroken).without(v.hasOldMembers)

	d := Decision{DiscardsLog: v.discardsLog, Newest: v.newestReached(candidates)}
	if len(ofHistory) > 0 {
		d.Foremost = ofHistory[0].Snapshot
	}
	chosen := workable.first(func(s shown) bool { return v.reaches(s.End, d.Newest) })
	if chosen.Snapshot == nil {
		d.Refusal = v.refusalOfLogAlone(candidates, workable, d.Newest)
		return d
	}
	d.Use, d.Restores = chosen.Snapshot, v.mustRestore(chosen)
	d.SetsBack = d.Restores && v.needsOnlyPosition() && d.Newest != nil && !chosen.End.atLeast(d.Newest.End)
	d.IsStray = chosen.role == dropped || v.wasOnItsWay(chosen)
	return d
}

// --- Dropped strays

func (v *view) isPassedOver(s shown) bool {
	return s.role == dropped && !v.isContinued(s) && !v.standsIn(s)
}

// isContinued reports whether hashicorp/raft has used a dropped stray, and appended entries after it.
func (v *view) isContinued(s shown) bool {
	isAboveBase := s.End.Index > max(v.highestBase(), v.BaseEnd.Index)
	return isAboveBase && v.Log.beginsAfter(s.End)
}

// standsIn reports whether a dropped stray takes the place of the base. A custom store may have
// removed the base to make room for it.
func (v *view) standsIn(s shown) bool { return v.isInPlaceOfBase(s) && !v.lacksEntries(s) }

// isInPlaceOfBase reports whether the snapshot that the log continued is gone, and s is higher than
// all that are left.
func (v *view) isInPlaceOfBase(s shown) bool {
	highest := v.highestBase()
	hasGap := !v.Log.hasNoGapAfter(highest)
	hasLostAll := highest == 0 && v.BaseID != ""
	return (hasGap || hasLostAll) && s.End.Index > highest && !s.IsDamaged
}

// lacksEntries reports whether going on from a snapshot would lose a part of the server's history.
func (v *view) lacksEntries(s shown) bool {
	isAhead := s.End.atLeast(v.BaseEnd) && s.End.atLeast(v.Log.end())
	return !isAhead && !v.Log.contains(s.End)
}

// highestBase returns the highest index of a snapshot that the log may continue, apart from the
// dropped strays and damaged snapshots. It returns 0 if there is none.
func (v *view) highestBase() (index uint64) {
	for _, s := range v.current {
		mayBeContinued := v.isReached(s) || s.role == pending && v.Log.contains(s.End)
		if mayBeContinued && !s.IsDamaged {
			index = max(index, s.End.Index)
		}
	}
	return index
}

// --- Other snapshots that are passed over

// isContradicted reports whether the server has reached a later term at or below a snapshot's index.
// A Restore that no majority has got leaves such a snapshot, and the log may seem to continue it.
// The term of a damaged snapshot may be wrong, so it hides no snapshot with a higher index.
func (v *view) isContradicted(s shown) bool {
	return s.role != pending && v.current.has(func(later shown) bool {
		isAtOrBelow := later.End.Index == s.End.Index || later.End.Index < s.End.Index && !later.IsDamaged
		return isAtOrBelow && later.End.Term > s.End.Term && v.isReached(later) // the costly test comes last
	})
}

// withoutRedundant leaves out an unfinished snapshot if the log has all entries up to its end, from
// the previous complete one or from the first entry.
func (v *view) withoutRedundant(all list) (kept list) {
	if v.needsOnlyPosition() {
		return all
	}
	var complete uint64 // the index of the previous complete snapshot
	for _, s := range slices.Backward(all) {
		if s.IsUnfinished && v.isInLog(complete, s.End.Index) {
			continue
		}
		if !s.IsUnfinished && !s.IsDamaged {
			complete = s.End.Index
		}
		kept = slices.Insert(kept, 0, s)
	}
	return kept
}

// isInLog reports whether the log has all entries after one index, up to another.
func (v *view) isInLog(after, to uint64) bool {
	return after == to || to <= v.Log.Last && v.Log.hasNoGapAfter(after)
}

func (s shown) isBroken() bool { return s.IsDamaged || s.HasFailed }

// hasOldMembers reports whether a start from a snapshot would undo a recovery whose own snapshot is
// broken. Only that one has the new members, until the log gets a configuration.
func (v *view) hasOldMembers(s shown) bool {
	return v.Purpose != ToRecover && v.current.has(func(later shown) bool {
		return later.isBroken() && v.isRecoveryAfter(later, s) && !v.hasConfigurationAfter(later.End)
	})
}

// isRecoveryAfter reports whether later comes from a recovery that has replaced the members of s.
// Other programs don't record that, but only a recovery gives one entry two lists of members.
func (v *view) isRecoveryAfter(later, s shown) bool {
	differsFrom := func(members uint32) bool { return members != 0 && s.Members != 0 && members != s.Members }
	if later.Snapshot == v.base && v.ForcedMembers != 0 {
		return later.End.atLeast(s.End) && differsFrom(v.ForcedMembers)
	}
	return later.role == trusted && later.End == s.End && differsFrom(later.Members)
}

func (v *view) hasConfigurationAfter(e Entry) bool {
	return v.Log.Last > e.Index && v.Log.HasConfigurationAfter(e.Index)
}

// reaches reports whether a server that goes on from a snapshot that ends at end loses nothing of
// the newest snapshot, which may be nil. end is zero for the log alone.
func (v *view) reaches(end Entry, newest *Snapshot) bool {
	switch {
	case newest == nil, end.atLeast(newest.End):
		return true
	case v.isHeldBeyond(end, newest):
		return true
	case v.toleratesLoss():
		return v.Log.endAfter(end).Index > 0
	default:
		return v.Log.endAfter(end).atLeast(newest.End)
	}
}

// isHeldBeyond reports whether a DurableFSM has the newest snapshot's state, and would keep it beside
// the snapshot that ends at end. It does so only if its index is above that snapshot and the log.
func (v *view) isHeldBeyond(end Entry, newest *Snapshot) bool {
	return v.FSM == Durable && v.Held.atLeast(newest.End) && v.Held.Index > v.Log.endAfter(end).Index
}

// toleratesLoss reports whether any history will do. Some services keep the log and the term in
// memory, and an inspection can't tell what the FSM has.
func (v *view) toleratesLoss() bool {
	return v.Purpose == ToStart && v.Term == 0 || v.Purpose == ToInspect
}

// --- Whether to restore

// needsOnlyPosition reports whether the FSM ordinarily needs nothing of a snapshot's data.
func (v *view) needsOnlyPosition() bool {
	return v.Purpose != ToRecover && (v.FSM == Kept || v.FSM == KeptOrDurable)
}

func (v *view) mustRestore(chosen shown) bool {
	return !v.needsOnlyPosition() || v.IsInDoubt || v.mayBeSpoilt(chosen.Snapshot)
}

func (v *view) mayBeSpoilt(chosen *Snapshot) bool {
	return v.current.has(func(s shown) bool { return v.mayHaveSpoilt(s, chosen) })
}

// mayHaveSpoilt reports whether a state that is not recorded in doubt may hold a part of a stray. A
// restore goes ahead even if the doubt can't be stored, and a crash may interrupt a rollback. An
// older stray has been overtaken, unless it is the leader's in a state replacement, or a restore
// has failed. An earlier release does not record such a failure.
func (v *view) mayHaveSpoilt(s shown, chosen *Snapshot) bool {
	if s.End.atLeast(chosen.End) || s.End == v.Replacement.Replacing {
		return s.role == dropped || v.wasOnItsWay(s)
	}
	return s.role == dropped && (v.HasFailedRestore || v.MayOmitDoubt)
}
