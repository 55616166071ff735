package main

import (
	"context"
	"fmt"
	"regexp"
	"strings"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
)

// This file prints the table of the written histories.

// compare prints the table. It fails if this library is worse than another in a history.
func compare(ctx context.Context, dir, only string, rounds, parallel int) error {
	pattern, err := regexp.Compile(only)
	if err != nil {
		return err
	}
	if rounds < 1 {
		return fmt.Errorf("-rounds is %d, and must be at least 1", rounds)
	}
	var list []verdict.History // in the end that of this checkout, which has every history
	columns := map[string]map[string]runs{}
	for _, library := range []string{suite.LastRelease, suite.Theirs, suite.Ours} {
		p, err := suite.Build(ctx, dir, "scenarios", library, false)
		if err != nil {
			return err
		}
		list, columns[library], err = play(ctx, p, pattern, rounds, parallel)
		if err != nil {
			return err
		}
	}
	if len(list) == 0 {
		return fmt.Errorf("no ID matches %q: run without -run to see them all", only)
	}
	var rows []comparison
	for _, h := range list {
		rows = append(rows, comparison{h, columns[suite.Theirs][h.ID], columns[suite.LastRelease][h.ID], columns[suite.Ours][h.ID]})
	}
	return printHistories(rows)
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
