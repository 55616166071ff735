package logbase

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// The model visits every state of one small server, with a crash between any two of its writes, and
// judges each start and recovery. The record, its lines and Decide are the real ones. The node, its
// stores and hashicorp/raft are imitated in the files beside this one.
//
// The leader of term 1 has the entries up to 3@1, restores the backups 4@1 and 5@1, and adds 6@1. The
// leader of term 2 has none of that after 2@1, and adds 3@2 to 6@2. There is no state replacement, no
// failed Persist and no DurableFSM; TestDecide has those.

var budget = flag.Int("budget", 2, "the most snapshots, crashes, renames, recoveries and runs of hashicorp/raft in a history of the model, apart from a last crash")

// These are the faults that the model looks for.
const (
	losesEntry        = "an acknowledged entry is lost"
	undoesRecovery    = "a recovery is undone"
	mixesHistories    = "the log is applied to another history"
	hasAnotherState   = "the FSM has another state"
	refusesNeedlessly = "the server refuses needlessly"
)

// A limit excuses some faults. w is the server before the move that shows the fault.
type limit struct {
	name    string
	excuses func(w *world, move, fault string) bool
}

// limits are the faults that remain. The manual lists those that can lose a write.
var limits = []limit{
	{"a backup fails halfway in an FSM that keeps its state, and no snapshot can reset it", func(w *world, _, fault string) bool {
		return w.isLeftSpoilt && (fault == hasAnotherState || fault == refusesNeedlessly)
	}},
	{"hashicorp/raft empties the log, and its only snapshot is recorded as a stray", func(w *world, _, fault string) bool {
		looksNew := w.stored.baseID == "" && w.logFacts().Last == 0
		return w.hasOutdatedRecord && looksNew && (fault == losesEntry || fault == undoesRecovery)
	}},
	{"hashicorp/raft brings the live state to the entry of a sink that was being closed", func(w *world, _, fault string) bool {
		return w.hasOutdatedRecord && w.store == live && fault == refusesNeedlessly
	}},
	{"a store that sorts by index keeps an abandoned backup in place of the base, and the newer one fails", func(w *world, _, fault string) bool {
		listed := w.list()
		hasBackupLast := len(listed) == 2 && listed[1].end.Term < listed[0].end.Term
		return w.store == byIndex && hasBackupLast && (fault == losesEntry || fault == mixesHistories)
	}},
	{"a store hides the stray that a kept FSM may hold, and the record has a dropped one", func(w *world, move, fault string) bool {
		return strings.HasSuffix(move, "is hidden") && strings.Contains(w.stored.lines, "refused") && fault == hasAnotherState
	}},
	{"a kept FSM restores a first snapshot under a refused ID, and the record can't be written", func(w *world, _, fault string) bool {
		reusesID := w.store == named || w.store == fixed
		isUnrecorded := strings.Contains(w.stored.lines, "closing") && strings.Contains(w.stored.lines, "refused")
		return reusesID && isUnrecorded && w.stored.baseID == "" && fault == hasAnotherState
	}},
}

func TestModel(t *testing.T) {
	for _, h := range allHabits() {
		t.Run(h.String(), func(t *testing.T) {
			t.Parallel()
			s := search{seen: map[world]bool{}, byCost: make([][]*visit, *budget+2), reported: map[string]bool{}, t: t}
			s.run(newWorld(h))
			t.Logf("%d states", len(s.seen))
		})
	}
}

// A move is something that can happen next.
type move struct {
	name string
	cost int
	make func(w *world) (fault string)
}

// visit is a state, and the way to it.
type visit struct {
	world
	from *visit
	move string
}

func (v *visit) history(last string) string {
	moves := []string{last}
	for ; v.from != nil; v = v.from {
		moves = append(moves, v.move)
	}
	slices.Reverse(moves)
	return strings.Join(moves, "; ")
}

// search visits the cheapest histories first, and so reports the simplest one of each fault.
type search struct {
	t        *testing.T
	seen     map[world]bool
	byCost   [][]*visit
	reported map[string]bool
}

func (s *search) run(first world) {
	s.byCost[0] = []*visit{{world: first}}
	var moves []move
	for spent := range s.byCost {
		for i := 0; i < len(s.byCost[spent]); i++ {
			v := s.byCost[spent][i]
			if s.seen[v.world] {
				continue
			}
			s.seen[v.world] = true
			moves = v.appendMoves(moves[:0])
			for _, m := range moves {
				s.try(v, m, spent+m.cost)
			}
		}
		s.byCost[spent] = nil
	}
}

// try makes a move. Beyond the budget it allows only a last crash, and the start after it.
func (s *search) try(v *visit, m move, total int) {
	isOverBudget := total > *budget
	isLastCrash := m.name == "crash" && total == *budget+1
	isLastStart := v.program == nobody && m.cost == 0
	if isOverBudget && !isLastCrash && !isLastStart {
		return
	}
	w := v.world
	if fault := m.make(&w); fault != "" {
		s.report(v, m, fault)
		return
	}
	w.settle()
	if (!isOverBudget || w.program == nobody) && !s.seen[w] {
		s.byCost[total] = append(s.byCost[total], &visit{w, v, m.name})
	}
}

func (s *search) report(v *visit, m move, fault string) {
	title, log := fault, s.t.Errorf
	if i := slices.IndexFunc(limits, func(l limit) bool { return l.excuses(&v.world, m.name, fault) }); i >= 0 {
		title, log = fmt.Sprintf("known limit (%s): %s", limits[i].name, fault), s.t.Logf
	}
	if !s.reported[title] {
		s.reported[title] = true
		log("%s:\n%s", title, v.history(m.name))
	}
}
