package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft/testing/suites/internal/program"
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
)

// This file decides whether this library is worse than hashicorp/raft or its last release in an
// ordinary history.

// runs holds a library's verdicts in the rounds of one history. It is empty if the library lacks
// the history's API.
type runs []verdict.Verdict

// worst returns the first verdict that is not safe, or else the one with the longest wait.
func (r runs) worst() verdict.Verdict {
	if i := slices.IndexFunc(r, func(v verdict.Verdict) bool { return v.Kind != verdict.Safe }); i >= 0 {
		return r[i]
	}
	return slices.MaxFunc(r, byWait)
}

func byWait(a, b verdict.Verdict) int { return cmp.Compare(a.Wait, b.Wait) }

func (r runs) isSafe() bool { return len(r) > 0 && r.worst().Kind == verdict.Safe }

// waitsLongerThan reports whether even the shortest wait is well above the longest of another
// library. The margin covers the random timeouts of elections.
func (r runs) waitsLongerThan(other runs) bool {
	return other.isSafe() && slices.MinFunc(r, byWait).Wait > other.worst().Wait*3/2+2*time.Second
}

func (r runs) String() string {
	if len(r) == 0 {
		return "no such API"
	}
	v := r.worst()
	if v.Kind == verdict.Safe && v.Wait > 0 {
		return fmt.Sprintf("%s, %.1f s", v.Kind, v.Wait.Seconds())
	}
	return cell(v)
}

// A comparison holds the verdicts of all libraries in one history. Only ours must not be empty.
type comparison struct {
	verdict.History
	theirs, release, ours runs
}

// check returns an error unless this library is safe and no slower than the others, or differs in
// the way that listed gives.
func (c comparison) check(listed map[string]difference) error {
	got := c.ours.worst()
	switch {
	case got.Kind != verdict.Safe:
	case c.ours.waitsLongerThan(c.theirs):
		got = verdict.Verdict{Kind: verdict.Stalls, Detail: fmt.Sprintf("%v against %v with hashicorp/raft", got.Wait, c.theirs.worst().Wait)}
	case c.ours.waitsLongerThan(c.release):
		got = verdict.Verdict{Kind: verdict.Stalls, Detail: fmt.Sprintf("%v against %v with the last release", got.Wait, c.release.worst().Wait)}
	}
	d, isListed := listed[c.ID]
	switch {
	case isListed && got.Kind != d.kind:
		return fmt.Errorf("%s (%s): %s, but purpose.go lists it as %q: mend the library or the list", c.ID, c.Line, cell(got), d.kind)
	case !isListed && got.Kind != verdict.Safe:
		return fmt.Errorf("%s (%s): %s; mend the library, or give the reason in purpose.go", c.ID, c.Line, cell(got))
	default:
		return nil
	}
}

// printHistories prints the table of the histories, and returns the errors of their checks.
func printHistories(list []comparison) error {
	fmt.Printf("| | what happens | hashicorp/raft v1.7.3 | %s | this checkout |\n| --- | --- | --- | --- | --- |\n", program.LastRelease)
	var errs []error
	for _, c := range list {
		ours := c.ours.String()
		if d, ok := onPurpose[c.ID]; ok && d.kind == c.ours.worst().Kind {
			ours = d.String()
		}
		fmt.Printf("| %s | %s | %v | %v | %s |\n", c.ID, c.Line, c.theirs, c.release, ours)
		errs = append(errs, c.check(onPurpose))
	}
	return errors.Join(errs...)
}
