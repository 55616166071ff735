package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft/bench/compare/load"
)

// resultsOf returns results in which the entrants of a case have the given rates, one for each
// round.
func resultsOf(c testCase, rates ...[]float64) *results {
	res := newResults(fakeSetting)
	for i, e := range c.entrants {
		for round, rate := range rates[i] {
			m := c.measurement(e)
			rec := record{Round: round + 1, Peer: m.peer, Args: m.args, Metrics: load.Metrics{"rate": rate}}
			res.records[rec.id()] = rec
		}
	}
	return res
}

var threeEntrants = testCase{"write", "c1024", workload{name: "write"}, []entrant{limit, etcd, oursWAL}}

// The table computes a library's rate in two steps. It takes the median of the library's per-round
// ratios to the baseline, and multiplies that ratio by the baseline's median rate. Here etcd has a
// higher median rate than the other library but a lower median ratio, so the table must show the
// lower rate for etcd.
func TestRatesFollowShares(t *testing.T) {
	res := resultsOf(threeEntrants, []float64{1000, 2000, 4000}, []float64{400, 1000, 1200}, []float64{600, 900, 2000})
	got := resultTable([]testCase{threeEntrants}, res, mainMetrics[0]).String()
	const want = `| Entrant  | 1,024 clients |
| -------- | ------------: |
| limit    |   2,000 (1.0) |
| etcd+wal |    800 (0.40) |
| ours+wal |  1,000 (0.50) |
`
	if got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

// A table's rates and its ratios to the baseline always rank the libraries in the same order, even
// with random results and missing rounds.
func TestRatesNeverContradictShares(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		rates := make([][]float64, 3)
		for i := range rates {
			for range 2 + random.IntN(4) {
				rates[i] = append(rates[i], 50_000+100_000*random.Float64())
			}
		}
		table := resultTable([]testCase{threeEntrants}, resultsOf(threeEntrants, rates...), mainMetrics[0])
		var cells [][2]float64
		for _, row := range table.rows[1:] {
			var rate, share float64
			if _, err := fmt.Sscanf(strings.ReplaceAll(row[1], ",", ""), "%f (%f)", &rate, &share); err != nil {
				t.Fatalf("parsing the cell %q: %v", row[1], err)
			}
			if slices.ContainsFunc(cells, func(c [2]float64) bool { return (c[0]-rate)*(c[1]-share) < 0 }) {
				t.Fatalf("rates and shares rank the entrants differently:\n%s", table)
			}
			cells = append(cells, [2]float64{rate, share})
		}
	}
}

// The table of ratios divides the rates of two entrants within each round, and then takes the
// median.
func TestRatioTable(t *testing.T) {
	res := resultsOf(threeEntrants, nil, []float64{100, 1, 10}, []float64{1, 10, 100})
	for of, want := range map[string]string{"ours": "ours+wal etcd+wal 10.0 0.0100 10.0", "etcd+wal": "etcd+wal ours+wal 0.100 0.100 100"} {
		rows := ratioTable([]testCase{threeEntrants}, res, mainMetrics[0], of).rows
		if len(rows) != 2 || strings.Join(rows[1][1:], " ") != want {
			t.Errorf("-of %s gave the rows %q, want one with %q", of, rows[1:], want)
		}
	}
}

// Two checkouts of this library are compared only where both use the same store.
func TestPairs(t *testing.T) {
	c := testCase{entrants: selection{checkouts: []string{"old"}}.withCheckouts([]entrant{etcd, oursWAL, oursBolt})}
	const want = "[[ours+wal etcd+wal] [ours+wal old+wal] [ours+bolt etcd+wal] [ours+bolt old+bolt]]"
	if got := fmt.Sprint(c.pairs("ours")); got != want {
		t.Errorf("got the pairs %s, want %s", got, want)
	}
}

func TestSeriesOver(t *testing.T) {
	for _, tt := range []struct {
		name              string
		a, b              series
		median, low, high float64
	}{
		{"odd number of rounds", series{1: 2, 2: 9, 3: 4}, series{1: 1, 2: 3, 3: 1}, 3, 2, 4},
		{"even number of rounds", series{1: 2, 2: 4}, series{1: 1, 2: 1}, 3, 2, 4},
		{"rounds that one series lacks", series{1: 2, 2: 100}, series{1: 1, 3: 7}, 2, 2, 2},
		{"a divisor of zero", series{1: 2, 2: 3}, series{1: 1, 2: 0}, 2, 2, 2},
	} {
		ratio := tt.a.over(tt.b)
		if low, high := ratio.spread(); ratio.median() != tt.median || low != tt.low || high != tt.high {
			t.Errorf("%s: got the ratios %v, want the median %v and a spread from %v to %v", tt.name, ratio, tt.median, tt.low, tt.high)
		}
	}
}
