package logbase

import "slices"

// This file has what can happen to the model's server while it is stopped, and judges the results.

func (w *world) appendMoves(moves []move) []move {
	if w.leader == 1 && !w.isFirm {
		moves = append(moves, harmless("term 2 begins", 0, func(w *world) { w.leader = 2 }))
	}
	if w.program == nobody {
		return w.appendStoppedMoves(moves)
	}
	return w.appendRunningMoves(moves)
}

// harmless returns a move that is not judged.
func harmless(name string, cost int, change func(*world)) move {
	return move{name, cost, func(w *world) string { change(w); return "" }}
}

// mishap is what goes wrong in a start or a recovery. Its fields are IDs of snapshots, or empty.
type mishap struct {
	failing string // its restore fails halfway
	hidden  string // the store does not list it
}

func (w *world) appendStoppedMoves(moves []move) []move {
	start := func(name string, m mishap) move { return move{name, 0, func(w *world) string { return w.start(m) }} }
	recovery := func(name string, m mishap) move { return move{name, 1, func(w *world) string { return w.recover(m) }} }
	moves = append(moves, start("start", mishap{}), recovery("recover", mishap{}))
	listed := w.list()
	for _, s := range listed {
		moves = append(moves,
			start("start, and "+label(s.end)+" fails", mishap{failing: s.id}),
			recovery("recover, and "+label(s.end)+" fails", mishap{failing: s.id}))
		if w.mayHide(s) {
			moves = append(moves, start("start, and "+label(s.end)+" is hidden", mishap{hidden: s.id}))
		}
	}
	if w.store == renaming && len(listed) > 0 {
		moves = append(moves, harmless("rename", 1, func(w *world) {
			for i := range listed {
				w.snaps[i].id += "'"
			}
		}))
	}
	return w.appendHashicorpMoves(moves, append(listed, snapshot{})[0])
}

// mayHide reports whether the store may be merging a snapshot. Only a recorded stray may be hidden,
// since a store must list the snapshot that the log needs.
func (w *world) mayHide(s snapshot) bool {
	if w.store != unique || w.retains == 1 || w.members > 0 || s.end == w.stored.baseEnd {
		return false
	}
	return slices.Contains(w.stored.load().IDsAt(s.end), s.id)
}

// appendHashicorpMoves lets hashicorp/raft go on from the first listed snapshot, if that is right.
// Otherwise the fault would be its own.
func (w *world) appendHashicorpMoves(moves []move, first snapshot) []move {
	log := w.open(first.end)
	isLogBehind := w.logFacts().Last < first.end.Index
	if log.hasGap || log.isStale && !isLogBehind || w.judge(first, false) != "" {
		return moves
	}
	note := func(w *world) { w.hasOutdatedRecord = w.hasOutdatedRecord || w.stored.lines != "" }
	moves = append(moves, harmless("hashicorp/raft starts", 1, func(w *world) {
		note(w)
		w.program, w.base = hashicorp, first.end
		if !w.isKept {
			w.fsm = first.end
		}
	}))
	if w.store == live {
		return moves
	}
	return append(moves, harmless("hashicorp/raft recovers", 1, func(w *world) {
		note(w)
		w.putRecovered(log.end)
		w.log = [8]uint8{}
	}))
}

func (w *world) facts(hidden string) Facts {
	f := Facts{Record: w.stored.load(), Log: w.logFacts(), Term: 2, IsIncludedStore: w.store == included}
	if w.isKept {
		f.FSM = Kept
	}
	for _, s := range w.list() {
		if s.id != hidden {
			f.Snapshots = append(f.Snapshots, &Snapshot{ID: s.id, End: s.end, Members: uint32(s.members) + 1})
		}
	}
	return f
}

// choose is the loop of the root package.
func (w *world) choose(f *Facts, failing string) (s snapshot, d Decision) {
	for {
		if d = Decide(*f); d.Use == nil {
			return snapshot{}, d
		}
		if d.SetsBack {
			f.IsInDoubt, w.stored.isInDoubt = true, true
		}
		// The FSM of a live store refuses its own state, and stays unchanged.
		if fails := d.Use.ID == failing || w.store == live; !d.Restores || !fails {
			listed := w.list()
			return listed[slices.IndexFunc(listed, func(s snapshot) bool { return s.id == d.Use.ID })], d
		}
		d.Use.HasFailed, w.isSpoilt = true, w.store != live
	}
}

// judge returns what is wrong with going on from a snapshot, which is zero for the log alone.
func (w *world) judge(s snapshot, restores bool) (fault string) {
	end := w.open(s.end).end
	hasRightState := !w.isSpoilt && isAncestor(s.end, w.fsm) && isAncestor(w.fsm, end)
	switch {
	case s.members != w.members:
		return undoesRecovery
	case !end.atLeast(w.acked):
		return losesEntry
	case !isAncestor(s.end, end):
		return mixesHistories
	case w.isKept && !restores && !hasRightState:
		return hasAnotherState
	}
	return ""
}

// canGoOn reports whether there is a right way to start. The server can't know that a state in doubt
// is right, and refuses on purpose if its store has removed all that the log has continued.
func (w *world) canGoOn() bool {
	isRight := func(s snapshot) bool {
		restores := s.exists() && w.store != live
		return !w.open(s.end).hasGap && w.judge(s, restores) == ""
	}
	return slices.ContainsFunc(w.list(), isRight) || isRight(snapshot{}) && !w.stored.isInDoubt && w.stored.baseID == ""
}

func (w *world) start(m mishap) (fault string) {
	canGoOn, f := w.canGoOn(), w.facts(m.hidden)
	s, d := w.choose(&f, m.failing)
	if d.Refusal != nil || w.open(s.end).hasGap {
		if canGoOn && m == (mishap{}) {
			return refusesNeedlessly
		}
		w.crash()
		return ""
	}
	fault = w.judge(s, d.Restores)
	if d.Restores || !w.isKept {
		w.fsm, w.isSpoilt, w.isLeftSpoilt = s.end, false, false
	}
	after := f.After(s.id, s.end)
	w.setRecord(after)
	queued := storedForm(after)
	w.isUnsaved = queued.lines != w.stored.lines || queued.isInDoubt != w.stored.isInDoubt
	w.program, w.isLogStale = thisLibrary, w.open(s.end).isStale
	for _, x := range after.Strays {
		w.revoke(x.ID)
	}
	return fault
}

// recover is RecoverCluster. One that fails must be repeated, so the model undoes it.
func (w *world) recover(m mishap) (fault string) {
	before, f := *w, w.facts("")
	f.Purpose = ToRecover
	s, d := w.choose(&f, m.failing)
	log := w.open(s.end)
	if w.store == live || d.Refusal != nil || log.hasGap {
		*w = before
		return ""
	}
	s.members = w.members // the recovery replaces them
	fault = w.judge(s, d.Restores)
	recovered := w.putRecovered(log.end)
	if !slices.Contains(w.list(), recovered) {
		*w = before
		return ""
	}
	f = w.facts("")
	f.Purpose, f.BaseID, f.BaseEnd = ToRecover, recovered.id, recovered.end
	w.stored, w.log = storedForm(f.After(recovered.id, recovered.end)), [8]uint8{}
	w.crash()
	return fault
}

// putRecovered stores the snapshot of a recovery, after which there is no leader.
func (w *world) putRecovered(end Entry) snapshot {
	w.members, w.leader, w.acked = w.members+1, 0, end
	if w.isKept {
		w.fsm, w.isSpoilt, w.isLeftSpoilt = end, false, false
	}
	return w.put(end, false)
}
