package main

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/raft/bench/compare/load"
)

// A metric pairs a key of [load.Metrics] with its heading in tables.
type metric struct{ key, heading string }

// mainMetrics lists the metrics that can serve as a case's main result. The first one that the case
// reports is used.
var mainMetrics = []metric{{"rate", "operations a second"}, {"seconds", "seconds"}, {"cpu", "µs of CPU a second"}}

// mainMetrics returns the metrics that can serve as the workload's main result. If the rate is
// fixed, that is a latency.
func (w workload) mainMetrics() []metric {
	switch {
	case w.rate == 0:
		return mainMetrics
	case w.state > 0:
		return []metric{{"p999", "µs of latency at the 99.9th percentile"}}
	default:
		return []metric{{"p50", "µs of latency at the median"}}
	}
}

// detailMetrics lists the columns of the table of details.
var detailMetrics = []metric{
	{"writes", "Writes a second"},
	{"p50", "p50, µs"},
	{"p99", "p99, µs"},
	{"p999", "p99.9, µs"},
	{"max", "Longest, µs"},
	{"cpu", "CPU, µs"},
	{"allocs", "Allocations"},
	{"rss", "Peak memory, MiB"},
	{"data", "Anonymous memory, MiB"},
	{"flushes", "Flushes"},
	{"goroutines", "Goroutines"},
	{"snapshots", "Snapshots"},
}

// writeList prints the names of the cases and their entrants.
func writeList(w io.Writer, cases []testCase) error {
	t := table{labels: 2, rows: [][]string{{"Case", "Entrants"}}}
	for _, c := range cases {
		var names []string
		for _, e := range c.entrants {
			names = append(names, e.String())
		}
		t.add(c.name(), strings.Join(names, ", "))
	}
	_, err := io.WriteString(w, t.String())
	return err
}

