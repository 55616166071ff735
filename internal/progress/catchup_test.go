package progress

import (
	"testing"
	"time"
)

// A server counts as caught up once it has kept up with the log for a whole timeout (R30).
func TestCatchUp(t *testing.T) {
	const timeout = 10
	type observation struct {
		at, match, last int
		live            bool
	}
	for _, tt := range []struct {
		name         string
		observations []observation
		want         int // the time at which the server counts as caught up; -1 for never
	}{
		{"idle", []observation{{1, 5, 5, true}, {2, 5, 5, true}, {11, 5, 5, true}, {12, 5, 5, true}}, 12},
		{"has nothing yet", []observation{{1, 0, 5, true}, {9, 0, 5, true}, {20, 0, 5, true}, {30, 0, 5, true}}, -1},
		{"always a little behind", []observation{{1, 4, 5, true}, {5, 6, 8, true}, {9, 8, 9, true}, {14, 9, 11, true}, {15, 10, 12, true}}, 15},
		{"falls back", []observation{{1, 5, 5, true}, {2, 5, 50, true}, {5, 5, 60, true}, {12, 20, 70, true}, {13, 20, 80, true}, {22, 70, 90, true}}, -1},
		{"is silent", []observation{{1, 5, 5, true}, {2, 5, 5, true}, {12, 5, 5, false}, {13, 5, 5, true}, {22, 5, 5, true}, {23, 5, 5, true}}, 23},
		{"was not observed for a while", []observation{{1, 5, 5, true}, {2, 5, 5, true}, {60, 6, 900, true}, {61, 7, 900, true}}, -1},
		{"has never answered", []observation{{100, 5, 5, false}, {101, 5, 5, false}, {111, 5, 5, false}}, -1},
	} {
		at := func(n int) time.Time { return time.Time{}.Add(time.Duration(n)) }
		var c CatchUp
		got := -1
		for _, l := range tt.observations {
			c.Observe(at(l.at), timeout, uint64(l.match), uint64(l.last), l.live)
			if got < 0 && c.HasKeptUp(at(l.at), timeout) {
				got = l.at
			}
		}
		if got != tt.want {
			t.Errorf("%s: caught up at %d, want %d", tt.name, got, tt.want)
		}
	}
}
