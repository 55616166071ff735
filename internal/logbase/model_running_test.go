package logbase

import (
	"slices"
	"strings"
)

// This file has what can happen to the model's server while it runs.

// offered are the snapshots that the leader of each term may send.
var offered = [3][]Entry{1: {{3, 1}, {4, 1}, {5, 1}}, 2: {{4, 2}, {5, 2}}}

func (w *world) appendRunningMoves(moves []move) []move {
	may := func(isPossible bool, name string, cost int, change func(*world)) {
		if isPossible {
			moves = append(moves, harmless(name, cost, change))
		}
	}
	may(true, "crash", 1, (*world).crash)
	may(w.isUnsaved, "write the record", 0, (*world).save)
	if w.isLogStale {
		may(true, "reset the log", 0, (*world).resetLog)
		return moves
	}

	last, first := w.open(w.base).end, w.logFacts().First()
	next, isNextSent := w.nextEntry(last)
	may(isNextSent, "append "+label(next), 0, func(w *world) { w.append(next) })
	may(w.mayApply(last), "apply", 0, func(w *world) { w.fsm = last; w.commit(last) })
	may(w.mayTake(), "take "+label(w.fsm), 1, (*world).take)
	may(w.taken.exists(), "adopt it", 0, (*world).adoptTaken)
	may(0 < first && first < w.base.Index, "compact below the base", 0, func(w *world) { w.save(); clear(w.log[:w.base.Index]) })
	may(0 < first && first == w.base.Index, "compact the base", 0, (*world).compactBase)

	for _, end := range offered[w.leader] {
		isWanted := !isAncestor(end, last) && end.atLeast(w.base) && !w.closing.exists() && !w.waiting.end.atLeast(end)
		may(isWanted, "receive "+label(end), 1, func(w *world) { w.receive(end) })
	}
	may(w.closing.exists() && w.closing.id == "", "close the sink", 0, func(w *world) { w.closing = w.put(w.closing.end, true) })
	may(w.closing.id != "" && !w.isRestoring, "queue the restore", 0, (*world).queueRestore)

	isQueued := w.waiting.exists() && !w.isRestoring
	opens := slices.Contains(w.snaps[:], w.waiting) || w.store == live && !w.isUnsaved
	may(isQueued, "give the restore up", 0, (*world).giveUpRestore)
	may(isQueued && opens, "begin the restore", 0, func(w *world) { w.isRestoring, w.isSpoilt = true, w.store != live })
	may(w.isRestoring, "the FSM accepts", 0, (*world).acceptRestore)
	may(w.isRestoring, "the FSM refuses, and is as before", 0, func(w *world) { w.undoRestore(); w.giveUpRestore() })

	mayBeBackup := w.isRestoring && !w.closing.exists() // a server receives nothing during a user's restore
	may(mayBeBackup, "the FSM refuses a backup at once, and the server stops", 1, func(w *world) { w.undoRestore(); w.stopAfterBackup() })
	may(mayBeBackup && w.store != live, "the FSM refuses a backup halfway, and the server stops", 1, (*world).stopAfterBackup)
	return moves
}

func (w *world) crash() {
	w.process = process{}
	if !w.isKept {
		w.fsm, w.isSpoilt, w.isLeftSpoilt = Entry{}, false, false
	}
}

// settle is the node's settleStrays, which ends each step.
func (w *world) settle() {
	if w.program != thisLibrary || w.strays[0] == (Stray{}) && !w.isInDoubt {
		return
	}
	isOnItsWay := func(end Entry) bool { return end == w.waiting.end || end == w.closing.end }
	if r := w.record(); r.Settle(isOnItsWay) {
		w.setRecord(r)
		w.isUnsaved = true
	}
}

// --- Entries

// nextEntry returns the entry that the leader sends a server whose history ends with last, and
// whether there is one that the server takes.
func (w *world) nextEntry(last Entry) (next Entry, ok bool) {
	next = Entry{last.Index + 1, w.leader}
	if w.leader == 2 && last == (Entry{3, 1}) && w.base.Index < 3 {
		next.Index = 3
	}
	switch w.leader {
	case 1:
		ok = next.Index == 3 || next.Index == 6
	case 2:
		ok = next.Index == 3 || last.Term == 2 && next.Index <= 6
	}
	denies := func(s snapshot) bool { return next.Index <= s.end.Index && next.Term > s.end.Term }
	return next, ok && !denies(w.waiting) && !denies(w.closing)
}

