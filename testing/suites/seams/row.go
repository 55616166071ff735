package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/raft/testing/suites/seams/histories/finding"
)

// row is one row of the results table. It holds an expected behaviour (a fact) and, for each of the
// two libraries, the histories in which that library violated the fact.
type row struct {
	part, fact string
	broken     [2][]breach
	explained  string // the documented reason why this library differs
}

// breach is a history in which a library violated an expected behaviour, and the event that shows
// the violation.
type breach struct{ history, example string }

func (r *row) same(other *row) bool { return r.part == other.part && r.fact == other.fact }

// differences returns the histories in which hashicorp/raft shows the row's behaviour but this
// library does not. If this library cannot complete a history, that history is always returned,
// even if hashicorp/raft cannot complete it either.
func (r *row) differences() []breach {
	return slices.DeleteFunc(slices.Clone(r.broken[1]), func(here breach) bool {
		return r.fact != finding.Works(here.history) &&
			slices.ContainsFunc(r.broken[0], func(there breach) bool { return there.history == here.history })
	})
}

// bad reports whether the row has a difference that the manual does not explain.
func (r *row) bad() bool { return len(r.differences()) > 0 && r.explained == "" }

func (r *row) verdict() string {
	switch {
	case r.bad():
		return "**differs**"
	case len(r.differences()) > 0:
		return r.explained
	case len(r.broken[0]) > 0 && len(r.broken[1]) == 0:
		return "better"
	default:
		return "same"
	}
}

func (r *row) String() string {
	return fmt.Sprintf("| %s | %s | %s | %s | %s |", r.part, r.fact, cell(r.broken[0]), cell(r.broken[1]), r.verdict())
}

func cell(broken []breach) string {
	if len(broken) == 0 {
		return "yes"
	}
	text := fmt.Sprintf("no: %s: %s", broken[0].history, broken[0].example)
	if len(broken) > 1 {
		text += fmt.Sprintf(" (and %d more)", len(broken)-1)
	}
	return strings.ReplaceAll(text, "|", `\|`)
}
