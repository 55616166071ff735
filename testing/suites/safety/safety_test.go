package main

import (
	"errors"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
)

// This checkout must be safe in every history, or differ on purpose. The other libraries are left
// to `go run .`, so the test needs no git history. It uses no race detector, which would take
// minutes.
func TestOrdinaryHistories(t *testing.T) {
	p, err := suite.Build(t.Context(), t.TempDir(), "scenarios", suite.Ours, false)
	if err != nil {
		t.Fatal(err)
	}
	list, verdicts, err := play(t.Context(), p, regexp.MustCompile(""), 1, 4)
	if err != nil {
		t.Fatal(err)
	}
	for id := range onPurpose {
		if verdicts[id] == nil {
			t.Errorf("purpose.go lists %s, which is no history", id)
		}
	}
	for _, h := range list {
		t.Run(h.ID, func(t *testing.T) {
			if err := (comparison{History: h, ours: verdicts[h.ID]}).check(onPurpose); err != nil {
				t.Error(err)
			}
		})
	}
}

// A history fails if this library is not safe or waits longer than another, unless that is listed.
func TestCheck(t *testing.T) {
	waits := func(seconds ...time.Duration) (r runs) {
		for _, s := range seconds {
			r = append(r, verdict.Verdict{Kind: verdict.Safe, Wait: s * time.Second})
		}
		return r
	}
	locksOut, stalls := runs{{Kind: verdict.NeedsPerson}}, runs{{Kind: verdict.Stalls}}
	for _, tt := range []struct {
		name                  string
		theirs, release, ours runs
		listed                verdict.Kind
		want                  string // a part of the error
	}{
		{"all are safe", waits(3), waits(1), waits(2), "", ""},
		{"only the others fail", locksOut, stalls, waits(9), "", ""},
		{"hashicorp/raft lacks the API", nil, waits(1), waits(1), "", ""},
		{"this library fails", waits(1), waits(1), locksOut, "", "needs a person"},
		{"it fails in one round", waits(1), waits(1), append(waits(1, 1), stalls...), "", "stalls"},
		{"it is slower than hashicorp/raft", waits(10), stalls, waits(18), "", "18s against 10s with hashicorp/raft"},
		{"it is slower than the release", waits(60), waits(1), waits(4), "", "4s against 1s with the last release"},
		{"one of its elections is slow", waits(1), waits(1), waits(1, 9), "", ""},
		{"a difference on purpose", waits(1), waits(1), locksOut, verdict.NeedsPerson, ""},
		{"another difference than the listed one", waits(1), waits(1), stalls, verdict.NeedsPerson, "lists it as"},
		{"a listed difference is gone", waits(1), waits(1), waits(1), verdict.Stalls, "lists it as"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			listed := map[string]difference{}
			if tt.listed != "" {
				listed["O1"] = difference{kind: tt.listed}
			}
			err := comparison{verdict.History{ID: "O1"}, tt.theirs, tt.release, tt.ours}.check(listed)
			if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
				t.Errorf("got the error %v, want %q", err, tt.want)
			}
		})
	}
}

// judge returns a verdict for every way in which a process can end.
func TestJudge(t *testing.T) {
	for _, tt := range []struct {
		name           string
		late, ok       bool
		stdout, stderr string
		want           verdict.Verdict
	}{
		{"its own verdict", false, true, `{"Kind":"violated","Detail":"x"}`, "", verdict.Verdict{Kind: verdict.Violated, Detail: "x"}},
		{"no verdict", false, true, "", "", verdict.Verdict{Kind: verdict.Killed}},
		{"a hang", true, false, "", "panic: late", verdict.Verdict{Kind: verdict.Hangs, Detail: "no verdict within 1m30s"}},
		{"a panic", false, false, "", "log\npanic: boom\n\ngoroutine 1", verdict.Verdict{Kind: verdict.Panics, Detail: "boom"}},
		{"out of memory", false, false, "", "fatal error: runtime: out of memory", verdict.Verdict{Kind: verdict.Panics, Detail: "fatal error: runtime: out of memory"}},
		{"a race", false, false, "", "==================\nWARNING: DATA RACE\n", verdict.Verdict{Kind: verdict.Panics, Detail: "WARNING: DATA RACE"}},
		{"a signal", false, false, "", "", verdict.Verdict{Kind: verdict.Killed}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := suite.Result{Stdout: tt.stdout, Stderr: tt.stderr, TimedOut: tt.late}
			if !tt.ok {
				r.Exit = errors.New("exit status 2")
			}
			if got := judge(r); got != tt.want {
				t.Errorf("got %+v, want %+v", got, tt.want)
			}
		})
	}
}
