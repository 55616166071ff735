package logbase

import "slices"

// Replacement describes a state replacement (R39, rule 5), in which a server gives up its own
// snapshot for an older one of its leader. It first copies the leader's log, and only then stores
// that snapshot. The zero value stands for no replacement.
type Replacement struct {
	Replaced  Entry // the last entry of the server's own snapshot
	Replacing Entry // the last entry of the leader's

	// CopyTerm is the server's term while the log is an unfinished copy, and otherwise 0.
	CopyTerm uint64
}

// isNewer reports whether a snapshot is newer than the server's own.
func (r Replacement) isNewer(s shown) bool { return !r.Replaced.atLeast(s.End) }

// abandons reports whether a snapshot belongs to the history that the server gives up.
func (r Replacement) abandons(s shown) bool { return !r.isNewer(s) && !r.Replacing.atLeast(s.End) }

// listed returns the snapshots that say how far a replacement has got, if there is one.
func (v *view) listed() list {
	if v.Replacement == (Replacement{}) {
		return nil
	}
	return v.all.without(func(s shown) bool { return s.IsDamaged })
}

func (v *view) listsReplaced() bool {
	return v.listed().has(func(s shown) bool { return s.End == v.Replacement.Replaced })
}

// hasSwitched reports whether the leader's snapshot has been stored. From then on the server never
// returns to its own, not even if the store has lost the leader's.
func (v *view) hasSwitched() bool {
	r := v.Replacement
	listsLeaders := v.listed().has(func(s shown) bool { return s.End == r.Replacing && s.role != dropped })
	return r.CopyTerm == 0 && (listsLeaders || v.listsReplaced() && v.hasAnotherBase())
}

// hasAnotherBase reports whether the log has come to continue another snapshot than the replaced one.
// A pending snapshot that is not newer speaks against that. It is the replaced one, which a later
// leader has sent again. Or it is the leader's, and an earlier release has recorded only the base's ID.
func (v *view) hasAnotherBase() bool {
	r := v.Replacement
	hasPending := slices.ContainsFunc(v.Strays, func(x Stray) bool { return x.State != Dropped && r.Replaced.atLeast(x.End) })
	return v.BaseEnd != r.Replaced && (!hasPending || v.listed().has(r.isNewer))
}

// hasUnfinishedCopy reports whether the log of a server that has not switched must be discarded. It
// must not if hashicorp/raft has run since, and may have appended entries after the replaced
// snapshot. The signs of that are a higher term, and a newer snapshot that is not recorded.
func (v *view) hasUnfinishedCopy() bool {
	r := v.Replacement
	hasTermRisen := r.CopyTerm != 0 && v.Term > r.CopyTerm
	hasUnrecorded := v.listed().has(func(s shown) bool { return r.isNewer(s) && s.role == trusted })
	return v.listsReplaced() && !hasTermRisen && !hasUnrecorded
}
