package logbase

import (
	"slices"

	"github.com/hashicorp/raft/internal/progress"
)

// This file matches the record with the snapshots that the store shows.

type role uint8

const (
	trusted role = iota
	pending
	dropped
)

// shown is a snapshot with its role.
type shown struct {
	*Snapshot
	role role
}

// list holds snapshots in the store's order.
type list []shown

func (l list) has(is func(shown) bool) bool     { return slices.ContainsFunc(l, is) }
func (l list) without(is func(shown) bool) list { return slices.DeleteFunc(slices.Clone(l), is) }

// first returns the first snapshot for which is returns true, or one whose Snapshot is nil.
func (l list) first(is func(shown) bool) shown {
	if i := slices.IndexFunc(l, is); i >= 0 {
		return l[i]
	}
	return shown{}
}

// view is the facts, together with what the record and a state replacement make of them.
type view struct {
	Facts
	base        *Snapshot // nil if the store does not show it
	all         list
	current     list // all, without those that a state replacement has abandoned
	discardsLog bool // Log is empty in place of an unfinished copy
}

func newView(f Facts) *view {
	v := &view{Facts: f, base: f.findBase()}
	if v.base != nil {
		v.BaseEnd = v.base.End
	}
	for _, s := range v.Snapshots {
		v.claimLine(s.ID)
		v.all = append(v.all, shown{s, v.roleOf(s)})
	}
	v.current = v.all
	switch {
	case v.hasSwitched():
		v.current = v.all.without(v.Replacement.abandons)
	case v.hasUnfinishedCopy():
		v.Log, v.discardsLog = Log{}, true
	}
	return v
}

// findBase knows the base by its last entry, and prefers its ID among several copies. The record of
// an earlier release has only the ID.
func (f *Facts) findBase() (base *Snapshot) {
	hasOnlyID := f.BaseEnd == Entry{} && f.BaseID != ""
	for _, s := range f.Snapshots {
		isAtBaseEnd := s.End == f.BaseEnd
		if s.ID == f.BaseID && (isAtBaseEnd || hasOnlyID) {
			return s
		}
		if isAtBaseEnd && base == nil {
			base = s
		}
	}
	return base
}

func (v *view) roleOf(s *Snapshot) role {
	switch {
	case s == v.base:
		return trusted
	case v.isRecordedAs(Stored, s):
		return pending
	case v.isDroppedUnderItsID(s): // a sink that was being closed would have another ID
		return dropped
	case v.isRecordedAs(Closing, s):
		return pending
	case !v.mayBeRenamedStray(s):
		return trusted
	case v.Log.Last == 0: // the RecoverCluster of hashicorp/raft empties the log, and writes no record
		return pending
	default:
		return dropped
	}
}

func (v *view) isRecordedAs(state State, s *Snapshot) bool {
	return slices.ContainsFunc(v.Strays, func(x Stray) bool { return x.State == state && x.matches(s.ID, s.End) })
}

func (v *view) isDroppedUnderItsID(s *Snapshot) bool {
	return slices.ContainsFunc(v.Strays, func(x Stray) bool { return x.State == Dropped && x.ID == s.ID && x.matches(s.ID, s.End) })
}

// mayBeRenamedStray reports whether a snapshot may be a dropped stray under another ID, or an earlier
// copy of one. If the store lists it before that stray, it was stored later, and is no stray.
func (v *view) mayBeRenamedStray(s *Snapshot) bool {
	older := v.Snapshots[slices.Index(v.Snapshots, s)+1:]
	supersedesStray := slices.ContainsFunc(older, func(o *Snapshot) bool { return o.End == s.End && v.isDroppedUnderItsID(o) })
	return v.isRecordedAs(Dropped, s) && !supersedesStray
}

// wasOnItsWay reports whether the FSM may have been restoring a snapshot when the server stopped.
// That includes the base, if a leader had sent it again.
func (v *view) wasOnItsWay(s shown) bool {
	if s.Snapshot == v.base {
		return v.isRecordedAs(Stored, v.base) || v.isRecordedAs(Closing, v.base)
	}
	return s.role == pending
}

// isReached reports whether the server may have acknowledged a snapshot. In a state replacement,
// the log continues the leader's snapshot before the FSM has restored it.
func (v *view) isReached(s shown) bool {
	return s.role == trusted && !v.isFromFormerTerms(s) || s.role == pending && s.End == v.Replacement.Replacing
}

// isFromFormerTerms reports whether a snapshot only seems newer than one that is listed before it.
// hashicorp/raft goes on from a snapshot with term 1 if its StableStore is empty, so the next snapshot
// can have a higher index and a lower term. A superseded backup looks the same, except that the
// server has not gone on from it, and that this library's Restore leaves a gap below it.
func (v *view) isFromFormerTerms(old shown) bool {
	if old.Snapshot == v.base || old.IsDamaged && v.IsIncludedStore { // an included store sorts by term
		return false
	}
	return v.current[:slices.Index(v.current, old)].has(func(s shown) bool {
		isInverted := s.End.Index > old.End.Index && s.End.Term < old.End.Term
		mayBeLater := isInverted && s.role == trusted && !progress.SpansRestore(old.End.Index, s.End.Index)
		return mayBeLater && v.hasGoneOn(old, s)
	})
}

// hasGoneOn reports whether the log, the record or the stored term shows that the server has gone on
// from one snapshot to another with a lower term.
func (v *view) hasGoneOn(from, to shown) bool {
	log := v.Log
	if log.contains(to.End) {
		return true
	}
	if log.contains(from.End) || log.beginsAfter(from.End) {
		return false
	}
	beginsWithLowerTerm := log.beginsAfter(to.End) && log.First() > to.End.Index && log.termAt(log.First()) < from.End.Term
	return beginsWithLowerTerm || to.Snapshot == v.base || v.Term < from.End.Term
}

// newestReached returns the newest of the snapshots that the server may have acknowledged, or nil.
// Among several copies it prefers a broken one, for a refusal to name.
func (v *view) newestReached(among list) (newest *Snapshot) {
	for _, s := range among.without(func(s shown) bool { return !v.isReached(s) }) {
		isNewer := newest == nil || !newest.End.atLeast(s.End)
		if isNewer || s.isBroken() && s.End == newest.End {
			newest = s.Snapshot
		}
	}
	return newest
}
