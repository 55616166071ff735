package main

import (
	"errors"
	"fmt"
	"html"
	"os"
	"strings"

	"github.com/hashicorp/raft/bench/compare/load"
)

// This file draws the results of one table as a bar chart in SVG.

// The layout of the chart, in pixels. Each case has a panel with a scale of its own.
const (
	chartMargin = 16
	labelWidth  = 200
	panelWidth  = 210
	longestBar  = 135
	chartHead   = 64
	rowHeight   = 24
)

// chartNames has the names by which readers know the entrants.
var chartNames = map[entrant]string{
	limit: "Physical limit, no Raft", upstreamBolt: "hashicorp/raft, BoltDB", upstreamWAL: "hashicorp/raft, raft-wal",
	tan: "dragonboat", etcd: "etcd's raft", oursWAL: "This library, raftwal", oursBolt: "This library, BoltDB",
}

// saveChart writes the chart of the cases to the named file.
func saveChart(name string, cases []testCase, res *results) error {
	if len(byTable(cases)) != 1 {
		return errors.New("a chart shows one table: select its cases with -run")
	}
	m, ok := mainMetric(cases, res)
	if !ok {
		return errors.New("the selected cases have no results")
	}
	return os.WriteFile(name, []byte(chart(cases, res, m)), 0o644)
}

// chart draws the figures of resultTable.
func chart(cases []testCase, res *results, m metric) string {
	var b strings.Builder
	text := func(x, y int, weight, content string) {
		fmt.Fprintf(&b, "<text x='%d' y='%d' font-weight='%s'>%s</text>\n", x, y, weight, html.EscapeString(content))
	}
	entrants := entrantsOf(cases)
	fmt.Fprintf(&b, "<svg xmlns='http://www.w3.org/2000/svg' width='%d' height='%d' font-family='sans-serif' font-size='13' fill='#24292f'>\n",
		labelWidth+len(cases)*panelWidth, chartHead+len(entrants)*rowHeight+chartMargin)
	b.WriteString("<rect width='100%' height='100%' fill='white'/>\n")
	text(chartMargin, 24, "normal", fmt.Sprintf("Workload %q, in %s on %d cores. Each column has its own scale.", cases[0].load.name, m.heading, res.setting.Cores))
	for row, e := range entrants {
		name, ok := chartNames[e]
		if !ok {
			name = e.String()
		}
		text(chartMargin, chartHead+row*rowHeight+14, "normal", name)
	}
	for column, c := range cases {
		x, largest := labelWidth+column*panelWidth, 0.0
		text(x, chartHead-10, "bold", c.heading())
		for _, e := range entrants {
			value, _, _ := scaledResult(c, e, res, m)
			largest = max(largest, value)
		}
		for row, e := range entrants {
			if value, _, ok := scaledResult(c, e, res, m); ok {
				y, width, colour := chartHead+row*rowHeight, int(longestBar*value/largest), "#afb8c1"
				if e.peer == "ours" {
					colour = "#0969da"
				}
				fmt.Fprintf(&b, "<rect x='%d' y='%d' width='%d' height='18' fill='%s'/>\n", x, y, width, colour)
				text(x+width+5, y+14, "normal", load.Figure(value, 3))
			}
		}
	}
	return b.String() + "</svg>\n"
}
