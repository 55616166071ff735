package main

import (
	"fmt"
	"strings"
)

const tableHead = "| module | version | licence | with hashicorp/raft v1.7.3 | with this library | difference |\n" +
	"| --- | --- | --- | --- | --- | --- |\n"

func row(m module, theirs, ours []result) string {
	difference := "none"
	if list := differing(theirs, ours); len(list) > 0 {
		names := make([]string, len(list))
		for i, r := range list {
			names[i] = r.test
		}
		difference = "**" + strings.Join(names, ", ") + "**"
	}
	return fmt.Sprintf("%s %s | %s | %s |", rowHead(m), counts(theirs), counts(ours), difference)
}

// emptyRow returns the table row for a module that has no test results.
func emptyRow(m module, reason string) string {
	return fmt.Sprintf("%s %s | | |", rowHead(m), reason)
}

func rowHead(m module) string {
	name := strings.TrimPrefix(m.path, "github.com/") + strings.TrimSuffix(m.packages, "/...")
	return fmt.Sprintf("| %s | %s | %s |", name, m.version, m.licence)
}

// counts summarizes results by outcome, as in "12 passed, 1 skipped".
func counts(results []result) string {
	var parts []string
	for _, o := range []outcome{passed, failed, skipped} {
		n := 0
		for _, r := range results {
			if r.outcome == o {
				n++
			}
		}
		if n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, o))
		}
	}
	return strings.Join(parts, ", ")
}

// differing returns those of this library's results that differ from hashicorp/raft's. Both lists
// must cover the same tests.
func differing(theirs, ours []result) (list []result) {
	for i, r := range ours {
		if theirs[i].outcome != r.outcome {
			list = append(list, r)
		}
	}
	return list
}

// tail returns the last lines of what a test printed.
func tail(output string) string {
	const most = 50
	lines := strings.Split(strings.TrimSpace(output), "\n")
	return strings.Join(lines[max(0, len(lines)-most):], "\n")
}
