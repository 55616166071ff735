package logbase

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// This file has the model's server and its stores.

// storeKind is a way in which public programs store their snapshots.
type storeKind uint8

const (
	included storeKind = iota // it can remove a refused snapshot, and keeps the older ones until then
	unique                    // like all that follow, it can do neither; it may hide a snapshot for a while
	byIndex                   // it sorts by index, and then by term
	renaming                  // it may give its snapshots new IDs
	named                     // the last entry is the ID
	fixed                     // all snapshots have one ID
	live                      // it lists the FSM's state, and not what it has received
)

// habits are what a service has chosen.
type habits struct {
	store   storeKind
	retains int
	isKept  bool // it sets NoSnapshotRestoreOnStart
}

func (h habits) String() string {
	name := []string{"included", "unique", "byIndex", "renaming", "named", "fixed", "live"}[h.store]
	return fmt.Sprintf("%s,retains=%d,kept=%v", name, h.retains, h.isKept)
}

func allHabits() []habits {
	all := []habits{{live, 1, true}}
	for _, isKept := range []bool{false, true} {
		all = append(all, habits{fixed, 1, isKept}, habits{byIndex, 2, isKept})
		for _, store := range []storeKind{included, unique, renaming, named} {
			all = append(all, habits{store, 1, isKept}, habits{store, 2, isKept})
		}
	}
	return all
}

// program is what runs on the server.
type program uint8

const (
	nobody program = iota
	thisLibrary
	hashicorp
)

// world is a state of the model. It holds no slice or pointer, so that it can be a map's key.
type world struct {
	habits

	// These survive a crash.
	log      [8]uint8 // the term at each index, or 0
	snaps    [4]snapshot
	stored   storedRecord
	fsm      Entry
	isSpoilt bool // a restore has not run to its end

	process

	// These are known to the judge alone.
	leader  uint64 // its term; 0 after a recovery
	isFirm  bool   // the leader of term 1 has committed an entry after 2@1, so there is no term 2
	acked   Entry  // the end of the history that the server has acknowledged
	members uint8  // raised by each recovery

	isLeftSpoilt      bool // a backup has spoilt the FSM, and there was no snapshot to reset it
	hasOutdatedRecord bool // hashicorp/raft has run while the record named a stray
}

// process is what a crash loses.
type process struct {
	program program

	// The record in memory; see world.record.
	strays            [6]Stray
	baseID            string
	base, doubtEndsAt Entry
	isInDoubt         bool
	isUnsaved         bool

	closing     snapshot // it has an ID once its sink is closed
	waiting     snapshot // it is on its way into the FSM
	isRestoring bool
	taken       snapshot // the server's own, which is stored but not adopted
	isLogStale  bool     // the log must be reset to the base
}

type snapshot struct {
	id      string
	end     Entry
	members uint8
}

func (s snapshot) exists() bool { return s != snapshot{} }

type storedRecord struct {
	baseID, lines string
	baseEnd       Entry
	isInDoubt     bool
}

func newWorld(h habits) world {
	return world{habits: h, log: [8]uint8{0, 1, 1}, program: thisLibrary, leader: 1, acked: Entry{2, 1}}
}

// isAncestor reports whether the history that ends with b includes a.
func isAncestor(a, b Entry) bool { return a.Index <= b.Index && (a.Index <= 2 || a.Term == b.Term) }

// label is Entry.String, but fast.
func label(e Entry) string { return string([]byte{'0' + byte(e.Index), '@', '0' + byte(e.Term)}) }

// --- The record

func (w *world) record() Record {
	strays := w.strays[:slices.Index(w.strays[:], Stray{})]
	return Record{BaseID: w.baseID, BaseEnd: w.base, Strays: slices.Clone(strays), IsInDoubt: w.isInDoubt, doubtEndsAt: w.doubtEndsAt}
}

func (w *world) setRecord(r Record) {
	w.strays = [6]Stray{}
	copy(w.strays[:5], r.Strays)
	w.baseID, w.base, w.doubtEndsAt, w.isInDoubt = r.BaseID, r.BaseEnd, r.doubtEndsAt, r.IsInDoubt
}

// edit changes the record in memory, and queues it for writing.
func (w *world) edit(change func(*Record)) {
	r := w.record()
	change(&r)
	w.setRecord(r)
	w.isUnsaved = true
}

