package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
)

func TestCasesAreDistinct(t *testing.T) {
	seen := map[string]bool{}
	for _, c := range allCases() {
		if seen[c.name()] {
			t.Errorf("two cases have the name %s", c.name())
		}
		seen[c.name()] = true
	}
}

// The baseline program peers/limit takes part in every case in which three nodes of one cluster
// write without snapshots. The baseline is the first entrant, so that the tables show the other
// results as fractions of the baseline's result.
func TestLimitIsTheReference(t *testing.T) {
	for _, c := range allCases() {
		w := c.load
		want := w.name == "write" && w.nodes == 0 && w.groups == 0 && w.state == 0
		if got := c.entrants[0] == limit; got != want {
			t.Errorf("%s has the entrants %v; the limit should be the first: %t", c.name(), c.entrants, want)
		}
	}
}

// The flags -run, -peers, -skip and -checkout select cases and entrants, and a wrong value gives an
// error.
func TestSelection(t *testing.T) {
	for _, tt := range []struct {
		selection
		want string
	}{
		{selection{run: "^processes/wal/c1$", peers: "etcd,ours,limit"}, "processes/wal/c1 [limit etcd+wal ours+wal ours+wal+secret]"},
		{selection{run: "^write/wal/c1$", peers: "ours+wal,old+wal", checkouts: []string{"old"}}, "write/wal/c1 [ours+wal old+wal]"},
		{selection{run: "^groups/write/g100", peers: "dragonboat+pebble", skip: "g1000/dragonboat"}, "groups/write/g100 [dragonboat+pebble]"},
		{selection{run: "^kill$", peers: "etcd"}, "no case"},
		{selection{peers: "ours,old"}, `"old" is neither a peer nor an entrant`},
		{selection{skip: "("}, "-skip: "},
	} {
		cases, err := tt.cases()
		got := ""
		for _, c := range cases {
			got += fmt.Sprint(c.name(), " ", c.entrants)
		}
		if err == nil && got != tt.want || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%+v selects %q with the error %v, want %q", tt.selection, got, err, tt.want)
		}
	}
}

// The case snapshots/2GB runs only if -run asks for it.
func TestLargeCaseRunsOnlyOnRequest(t *testing.T) {
	for args, want := range map[string]bool{"": false, "-short": false, "-list": true, "-run snapshots/2GB": true} {
		o, err := parse(strings.Fields(args), io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		cases, err := o.cases()
		got := slices.ContainsFunc(cases, func(c testCase) bool { return c.name() == "snapshots/2GB" })
		if err != nil || got != want {
			t.Errorf("%q selects the case: %t, with the error %v; want %t", args, got, err, want)
		}
	}
}

// A round runs each measurement once, and runs the measurements of one workload back to back. The
// order of a workload's measurements is reversed and rotated in turn.
func TestPlan(t *testing.T) {
	a, b := entrant{peer: "a", store: "bolt"}, entrant{peer: "b", store: "bolt"}
	c := entrant{peer: "c", store: "bolt"}
	one, two := workload{name: "one"}, workload{name: "two"}
	cases := []testCase{
		{"x", "1", one, []entrant{a, b}},
		{"y", "1", one, []entrant{a, c}},
		{"x", "2", two, []entrant{a, b}},
		{"z", "", one, []entrant{b}}, // An earlier case already has this measurement.
	}
	for round, want := range map[int]string{
		1: "[a1 b1 c1 a2 b2]", 2: "[c1 b1 a1 b2 a2]", 3: "[b1 c1 a1 b2 a2]", 4: "[a1 c1 b1 a2 b2]",
	} {
		var got []string
		for _, m := range plan(cases, round) {
			load := map[string]string{"-workload one -store bolt": "1", "-workload two -store bolt": "2"}[m.args]
			got = append(got, m.peer+load)
		}
		if fmt.Sprint(got) != want {
			t.Errorf("round %d has the order %v, want %s", round, got, want)
		}
	}
}

// With -short no case needs much data or many groups.
func TestShortened(t *testing.T) {
	cases, err := selection{short: true, run: "."}.cases()
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range cases {
		if max(c.load.size, c.load.state) > 4*mib || c.load.groups > 10 {
			t.Errorf("%s still has the large workload %+v", c.name(), c.load)
		}
	}
}
