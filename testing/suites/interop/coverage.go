package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
)

// cell is one entry of the coverage table: a scenario, the library of the server that leads or
// acts, and the library of the other server.
type cell struct {
	scenario string
	from, to string // the names of the two libraries
}

func (c cell) String() string { return fmt.Sprintf("%s: %s -> %s", c.scenario, c.from, c.to) }

// coverage counts how often each scenario has passed with each pair of libraries. The zero value is
// ready to use.
type coverage struct {
	mu    sync.Mutex
	times map[cell]int
}

// note counts a scenario that has passed.
func (c *coverage) note(scenario string, from, to library) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.times == nil {
		c.times = map[cell]int{}
	}
	c.times[cell{scenario, from.name, to.name}]++
}

func (c *coverage) count(x cell) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.times[x]
}

// missing returns the coverage table entries in want whose scenario has never passed.
func (c *coverage) missing(want []cell) []cell {
	return slices.DeleteFunc(slices.Clone(want), func(x cell) bool { return c.count(x) > 0 })
}

// print writes a table of how often each cell of want has passed. It has a row for each
// scenario and a column for each pair of libraries, in the order of want. A hyphen marks a
// cell that is not required, and MISSING a required cell that never passed.
func (c *coverage) print(out io.Writer, want []cell) {
	var rows []string
	var columns [][2]string
	for _, x := range want {
		if !slices.Contains(rows, x.scenario) {
			rows = append(rows, x.scenario)
		}
		if pair := [2]string{x.from, x.to}; !slices.Contains(columns, pair) {
			columns = append(columns, pair)
		}
	}
	lines := [][]string{{"scenario"}}
	for _, pair := range columns {
		lines[0] = append(lines[0], short(pair[0])+" -> "+short(pair[1]))
	}
	for _, row := range rows {
		line := []string{row}
		for _, pair := range columns {
			line = append(line, c.entry(want, cell{row, pair[0], pair[1]}))
		}
		lines = append(lines, line)
	}
	writeColumns(out, lines)
}

// entry returns the table's text for the cell x.
func (c *coverage) entry(want []cell, x cell) string {
	switch n := c.count(x); {
	case !slices.Contains(want, x):
		return "-"
	case n == 0:
		return "MISSING"
	default:
		return fmt.Sprint(n)
	}
}

// short strips peerPrefix or releasePrefix from a library's name.
func short(name string) string {
	return strings.TrimPrefix(strings.TrimPrefix(name, peerPrefix), releasePrefix)
}

// writeColumns prints a table. The first column is left-aligned, and the others are right-aligned.
// Each line is printed with a single Write call.
func writeColumns(out io.Writer, lines [][]string) {
	widths := make([]int, len(lines[0]))
	for _, line := range lines {
		for i, s := range line {
			widths[i] = max(widths[i], len(s))
		}
	}
	for _, line := range lines {
		var text strings.Builder
		text.WriteString(fmt.Sprintf("%-*s", widths[0], line[0]))
		for i, s := range line[1:] {
			text.WriteString(fmt.Sprintf("  %*s", widths[i+1], s))
		}
		fmt.Fprintln(out, text.String())
	}
}
