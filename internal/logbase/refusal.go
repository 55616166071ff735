package logbase

import "slices"

// Refusal says why a server can't go on.
type Refusal struct {
	Reason   Reason
	Snapshot string // the ID of the snapshot that the reason speaks of
	End      Entry  // for OnlyCopy and BaseRemoved, where the server's history ends without it
}

// Reason is a kind of refusal.
type Reason uint8

const (
	NoneWorks     Reason = iota + 1 // the log may need a snapshot, and all have failed
	OnlyCopy                        // the snapshot can't be used, and nothing else has its data
	OldMembers                      // a recovery's snapshot can't be used, and another recovery can replace it
	BaseRemoved                     // only this dropped stray is left, and it lacks entries of the log
	OnlyStray                       // this stray is damaged, and the server has nothing else
	MayBeRestored                   // the FSM may hold a part of this stray, and no snapshot can reset it
)

// refusalOfLogAlone returns why a server can't go on without a snapshot, or nil if it can. None of
// the candidates that are workable reaches the newest snapshot.
func (v *view) refusalOfLogAlone(candidates, workable list, newest *Snapshot) *Refusal {
	if candidates.has(func(s shown) bool { return v.lacksOnlyMembers(s, newest) }) {
		return &Refusal{Reason: OldMembers, Snapshot: newest.ID}
	}
	if len(workable) > 0 {
		return &Refusal{OnlyCopy, newest.ID, v.Log.endAfter(workable[0].End)}
	}
	if s := candidates.first(v.isMissed); s.Snapshot != nil {
		return &Refusal{Reason: NoneWorks, Snapshot: s.ID}
	}
	if s := v.current.first(v.cannotStandIn); s.Snapshot != nil {
		return &Refusal{BaseRemoved, s.ID, v.Log.end()}
	}
	if !v.reaches(Entry{}, newest) {
		return &Refusal{OnlyCopy, newest.ID, v.Log.endAfter(Entry{})}
	}
	if s := candidates.first(v.isAllThereIs); s.Snapshot != nil {
		return &Refusal{Reason: OnlyStray, Snapshot: s.ID}
	}
	if id, ok := v.strayInKeptState(); ok {
		return &Refusal{Reason: MayBeRestored, Snapshot: id}
	}
	return nil
}

// lacksOnlyMembers reports whether a snapshot and the log have all of the newest snapshot, except
// for the members that a recovery has given it.
func (v *view) lacksOnlyMembers(s shown, newest *Snapshot) bool {
	if newest == nil || s.isBroken() || !v.hasOldMembers(s) {
		return false
	}
	return v.Log.hasNoGapAfter(s.End.Index) && v.Log.endAfter(s.End).atLeast(newest.End)
}

// isMissed reports whether a snapshot has failed that the server can't do without. A start can do
// without a stray if the log has never continued a snapshot, since the FSM can then wait for another.
// A recovery can't, because the failure may have spoilt its FSM.
func (v *view) isMissed(s shown) bool {
	return s.HasFailed && (v.isReached(s) || v.BaseID != "" || v.Purpose == ToRecover)
}

func (v *view) cannotStandIn(s shown) bool { return v.isPassedOver(s) && v.isInPlaceOfBase(s) }

// isAllThereIs reports whether a snapshot is a damaged stray of a starting server with an empty log.
// The start would drop that stray, and the included stores then delete it.
func (v *view) isAllThereIs(s shown) bool {
	return s.IsDamaged && s.role == pending && v.Log.Last == 0 && v.Purpose == ToStart
}

// strayInKeptState returns the ID of a stray that an FSM with a state of its own may hold. One that
// was deleted after a failed restore does not count, since the server would have gone on without it.
func (v *view) strayInKeptState() (id string, ok bool) {
	if !v.mayHaveKeptFSM() {
		return "", false
	}
	if s := v.all.first(v.wasOnItsWay); s.Snapshot != nil {
		return s.ID, true
	}
	if i := slices.IndexFunc(v.Strays, v.isMissing); i >= 0 && v.IsInDoubt {
		return v.Strays[i].ID, true
	}
	return "", false
}

// isMissing reports whether a custom store should still show a pending stray. It need not if a
// snapshot that is higher, or has the same ID, may have displaced the stray before the FSM got it.
func (v *view) isMissing(x Stray) bool {
	displaces := func(s shown) bool { return s.End.Index > x.End.Index || s.End.Term > x.End.Term || s.ID == x.ID }
	return x.State == Stored && !x.IsKnownByID && !v.all.has(displaces)
}

// mayHaveKeptFSM reports whether entries would be applied to an FSM of the kind Kept. Without the
// FSM the record tells, because only that kind is recorded in doubt.
func (v *view) mayHaveKeptFSM() bool {
	if v.FSM == KeptOrDurable {
		return v.Purpose == ToRecover && (v.IsInDoubt || v.MayOmitDoubt)
	}
	return v.FSM == Kept
}
