package main

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"
)

// A table is printed as Markdown. Its first row holds the headings.
type table struct {
	// This many columns at the left hold text. The others hold numbers, and are aligned right.
	labels int

	rows [][]string
}

func (t *table) add(cells ...string) { t.rows = append(t.rows, cells) }

func (t table) isEmpty() bool { return len(t.rows) == 1 }

// withoutEmptyColumns removes each numeric column whose cells are all empty apart from the heading.
func (t table) withoutEmptyColumns() table {
	for column := len(t.rows[0]) - 1; column >= t.labels; column-- {
		if !slices.ContainsFunc(t.rows[1:], func(row []string) bool { return row[column] != "" }) {
			for i, row := range t.rows {
				t.rows[i] = slices.Delete(row, column, column+1)
			}
		}
	}
	return t
}

// String returns the table as Markdown. Cells are padded, so that the table is also readable in a
// terminal.
func (t table) String() string {
	widths := make([]int, len(t.rows[0]))
	for _, row := range t.rows {
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell), 4)
		}
	}
	rule := make([]string, len(widths))
	for i, width := range widths {
		if rule[i] = strings.Repeat("-", width); i >= t.labels {
			rule[i] = rule[i][1:] + ":"
		}
	}
	var b strings.Builder
	for _, row := range slices.Insert(slices.Clone(t.rows), 1, rule) {
		for i, cell := range row {
			if i < t.labels {
				fmt.Fprintf(&b, "| %-*s ", widths[i], cell)
			} else {
				fmt.Fprintf(&b, "| %*s ", widths[i], cell)
			}
		}
		b.WriteString("|\n")
	}
	return b.String()
}
