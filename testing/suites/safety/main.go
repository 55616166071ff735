// Safety runs hashicorp/raft v1.8.0 and this library through the same hazardous scenarios, and
// prints a table of the results.
//
//	go run .                # all scenarios; takes about three minutes
//	go run . -run 'S|L5'    # the scenarios whose ID matches
//
// See README.md.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"strings"
	"syscall"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
)

func main() {
	only := flag.String("run", "", "run the scenarios whose ID matches this regular expression")
	parallel := flag.Int("parallel", 6, "how many scenarios run at a time")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := compare(ctx, *only, *parallel); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// compare prints the table. It fails if this library is not safe in a scenario.
func compare(ctx context.Context, only string, parallel int) error {
	pattern, err := regexp.Compile(only)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "safety")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	var list []verdict.Scenario
	columns := map[string][]verdict.Verdict{}
	for _, library := range []string{suite.Theirs, suite.Ours} {
		p, err := suite.Build(ctx, dir, "scenarios", library, false)
		if err != nil {
			return err
		}
		if list, columns[library], err = play(ctx, p, pattern, parallel); err != nil {
			return err
		}
	}
	return printTable(list, columns[suite.Theirs], columns[suite.Ours])
}

func printTable(list []verdict.Scenario, theirs, ours []verdict.Verdict) error {
	fmt.Println("| | what happens | hashicorp/raft v1.8.0 | this library |")
	fmt.Println("| --- | --- | --- | --- |")
	var bad []string
	for i, s := range list {
		fmt.Printf("| %s | %s | %s | %s |\n", s.ID, s.Line, cell(theirs[i]), cell(ours[i]))
		if ours[i].Kind != verdict.Safe {
			bad = append(bad, s.ID)
		}
	}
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
