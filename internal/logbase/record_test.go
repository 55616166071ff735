package logbase

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestLines(t *testing.T) {
	at := Entry{7, 2}
	for lines, want := range map[string][]Stray{
		"closing 7@2, closing 7@2":                 {{State: Closing, End: at}, {State: Closing, End: at}},
		"2-7-99":                                   {{State: Stored, ID: "2-7-99", IsKnownByID: true}},
		"refused":                                  {{State: Stored, ID: "refused", IsKnownByID: true}},
		"a b, refused a b":                         {{State: Dropped, ID: "a b", IsKnownByID: true}},
		"listed 7@2 a b, a b":                      {{State: Stored, ID: "a b", End: at}},
		"listed 7@2 a, a, refused a":               {{State: Dropped, ID: "a", End: at}},
		"listed 7@2 , , refused ":                  {{State: Dropped, End: at}},
		"future 2, listed 07@2 a, closing time, a": {{State: Stored, ID: "a", IsKnownByID: true}},
	} {
		r := Record{BaseID: "base"}
		r.ParseLines(strings.Split(lines, ", "))
		if again := strings.Join(r.Lines(), ", "); !slices.Equal(r.Strays, want) || again != lines {
			t.Errorf("%q is read as %v, and written as %q", lines, r.Strays, again)
		}
	}
}

// A store may give all its snapshots one ID.
func TestRefusalNamesNoOtherSnapshot(t *testing.T) {
	refused := Stray{State: Dropped, ID: "only", End: Entry{7, 2}}
	for _, r := range []Record{
		{BaseID: "only", Strays: []Stray{refused}},
		{Strays: []Stray{refused, {State: Stored, ID: "only", End: Entry{9, 3}}}},
	} {
		var read Record
		read.ParseLines(r.Lines())
		if slices.Contains(r.Lines(), "refused only") || read.Strays[0].State != Dropped || read.Strays[0].End != refused.End {
			t.Errorf("the lines are %q", r.Lines())
		}
	}
}

func TestRecordForgetsItsOldestStrays(t *testing.T) {
	var r Record
	for i := range maxStrays + 2 {
		r.Add(Stray{State: Dropped, ID: fmt.Sprint(i), IsKnownByID: true})
	}
	if len(r.Strays) != maxStrays || r.Strays[0].ID != "2" {
		t.Errorf("the strays are %v", r.Strays)
	}
}

// The writer's goroutine holds a copy of the record.
func TestChangesLeaveACopyAlone(t *testing.T) {
	const lines = "base b 3@1, closing 9@1, listed 7@1 x, x, y"
	for _, change := range []func(*Record){
		func(r *Record) { r.EndClosing(Entry{9, 1}) },
		func(r *Record) { r.Adopt("x", Entry{7, 1}) },
		func(r *Record) { r.Settle(func(Entry) bool { return false }) },
	} {
		r := parseRecord(t, lines)
		held, before := r, describeRecord(r)
		if change(&r); describeRecord(r) == before || describeRecord(held) != before {
			t.Errorf("the record is %q, and its copy %q", describeRecord(r), describeRecord(held))
		}
	}
}

func TestDoubtOfAnFSMThatWasSetBackEndsWithANewBase(t *testing.T) {
	f := row{record: "doubt", snapshots: "own 7@1 failed, b 3@1", log: "4-9@1", other: "kept"}.facts(t)
	r := f.After("b", Entry{3, 1})
	for _, base := range []Entry{{3, 1}, {6, 1}, {7, 1}} {
		r.Adopt("next", base)
		if r.Settle(nil); r.IsInDoubt != (base.Index < 7) {
			t.Errorf("with the base %v, the doubt is %v", base, r.IsInDoubt)
		}
	}
}

func TestSpoiltStateOutlastsARecoveryWithoutAnFSM(t *testing.T) {
	for _, r := range []row{
		{record: "base own 9@3, closing 5@2", snapshots: "own 9@3, x 5@2 damaged", log: "6-10@4", other: "replacing kept recovery"},
		{record: "base own 9@3, failure, x, refused x", snapshots: "own 9@3, x 5@2", other: "kept recovery"},
		{record: "earlier, base own, x, refused x", snapshots: "own 9@3, x 5@2", other: "kept recovery"},
	} {
		f := r.facts(t)
		f.Record = f.AfterRecoveryWithoutFSM(Decide(f).Use)
		f.Purpose, f.Replacement, f.Log = ToStart, Replacement{}, Log{}
		if got := describe(Decide(f)); got != "restore own" {
			t.Errorf("%s: the next start decides: %s", r.record, got)
		}
		f.Record = f.After("own", Entry{9, 3})
		if got := describe(Decide(f)); got != "keep own" {
			t.Errorf("%s: the start after that decides: %s", r.record, got)
		}
	}
}