// writeTables prints three kinds of tables for the cases: results, details and ratios. The table of
// ratios compares one benchmark program or entrant, named by the parameter "of", with every other
// entrant.
func writeTables(w io.Writer, cases []testCase, res *results, of string) error {
	var b strings.Builder
	s := res.setting
	fmt.Fprintf(&b, "%s, %d cores, %s, %s. Each run measured for %s.\n", s.CPU, s.Cores, s.OS, s.Go, s.Time)
	for _, cases := range byTable(cases) {
		details := detailTable(cases, res)
		if details.isEmpty() {
			continue
		}
		fmt.Fprintf(&b, "\n### %s\n", cases[0].table)
		main, ok := mainMetric(cases, res)
		if ok {
			fmt.Fprintf(&b, "\nResults in %s, and in brackets the ratio to the first entry of the column:\n\n%s",
				main.heading, resultTable(cases, res, main))
		}
		fmt.Fprintf(&b, "\nMedians of the rounds:\n\n%s", details)
		if ratios := ratioTable(cases, res, main, of); !ratios.isEmpty() {
			fmt.Fprintf(&b, "\nMedians of the ratios within each round:\n\n%s", ratios)
		}
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// byTable groups the cases by their table, in the order of first appearance.
func byTable(cases []testCase) [][]testCase {
	var all [][]testCase
	for _, c := range cases {
		i := slices.IndexFunc(all, func(t []testCase) bool { return t[0].table == c.table })
		if i < 0 {
			i, all = len(all), append(all, nil)
		}
		all[i] = append(all[i], c)
	}
	return all
}

// mainMetric returns the metric that a table shows as the main result of its cases, or false if no
// run has succeeded.
func mainMetric(cases []testCase, res *results) (metric, bool) {
	for _, m := range cases[0].load.mainMetrics() {
		for _, c := range cases {
			if len(reference(c, res, m)) > 0 {
				return m, true
			}
		}
	}
	return metric{}, false
}

// reference returns the results, by round, that serve as the basis for comparison in a case. They
// are the results of the first entrant that has any. If the baseline program peers/limit has run,
// it is that entrant.
func reference(c testCase, res *results, m metric) series {
	for _, e := range c.entrants {
		if s := res.series(c.measurement(e), m.key); len(s) > 0 {
			return s
		}
	}
	return nil
}

// resultTable returns a table with a row for each entrant and a column for each case.
//
// In each round, the entrant's result is divided by the result of the reference entrant (see
// reference). A cell shows the median of these ratios, preceded by a scaled result. The scaled
// result is that median ratio multiplied by the reference entrant's median result. The entrant's
// own median result is not shown, because medians and ratios could rank the entrants differently.
func resultTable(cases []testCase, res *results, m metric) table {
	head := []string{"Entrant"}
	for _, c := range cases {
		head = append(head, c.heading())
	}
	t := table{labels: 1, rows: [][]string{head}}
	for _, e := range entrantsOf(cases) {
		row := make([]string, len(cases))
		for i, c := range cases {
			if value, ratio, ok := scaledResult(c, e, res, m); ok {
				row[i] = fmt.Sprintf("%s (%s)", load.Figure(value, 3), load.Figure(ratio, 2))
			}
		}
		if strings.Join(row, "") != "" {
			t.add(append([]string{e.String()}, row...)...)
		}
	}
	return t.withoutEmptyColumns()
}

// scaledResult returns the two numbers of a cell of resultTable, or false if the cell is empty.
func scaledResult(c testCase, e entrant, res *results, m metric) (value, ratio float64, ok bool) {
	ref := reference(c, res, m)
	ratios := res.series(c.measurement(e), m.key).over(ref)
	if len(ratios) == 0 || !slices.Contains(c.entrants, e) {
		return 0, 0, false
	}
	return ref.median() * ratios.median(), ratios.median(), true
}

// heading returns the column heading for a case, for example "1,024 clients" if c.column is
// "c1024".
func (c testCase) heading() string {
	if c.column == "" {
		return c.table
	}
	switch {
	case c.load.state > 0:
		return c.column + " snapshots"
	case strings.HasSuffix(c.column, "KiB"):
		return strings.TrimSuffix(c.column, "KiB") + " KiB"
	case c.load.rate > 0:
		return load.WithCommas(c.column[1:]) + " a second"
	}
	noun := map[byte]string{'c': "client", 'g': "group"}[c.column[0]]
	if c.column[1:] != "1" {
		noun += "s"
	}
	return load.WithCommas(c.column[1:]) + " " + noun
}

// detailTable returns a table with a row for each case and entrant. The row has the number of runs
// and the median of each detail metric.
func detailTable(cases []testCase, res *results) table {
	head := []string{"Case", "Entrant", "Runs"}
	for _, m := range detailMetrics {
		head = append(head, m.heading)
	}
	t := table{labels: 2, rows: [][]string{head}}
	for _, c := range cases {
		for _, e := range c.entrants {
			succeeded, failed := res.count(c.measurement(e))
			if succeeded+failed == 0 {
				continue
			}
			row := []string{c.heading(), e.String(), strconv.Itoa(succeeded)}
			if failed > 0 {
				row[2] += fmt.Sprintf(", %d FAILED", failed)
			}
			for _, m := range detailMetrics {
				cell := ""
				if s := res.series(c.measurement(e), m.key); len(s) > 0 {
					cell = load.Figure(s.median(), 3)
				}
				row = append(row, cell)
			}
			t.add(row...)
		}
	}
	return t.withoutEmptyColumns()
}

// ratioTable returns a table with a row for each pair of entrants in each case. In every round, the
// first entrant's result is divided by the second entrant's. The row shows the median of these
// ratios.
func ratioTable(cases []testCase, res *results, main metric, of string) table {
	metrics := []metric{{"p99", "p99"}, {"cpu", "CPU"}, {"rss", "Peak memory"}, {"data", "Anonymous memory"}, {"flushes", "Flushes"}}
	head := []string{"Case", "Entrant", "Divided by", "Result", "Lowest", "Highest"}
	for _, m := range metrics {
		head = append(head, m.heading)
	}
	t := table{labels: 3, rows: [][]string{head}}
	for _, c := range cases {
		for _, pair := range c.pairs(of) {
			ratios := func(m metric) series {
				return res.series(c.measurement(pair[0]), m.key).over(res.series(c.measurement(pair[1]), m.key))
			}
			result := ratios(main)
			if len(result) == 0 {
				continue
			}
			low, high := result.spread()
			row := []string{c.heading(), pair[0].String(), pair[1].String(), load.Figure(result.median(), 3), load.Figure(low, 3), load.Figure(high, 3)}
			for _, m := range metrics {
				cell := ""
				if s := ratios(m); len(s) > 0 {
					cell = load.Figure(s.median(), 3)
				}
				row = append(row, cell)
			}
			t.add(row...)
		}
	}
	return t.withoutEmptyColumns()
}

// pairs returns the pairs of entrants to compare. In each pair, the first entrant matches the name
// in the parameter "of", and the second does not. Two checkouts of this library are paired only if
// they use the same store, transport and method.
func (c testCase) pairs(of string) [][2]entrant {
	var all [][2]entrant
	for _, a := range c.entrants {
		for _, b := range c.entrants {
			counterpart := a
			counterpart.peer = b.peer
			if a.hasName(of) && !b.hasName(of) && (a.peer == b.peer || b == counterpart || !a.isThisLibrary() || !b.isThisLibrary()) {
				all = append(all, [2]entrant{a, b})
			}
		}
	}
	return all
}

// isThisLibrary reports whether the entrant is built from a checkout of this repository.
func (e entrant) isThisLibrary() bool { return e.peer == "ours" || !slices.Contains(peerNames, e.peer) }
