package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// This file decides whether a line of words shows a fault, and shortens the line.

// A referee judges one library by its promises, and by the costs of the others.
type referee struct {
	subject *library
	others  []*library
	excuses []excuse // and the known faults
}

// newReferee builds the libraries. The subject is a commit, or "" for the checkout. The earlier
// commit may be "" to compare with hashicorp/raft alone.
func newReferee(ctx context.Context, dir, subject, earlier string) (*referee, error) {
	sources := map[string]string{ours: suite.Ours, theirs: suite.Theirs}
	if subject != "" {
		sources[ours] = suite.Release + subject
	}
	if earlier != "" {
		sources[release] = suite.Release + earlier
	}
	var all []*library
	for _, name := range []string{ours, release, theirs} {
		if _, ok := sources[name]; ok {
			l, err := buildLibrary(ctx, dir, name, sources)
			if err != nil {
				return nil, err
			}
			all = append(all, l)
		}
	}
	return &referee{all[0], all[1:], slices.Concat(excuses, knownFaults)}, nil
}

func (r *referee) libraries() []*library { return append([]*library{r.subject}, r.others...) }

// named returns the library that plays a part, or nil.
func (r *referee) named(name string) *library {
	if i := slices.IndexFunc(r.libraries(), func(l *library) bool { return l.name == name }); i >= 0 {
		return r.libraries()[i]
	}
	return nil
}

func (r *referee) showLog(name string) error {
	if l := r.named(name); l != nil {
		l.showsLog = true
	} else if name != "" {
		return fmt.Errorf("-log is %q, and must be %s, %s or %s", name, ours, release, theirs)
	}
	return nil
}

// A finding is a broken promise, or a cost that is higher than with another library.
type finding struct {
	history   words.History
	symptom   words.Symptom
	against   *library // nil for a promise
	evidence  string
	isRemark  bool // see judgeLeniently
	hasGained bool // the subject has got something for the cost
}

func (f finding) String() string {
	text := fmt.Sprintf("%s: go run . play '%v'\n\t%s", f.symptom, f.history, f.evidence)
	if f.isRemark {
		return "no worse than the last release: " + text
	}
	return text
}

// margins says by how much a cost must exceed one and a half times another library's. The margins
// of times cover unlucky timeouts. One needless election counts.
var margins = map[words.Symptom]float64{
	words.WriteOutage: 5, words.ReadOutage: 5, words.Mending: 15, words.Elections: 0.5, words.Duplicates: 5,
	words.Elections + words.Later: 2,
}

func marginOf(cost words.Symptom) float64 {
	return cmp.Or(margins[cost], margins[words.Symptom(strings.TrimSuffix(string(cost), words.Later))])
}

const (
	// confirmations is the number of runs of each library that must all show a higher cost.
	confirmations = 8

	// attempts is the number of runs for a history that may be a shorter form of a finding.
	attempts = 3

	// inheritanceRounds is the number of runs in which an older library may show a fault as its own.
	inheritanceRounds = 40
)

// A trial holds the runs of one history. After an error, its judgements mean nothing.
type trial struct {
	*referee
	history words.History
	scores  map[*library][]words.Score
	err     error

	isUnmatched bool // another library was asked, and its runs could not be compared
}

func (r *referee) newTrial(h words.History) *trial {
	return &trial{referee: r, history: h, scores: map[*library][]words.Score{}}
}

// score returns the result of a library's run with the given number, and plays it if need be.
func (t *trial) score(l *library, round int) words.Score {
	for len(t.scores[l]) <= round {
		s, err := l.play(t.history)
		if err != nil {
			s, t.err = words.Score{}, err
		}
		t.scores[l] = append(t.scores[l], s)
	}
	return t.scores[l][round]
}

func (t *trial) canPlay(l *library) bool { return l.name != theirs || !t.history.UsesAddedAPI() }

// judge returns the history's worst finding, if it has one.
func (t *trial) judge() (worst finding, isFound bool) {
	costs := t.higherCosts()
	return first(append(t.brokenPromises(), costs...))
}

func first(list []finding) (finding, bool) {
	if len(list) == 0 {
		return finding{}, false
	}
	return list[0], true
}

// higherCosts compares each cost with the other libraries, and first with the last release.
func (t *trial) higherCosts() (list []finding) {
	costs := slices.Sorted(maps.Keys(t.score(t.subject, 0).Costs))
	for _, other := range t.others {
		for _, cost := range costs {
			if f, ok := t.costsMore(cost, other, confirmations); ok {
				list = append(list, f)
			}
		}
	}
	return list
}

// brokenPromises returns the promises that any run so far has broken, also one that was to confirm
// a cost.
func (t *trial) brokenPromises() (list []finding) {
	promises := map[words.Symptom]string{}
	for _, s := range t.scores[t.subject] {
		maps.Copy(promises, s.Broken)
	}
	for _, promise := range slices.Sorted(maps.Keys(promises)) {
		if f, ok := t.breaks(promise, len(t.scores[t.subject])); ok {
			list = append(list, f)
		}
	}
	return list
}

// breaks reports whether one of some runs breaks a promise without an excuse.
func (t *trial) breaks(promise words.Symptom, rounds int) (finding, bool) {
	for round := range rounds {
		s := t.score(t.subject, round)
		if f := (finding{history: t.history, symptom: promise, evidence: s.Broken[promise]}); f.evidence != "" && !t.isExcused(f, s) {
			return f, !t.isInherited(promise)
		}
	}
	return finding{}, false
}

