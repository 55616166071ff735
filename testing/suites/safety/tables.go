package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
)

// This file prints the tables of the scenarios and of the histories that are written in Go.

// compare prints the tables. It fails if this library is not safe in a scenario, or is worse in a
// history.
func compare(ctx context.Context, dir, only string, rounds, parallel int) error {
	pattern, err := regexp.Compile(only)
	if err != nil {
		return err
	}
	if rounds < 1 {
		return fmt.Errorf("-rounds is %d, and must be at least 1", rounds)
	}
	var list []verdict.Scenario // in the end that of this checkout, which has every history
	columns := map[string]map[string]runs{}
	for _, library := range []string{suite.LastRelease, suite.Theirs, suite.Ours} {
		p, err := suite.Build(ctx, dir, "scenarios", library, false)
		if err != nil {
			return err
		}
		list, columns[library], err = play(ctx, p, parallel, func(s verdict.Scenario) int {
			switch {
			case !pattern.MatchString(s.ID), !s.IsHistory && library == suite.LastRelease:
				return 0
			case s.IsHistory:
				return rounds
			default:
				return 1
			}
		})
		if err != nil {
			return err
		}
	}
	if len(list) == 0 {
		return fmt.Errorf("no ID matches %q: run without -run to see them all", only)
	}
	var scenarios, histories []comparison
	for _, s := range list {
		c := comparison{s, columns[suite.Theirs][s.ID], columns[suite.LastRelease][s.ID], columns[suite.Ours][s.ID]}
		if s.IsHistory {
			histories = append(histories, c)
		} else {
			scenarios = append(scenarios, c)
		}
	}
	return errors.Join(printScenarios(scenarios), printHistories(histories))
}

// printScenarios prints the table of the scenarios. It fails if this library is not safe in one.
func printScenarios(list []comparison) error {
	if len(list) == 0 {
		return nil
	}
	fmt.Println("| | what happens | hashicorp/raft v1.7.3 | this library |")
	fmt.Println("| --- | --- | --- | --- |")
	var bad []string
	for _, c := range list {
		fmt.Printf("| %s | %s | %v | %v |\n", c.ID, c.Line, c.theirs, c.ours)
		if !c.ours.isSafe() {
			bad = append(bad, c.ID)
		}
	}
	fmt.Println()
	if len(bad) > 0 {
		return fmt.Errorf("this library is not safe in %s", strings.Join(bad, ", "))
	}
	return nil
}

// cell formats a verdict for the table. Any verdict but safe is printed in bold.
func cell(v verdict.Verdict) string {
	if v.Detail == "" {
		return emphasised(v.Kind)
	}
	return emphasised(v.Kind) + ": " + strings.ReplaceAll(shortened(v.Detail), "|", `\|`)
}

func emphasised(kind verdict.Kind) string {
	if kind == verdict.Safe {
		return string(kind)
	}
	return "**" + string(kind) + "**"
}

// shortened truncates a long text, such as a panic, so that it fits into the table.
func shortened(text string) string {
	const most = 120
	if runes := []rune(text); len(runes) > most {
		return string(runes[:most]) + "…"
	}
	return text
}