// save writes the record if it is queued.
func (w *world) save() {
	if w.isUnsaved {
		w.stored, w.isUnsaved = storedForm(w.record()), false
	}
}

func storedForm(r Record) storedRecord {
	s := storedRecord{baseID: r.BaseID, lines: strings.Join(r.Lines(), "\n"), isInDoubt: r.IsInDoubt}
	if len(r.Strays) > 0 || r.IsInDoubt {
		s.baseEnd = r.BaseEnd
	}
	return s
}

func (s storedRecord) load() Record {
	r := Record{BaseID: s.baseID, BaseEnd: s.baseEnd, IsInDoubt: s.isInDoubt}
	r.ParseLines(strings.Split(s.lines, "\n"))
	return r
}

// --- The SnapshotStore

func (w *world) list() []snapshot {
	if w.store == live && w.fsm.Index > 0 {
		return []snapshot{{"live", w.fsm, w.members}}
	}
	return slices.DeleteFunc(slices.Clone(w.snaps[:]), func(s snapshot) bool { return !s.exists() })
}

func (w *world) setList(all []snapshot) {
	w.snaps = [4]snapshot{}
	copy(w.snaps[:], all)
}

func (w *world) remove(id string) {
	w.setList(slices.DeleteFunc(w.list(), func(s snapshot) bool { return s.id == id }))
}

// revoke removes a stray, if the store can.
func (w *world) revoke(id string) {
	if w.store == included {
		w.remove(id)
	}
}

// put closes a sink. The included stores remove no older snapshot for a stray.
func (w *world) put(end Entry, isStray bool) snapshot {
	s := snapshot{w.newID(end), end, w.members}
	if w.store == live {
		return s
	}
	w.remove(s.id)
	all := append([]snapshot{s}, w.list()...)
	slices.SortStableFunc(all, func(a, b snapshot) int {
		terms, indexes := cmp.Compare(b.end.Term, a.end.Term), cmp.Compare(b.end.Index, a.end.Index)
		if w.store == byIndex {
			return cmp.Or(indexes, terms)
		}
		return cmp.Or(terms, indexes)
	})
	w.setList(all)
	if w.store != included || !isStray {
		w.prune(s)
	}
	return s
}

// prune removes the snapshots beyond those that the store retains. The included stores spare the one
// that they have just got.
func (w *world) prune(got snapshot) {
	for i, s := range w.list() {
		if i >= w.retains && (s != got || w.store != included) {
			w.remove(s.id)
		}
	}
}

// newID takes the first letter that nothing mentions, so that equal states have equal IDs.
func (w *world) newID(end Entry) string {
	switch w.store {
	case named:
		return label(end)
	case fixed:
		return "only"
	}
	used := w.stored.baseID + w.stored.lines + w.baseID + w.waiting.id + w.taken.id
	for _, s := range w.snaps {
		used += s.id
	}
	for _, x := range w.strays {
		used += x.ID
	}
	const letters = "ABCDEFGHIJK"
	i := strings.IndexFunc(letters, func(r rune) bool { return !strings.ContainsRune(used, r) })
	return letters[i : i+1]
}

// --- The LogStore

func (w *world) logFacts() Log {
	terms := w.log
	l := Log{
		First:                 func() uint64 { return uint64(max(0, slices.IndexFunc(terms[:], func(t uint8) bool { return t > 0 }))) },
		TermAt:                func(index uint64) uint64 { return uint64(terms[index]) },
		HasConfigurationAfter: func(uint64) bool { return false },
	}
	for index, term := range terms {
		if term > 0 {
			l.Last = uint64(index)
		}
	}
	return l
}

// opened is a log as a start reads it after a snapshot.
type opened struct {
	end     Entry
	hasGap  bool // the start fails
	isStale bool // the stored entries don't belong to the snapshot
}

func (w *world) open(base Entry) opened {
	if term := uint64(w.log[base.Index]); term != 0 && term != base.Term {
		return opened{end: base, isStale: true}
	}
	last, end := w.logFacts().Last, base
	for index := base.Index + 1; index <= last; index++ {
		term := uint64(w.log[index])
		if term < end.Term || term == 0 {
			return opened{end: base, hasGap: term == 0, isStale: term != 0}
		}
		end = Entry{index, term}
	}
	return opened{end: end, isStale: 0 < last && last < base.Index}
}