// isInherited reports whether the older library of an upgrade does the same kind of harm by itself,
// when it runs on all servers. The subject can't undo that harm.
func (t *trial) isInherited(promise words.Symptom) bool {
	older, causes := t.named(olderParts[t.history.Older()]), []words.Symptom{words.LostWrite, words.Diverged, words.TwoLeaders}
	switch promise {
	case words.LeadsAlone, words.Hangs: // the player notes these, and stale reads, only on the subject's servers
		return false
	case words.StaleRead:
	case words.NoStart, words.NoWrites, words.LeftBehind, words.VotersDiffer: // a run ends at the first of these
		causes = append(causes, words.NoStart, words.NoWrites, words.LeftBehind, words.VotersDiffer)
	default:
		causes = append(causes, promise)
	}
	for round := 0; older != nil && round < inheritanceRounds; round++ {
		if s := t.score(older, round); slices.ContainsFunc(causes, func(cause words.Symptom) bool { return s.Broken[cause] != "" }) {
			return true
		}
	}
	return false
}

// costsMore reports whether the subject's lowest cost in some runs is well above the highest of
// another library.
func (t *trial) costsMore(cost words.Symptom, other *library, rounds int) (finding, bool) {
	f := finding{history: t.history, symptom: cost, against: other}
	var own, others []float64
	for round := 0; len(others) < rounds; round++ {
		s := t.score(t.subject, round)
		if own = append(own, s.Costs[cost]-t.excusedMargin(f, s)); !t.canPlay(other) || !isStandard(s) || t.isExcused(f, s) || !isHigher(cost, own, others) {
			return f, false
		}
		o := t.score(other, round)
		if hadSameEvents(s, o, cost) {
			others = append(others, o.Costs[cost])
			f.hasGained = f.hasGained || hasGained(s, o)
		}
		if mostlyDiffers := round > 2*len(others); mostlyDiffers || !isStandard(o) {
			t.isUnmatched = true
			return f, false
		}
		if t.isExcused(f, s) || !isHigher(cost, own, others) {
			return f, false
		}
	}
	f.evidence = fmt.Sprintf("%s %.4g, %s %.4g", t.subject.name, own, other.name, others)
	return f, true
}

func isHigher(cost words.Symptom, own, others []float64) bool {
	return slices.Min(own) > 1.5*slices.Max(append([]float64{0}, others...))+marginOf(cost)
}

// isStandard reports whether a run's costs can be compared. A library that loses data or gives up
// saves costs. Stale reads and calls that hang are habits of hashicorp/raft, and save none.
func isStandard(s words.Score) bool {
	for promise := range s.Broken {
		if promise != words.StaleRead && promise != words.Hangs {
			return false
		}
	}
	return true
}

// hadSameEvents reports whether another library's run has had the crashes and the acts of the
// subject's run. A library that refuses an act is spared its costs.
func hadSameEvents(own, other words.Score, cost words.Symptom) bool {
	isEqual := func(count words.Symptom) bool { return own.Costs[count] == other.Costs[count] }
	isNear := func(a, b float64) bool { return math.Abs(a-b) < margins[words.WriteOutage] }
	if !isEqual(words.Crashes) || !isEqual(words.Crashes+words.Later) || other.Costs[words.Refusals] > own.Costs[words.Refusals] {
		return false
	}
	return slices.Equal(own.Overlaps, other.Overlaps) &&
		(strings.HasSuffix(string(cost), words.Later) || slices.EqualFunc(own.CrashedAt, other.CrashedAt, isNear))
}

func (r *referee) isExcused(f finding, s words.Score) bool {
	return slices.ContainsFunc(r.excuses, func(e excuse) bool { return e.margin == 0 && e.covers(f, s) })
}

// excusedMargin returns the part of a cost that the subject pays on purpose.
func (r *referee) excusedMargin(f finding, s words.Score) (margin float64) {
	for _, e := range r.excuses {
		if e.margin > 0 && e.covers(f, s) {
			margin += e.margin
		}
	}
	return margin
}

// shows reports whether the history has the same fault as a finding.
func (t *trial) shows(f finding, rounds int) (finding, bool) {
	if f.against == nil {
		return t.breaks(f.symptom, rounds)
	}
	return t.costsMore(f.symptom, f.against, rounds)
}

// shorten removes words from a finding's history for as long as the fault shows.
func (r *referee) shorten(original finding) finding {
	short := original
	if f, ok := r.newTrial(short.history.With("brief")).shows(short, attempts); ok {
		short = f
	}
	for i := 0; i < len(short.history.Shorter()); {
		if f, ok := r.newTrial(short.history.Shorter()[i]).shows(short, attempts); ok {
			short = f
		} else {
			i++
		}
	}
	if short.against == nil {
		return short
	}
	if f, ok := r.newTrial(short.history).shows(short, confirmations); ok {
		return f
	}
	return original
}

// print plays the history with each library, and prints the scores.
func (t *trial) print(rounds int) {
	fmt.Println(t.history)
	for _, l := range t.libraries() {
		for round := 0; round < rounds && t.canPlay(l); round++ {
			fmt.Printf("  %-8s %v\n", l.name, t.score(l, round))
		}
	}
}
