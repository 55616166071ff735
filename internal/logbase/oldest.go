package logbase

// Oldest returns the oldest snapshot from which the log leads to use, the one that [Decide] has
// chosen. That may be use itself. The result is nil if the log does so from its first entry. It may
// be a damaged snapshot, so that the caller can say why it does not get that far back.
func Oldest(f Facts, use *Snapshot) *Snapshot {
	v := newView(f)
	if !v.Log.contains(use.End) {
		return use
	}
	if v.Log.First() == 1 {
		return nil
	}
	oldest := use
	for _, s := range v.current {
		isOlder := s.End.Index < oldest.End.Index
		isContinued := JointAt(s.End, v.Log.termAt(s.End.Index), v.Log.termAt(s.End.Index+1)) == Continues
		if isOlder && isContinued && v.isReached(s) && !s.IsUnfinished && !v.isContradicted(s) {
			oldest = s.Snapshot
		}
	}
	return oldest
}
