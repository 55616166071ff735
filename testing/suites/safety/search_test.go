package main

import (
	"iter"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/suites/internal/program"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// With -short, each word is still played in each of its roles, but in only one drawn cluster.
func TestSingleSteps(t *testing.T) {
	var histories []words.History
	seen := map[words.Step]bool{}
	for h := range words.Generate(1, 1) {
		step := words.Step{Word: h.Steps[0].Word, Role: h.Steps[0].Role}
		if !seen[step] || !testing.Short() {
			histories = append(histories, h)
		}
		seen[step] = true
	}
	if s := expectNoFinding(t, slices.Values(histories)); s.excused > s.played/20 || s.unmatched > s.played/5 {
		t.Error("too few histories were judged")
	}
}

func TestKnownHistories(t *testing.T) {
	list, err := parseKnown(knownText)
	if err != nil {
		t.Fatal(err)
	}
	var histories []words.History
	for _, k := range list {
		if histories = append(histories, k.History); k.commit != "" {
			histories = append(histories, slices.Repeat([]words.History{k.History}, knownRounds-1)...)
		}
	}
	expectNoFinding(t, slices.Values(histories))
}

func expectNoFinding(t *testing.T, histories iter.Seq[words.History]) *search {
	earlier := program.LastRelease
	if err := program.CheckRelease(t.Context(), "..", earlier); err != nil {
		need.FailIfRequired(t, need.History, err)
		t.Log("comparing with hashicorp/raft alone:", err)
		earlier = ""
	}
	r, err := newReferee(t.Context(), t.TempDir(), "", earlier)
	if err != nil {
		t.Fatal(err)
	}
	s := &search{referee: r, report: func(f finding) { t.Error(f) }}
	if err := s.run(histories, 2*runtime.NumCPU()); err != nil { // players also wait for fsync
		t.Error(err)
	}
	t.Log(s.summary())
	return s
}

// scripted returns a library that has the given scores in turn.
func scripted(name string, scores ...words.Score) *library {
	runs := 0
	return &library{name: name, play: func(words.History) (words.Score, error) {
		runs++
		return scores[(runs-1)%len(scores)], nil
	}}
}

func mustParse(t *testing.T, line string) words.History {
	h, err := words.Parse(line)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

func TestReferee(t *testing.T) {
	type scores = []words.Score
	outage := func(seconds float64) words.Score {
		return words.Score{Costs: map[words.Symptom]float64{words.WriteOutage: seconds}}
	}
	crashed := func(s words.Score, at float64) words.Score { s.CrashedAt = []float64{at}; return s }
	refused := words.Score{Costs: map[words.Symptom]float64{words.Refusals: 1}}
	lost := words.Score{Broken: map[words.Symptom]string{words.LostWrite: "one"}}
	forgotten := words.Score{Broken: lost.Broken, Circumstances: map[words.Circumstance]bool{words.MajorityForgot: true}}
	listed := []excuse{
		{symptoms: "lost-write", circumstance: words.MajorityForgot},
		{symptoms: "write-outage", against: theirs, history: "cut:", atMost: 30, isExempt: true},
		{symptoms: "write-outage", history: "mute:", margin: 10, isExempt: true},
		{symptoms: "write-outage", history: "deaf:", atMost: 5, plusFaults: true, isExempt: true},
	}
	for _, tt := range []struct {
		name, line   string
		ours, theirs scores
		want         words.Symptom
	}{
		{"a similar cost", "3", scores{outage(20)}, scores{outage(10)}, ""},
		{"a higher cost", "3", scores{outage(21)}, scores{outage(10)}, words.WriteOutage},
		{"bad luck", "3", scores{outage(21), outage(21), outage(1)}, scores{outage(1)}, ""},
		{"good luck of the other", "3", scores{outage(21)}, scores{outage(1), outage(21)}, ""},
		{"the other loses data", "3", scores{outage(21)}, scores{lost}, ""},
		{"crashes at one time", "3", scores{crashed(outage(21), 3)}, scores{crashed(outage(1), 1)}, words.WriteOutage},
		{"crashes at different times", "3", scores{crashed(outage(21), 20)}, scores{crashed(outage(1), 1)}, ""},
		{"one such run", "3", scores{outage(21)}, scores{crashed(outage(30), 1), outage(1), outage(1)}, words.WriteOutage},
		{"other servers", "3", scores{outage(21)}, scores{{Overlaps: []int{1}}}, ""},
		{"the other refuses an act", "3", scores{outage(21)}, scores{refused}, ""},
		{"the subject refuses an act", "3", scores{refused}, scores{outage(1)}, words.Refusals},
		{"the other lacks the API", "3 node", scores{outage(21)}, scores{outage(1)}, ""},
		{"both break a promise", "3", scores{lost}, scores{lost}, words.LostWrite},
		{"a repetition breaks a promise", "3", scores{outage(21), lost, outage(21)}, scores{outage(1)}, words.LostWrite},
		{"an excused promise", "3", scores{forgotten}, scores{outage(1)}, ""},
		{"a wider margin", "3 mute:L:1", scores{outage(30)}, scores{outage(10)}, ""},
		{"more than the wider margin", "3 mute:L:1", scores{outage(31)}, scores{outage(10)}, words.WriteOutage},
		{"an excused cost", "3 cut:L:1", scores{outage(30)}, scores{outage(1)}, ""},
		{"more than the excused cost", "3 cut:L:1", scores{outage(31)}, scores{outage(1)}, words.WriteOutage},
		{"an outage for as long as the fault", "3 deaf:L:30 crash-get:L:8", scores{outage(40)}, scores{outage(1)}, ""},
		{"an outage that outlasts the fault", "3 deaf:L:30 crash-get:L:8", scores{outage(41)}, scores{outage(1)}, words.WriteOutage},
	} {
		r := &referee{scripted(ours, tt.ours...), []*library{scripted(theirs, tt.theirs...)}, listed}
		if f, ok := r.newTrial(mustParse(t, tt.line)).judge(); ok != (tt.want != "") || ok && f.symptom != tt.want {
			t.Errorf("%s: got %v, %v; want %q", tt.name, f, ok, tt.want)
		}
	}
}

func TestUpgradeIsNotBlamedForTheOlderLibrarysFault(t *testing.T) {
	broken := func(promise words.Symptom) words.Score {
		return words.Score{Broken: map[words.Symptom]string{promise: "evidence"}}
	}
	for _, tt := range []struct {
		line         string
		ours, theirs words.Symptom
		isFound      bool
	}{
		{"3 hashicorp upgrade:A", words.LostWrite, words.LostWrite, false},
		{"3 hashicorp upgrade:A", words.LostWrite, words.StaleRead, true},
		{"3 hashicorp upgrade:A", words.LeadsAlone, words.LeadsAlone, true},
		{"3 hashicorp upgrade:A", words.Hangs, words.Hangs, true},
		{"3 hashicorp upgrade:A", words.StaleRead, words.StaleRead, true},
		{"3 hashicorp upgrade:A", words.StaleRead, words.LostWrite, false},
		{"3 hashicorp upgrade:A", words.NoWrites, words.VotersDiffer, false},
		{"3 hashicorp upgrade:A", words.LostWrite, words.VotersDiffer, true},
		{"3 release upgrade:A", words.LostWrite, words.LostWrite, true},
		{"3 hashicorp restart:A", words.LostWrite, words.LostWrite, true},
	} {
		others := []*library{scripted(release, words.Score{}), scripted(theirs, words.Score{}, broken(tt.theirs))}
		r := &referee{subject: scripted(ours, broken(tt.ours)), others: others}
		if _, ok := r.newTrial(mustParse(t, tt.line)).judge(); ok != tt.isFound {
			t.Errorf("%+v: got %v", tt, ok)
		}
	}
}

func TestSearchShortensAFaultAndReportsItOnce(t *testing.T) {
	faulty := &library{name: ours, play: func(h words.History) (s words.Score, _ error) {
		if h.Has("proxy") && strings.Contains(h.String(), "kill:") {
			s.Broken = map[words.Symptom]string{words.Dies: "boom"}
		}
		return s, nil
	}}
	var reported []string
	s := &search{referee: &referee{subject: faulty}, report: func(f finding) { reported = append(reported, f.history.String()) }}
	err := s.run(slices.Values([]words.History{
		mustParse(t, "3 old proxy far cut:F:3 kill:S wipe:L"), mustParse(t, "5 proxy kill:L"), mustParse(t, "5 kill:L"),
	}), 1)
	if want := []string{"3 proxy brief kill:F"}; err == nil || !slices.Equal(reported, want) || s.repeats != 1 {
		t.Errorf("got %q, %d repeats and the error %v; want %q, one repeat and an error", reported, s.repeats, err, want)
	}
}

// A bootstrap on a new disk excuses different states only if a forgotten term was led twice.
func TestSecondVoteIsExcusedOnlyWithASecondLeader(t *testing.T) {
	for _, tt := range []struct {
		line                  string
		isLedTwice, isExcused bool
	}{
		{"3 down:F:30 wipeboot:F", true, true},
		{"3 down:F:30 wipeboot:F", false, false},
		{"3 down:F:30 wipe:F", true, false},
	} {
		s := words.Score{Circumstances: map[words.Circumstance]bool{words.LeaderLost: true, words.NotWipedAlone: true, words.ForgottenTermLedTwice: tt.isLedTwice}}
		for _, symptom := range []words.Symptom{words.TwoLeaders, words.Diverged} {
			if got := (&referee{excuses: excuses}).isExcused(finding{history: mustParse(t, tt.line), symptom: symptom}, s); got != tt.isExcused {
				t.Errorf("%+v: %s is excused: %t", tt, symptom, got)
			}
		}
	}
}

func TestExcusesHaveAConditionAndAReason(t *testing.T) {
	for _, e := range slices.Concat(excuses, knownFaults) {
		if e.reason == "" || e.circumstance == "" && regexp.MustCompile(e.history).MatchString("3 old restart:L") {
			t.Errorf("%+v", e)
		}
	}
}

func TestCostIsExcusedOnlyWithAGain(t *testing.T) {
	score := func(duplicates, outage float64) words.Score {
		return words.Score{Costs: map[words.Symptom]float64{words.Duplicates: duplicates, words.WriteOutage: outage}}
	}
	hanging := func(s words.Score) words.Score { s.Broken = map[words.Symptom]string{words.Hangs: "Apply"}; return s }
	for name, tt := range map[string]struct {
		other     words.Score
		isExcused bool
	}{
		"the same outage":          {score(0, 60), false},
		"a slightly longer outage": {score(0, 70), false},
		"a much longer outage":     {score(0, 600), true},
		"a call that hangs":        {hanging(score(0, 60)), true},
	} {
		for _, e := range []excuse{{symptoms: "duplicates"}, {symptoms: "duplicates", margin: 120}} {
			for _, part := range []string{release, theirs} {
				r := &referee{scripted(ours, score(120, 60)), []*library{scripted(part, tt.other)}, []excuse{e}}
				if _, isFound := r.newTrial(mustParse(t, "3")).judge(); isFound == tt.isExcused {
					t.Errorf("%s has %s, and the margin is %v: found %t", part, name, e.margin, isFound)
				}
			}
		}
	}
}

// An exempt excuse is a released difference from hashicorp/raft, whose gain shows in other
// histories or in no score, or it concerns the fault that the other libraries are spared.
func TestNoFurtherExcuseIsExempt(t *testing.T) {
	const atMost = 30
	exempt := slices.DeleteFunc(slices.Concat(excuses, knownFaults), func(e excuse) bool { return !e.isExempt })
	if len(exempt) > atMost {
		t.Errorf("%d excuses need no gain, want at most %d", len(exempt), atMost)
	}
	for _, e := range exempt {
		if e.against != theirs && !strings.HasPrefix(e.history, "lowdisk:") {
			t.Errorf("a step back from a release needs a gain: %s", e.reason)
		}
	}
}

func TestExcusedOutagesHaveABound(t *testing.T) {
	for _, e := range slices.Concat(excuses, knownFaults) {
		if strings.Contains(e.symptoms, "outage") && e.atMost == 0 && e.margin == 0 {
			t.Errorf("%+v", e)
		}
	}
}

func TestManualListsEachExcusedLostWrite(t *testing.T) {
	var manual []byte
	for _, page := range []string{"concepts/failures.md", "reference/failures.md"} {
		text, err := os.ReadFile("../../../docs/" + page)
		if err != nil {
			t.Fatal(err)
		}
		manual = append(manual, text...)
	}
	for _, e := range slices.Concat(excuses, knownFaults) {
		if (strings.Contains(e.symptoms, string(words.LostWrite)) || e.symptoms == string(words.Erased)) && (e.way == "" || !strings.Contains(string(manual), "\n| "+e.way)) {
			t.Errorf("the manual has no row that begins with %q for: %s", e.way, e.reason)
		}
	}
}
