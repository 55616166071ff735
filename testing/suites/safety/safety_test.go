package main

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/race"
	"github.com/hashicorp/raft/testing/suites/internal/suite"
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
)

// This library must be safe in every scenario, and the table in README.md must list every scenario with that verdict.
// With -race the scenarios are built with the race detector, and a data race fails the scenario.
func TestOursIsSafe(t *testing.T) {
	p, err := suite.Build(t.Context(), t.TempDir(), "scenarios", suite.Ours, race.Enabled)
	if err != nil {
		t.Fatal(err)
	}
	list, verdicts, err := play(t.Context(), p, regexp.MustCompile(""), 8) // many run in parallel, because they mostly wait
	if err != nil {
		t.Fatal(err)
	}
	checkReadme(t, list)
	for i, s := range list {
		t.Run(s.ID, func(t *testing.T) {
			if verdicts[i].Kind != verdict.Safe {
				t.Errorf("%s: %s", s.Line, cell(verdicts[i]))
			}
		})
	}
}

// checkReadme checks that the table in README.md has exactly the existing scenarios.
func checkReadme(t *testing.T, list []verdict.Scenario) {
	readme, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range list {
		if !strings.Contains(string(readme), fmt.Sprintf("\n| %s | %s | ", s.ID, s.Line)) {
			t.Errorf("no row for %s (%s) in README.md: run `go run .` and copy its table", s.ID, s.Line)
		}
	}
	rows := regexp.MustCompile(`(?m)^\| \w+ \| .* \| .* \| safe \|$`).FindAll(readme, -1)
	if len(rows) != len(list) {
		t.Errorf("%d rows in README.md say that this library is safe, there are %d scenarios", len(rows), len(list))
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