// append stores an entry. The record is written first, like before any change of the log.
func (w *world) append(e Entry) {
	w.save()
	clear(w.log[e.Index:])
	w.log[e.Index], w.acked = uint8(e.Term), e
}

func (w *world) resetLog() {
	w.save()
	clear(w.log[w.base.Index:])
	w.isLogStale = false
	if w.base.atLeast(w.acked) {
		w.acked = w.base
	}
}

// compactBase may empty the log, so the node records its base.
func (w *world) compactBase() {
	w.isUnsaved = w.program == thisLibrary
	w.save()
	w.log[w.base.Index] = 0
}

func (w *world) mayCommit(e Entry) bool { return e.Index <= 2 || e.Term == w.leader }
func (w *world) commit(e Entry)         { w.isFirm = w.isFirm || e.Index > 2 && e.Term == 1 }
func (w *world) isFSMIdle() bool        { return !w.waiting.exists() && !w.closing.exists() && !w.isSpoilt }

func (w *world) mayApply(last Entry) bool {
	isLimited := w.store == live && w.isUnsaved && strings.Contains(w.stored.lines, "closing "+label(last)) // limitApplying
	return w.isFSMIdle() && !isLimited && w.fsm != last && w.mayCommit(last)
}

// --- The server's own snapshots

func (w *world) mayTake() bool {
	return w.isFSMIdle() && !w.taken.exists() && w.fsm.Index > 0 && w.mayCommit(w.fsm)
}

func (w *world) take() {
	w.commit(w.fsm)
	if w.taken = w.put(w.fsm, false); w.store == live {
		w.taken.id = "live"
	}
}

// adoptTaken writes the record only if it has forgotten a stray.
func (w *world) adoptTaken() {
	r, s := w.record(), w.taken
	w.isUnsaved = r.Forget(s.id, s.end) || w.isUnsaved
	if isAncestor(w.base, s.end) {
		r.Adopt(s.id, s.end)
	}
	w.setRecord(r)
	w.taken = snapshot{}
}

// --- Snapshots from a leader

func (w *world) receive(end Entry) {
	w.isFirm = w.isFirm || end == Entry{3, 1}
	if w.program == hashicorp {
		w.put(end, false)
		if w.logFacts().Last >= end.Index {
			w.log = [8]uint8{}
		}
		w.base, w.fsm, w.acked = end, end, end
		return
	}
	if !isAncestor(w.base, end) { // discardAbandonedEntries
		w.save()
		w.log, w.acked = [8]uint8{}, w.base
	}
	w.closing.end = end
	w.edit(func(r *Record) { r.Add(Stray{State: Closing, End: end}) })
	w.save()
}

// queueRestore is recordClosed. The new snapshot supersedes one that waits.
func (w *world) queueRestore() {
	if w.waiting.exists() {
		w.revoke(w.waiting.id)
	}
	s, isListed := w.closing, slices.Contains(w.snaps[:], w.closing)
	w.waiting, w.closing = s, snapshot{}
	w.edit(func(r *Record) {
		r.EndClosing(s.end)
		r.Add(Stray{State: Stored, ID: s.id, End: s.end, IsKnownByID: w.store == included || w.store == live})
		r.IsInDoubt = r.IsInDoubt || w.isKept && isListed
	})
}

// undoRestore gives the FSM the state that it had before the restore.
func (w *world) undoRestore() { w.isSpoilt = w.isLeftSpoilt }

func (w *world) giveUpRestore() {
	w.revoke(w.waiting.id)
	w.waiting, w.isRestoring = snapshot{}, false
}

func (w *world) acceptRestore() {
	s := w.waiting
	w.edit(func(r *Record) { r.Adopt(s.id, s.end) })
	if w.store == included {
		w.prune(s)
	}
	w.fsm, w.isSpoilt, w.isLeftSpoilt = s.end, false, false
	w.waiting, w.isRestoring, w.isLogStale = snapshot{}, false, !w.logFacts().contains(s.end)
}

// stopAfterBackup is a rollback that fails, or is impossible. Without a base, nothing resets the FSM.
func (w *world) stopAfterBackup() {
	w.edit(func(r *Record) { r.Settle(func(Entry) bool { return false }) })
	w.save()
	if w.base.Index == 0 {
		w.revoke(w.waiting.id)
		w.isLeftSpoilt = w.isSpoilt
	}
	w.crash()
}
