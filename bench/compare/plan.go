package main

// A measurement is a benchmark program (a peer) with its command line. Several cases can share one measurement.
type measurement struct {
	peer string
	args string // The arguments do not include -dir and -time.
}

// plan returns the measurements of a round. Rounds are numbered from 1. Each measurement appears once, and the
// measurements of one workload are adjacent. Their order rotates from round to round, because a run can be affected by
// the run before it.
func plan(cases []testCase, round int) []measurement {
	var all []measurement
	planned := map[measurement]bool{}
	for len(cases) > 0 {
		same := 1
		for same < len(cases) && cases[same].load == cases[0].load {
			same++
		}
		var turn []measurement
		for _, c := range cases[:same] {
			for _, e := range c.entrants {
				if m := c.measurement(e); !planned[m] {
					planned[m] = true
					turn = append(turn, m)
				}
			}
		}
		all = append(all, rotated(turn, round-1)...)
		cases = cases[same:]
	}
	return all
}

// rotated returns s rotated left by n positions. n may exceed the length of s.
func rotated[T any](s []T, n int) []T {
	if len(s) == 0 {
		return nil
	}
	n %= len(s)
	return append(append([]T(nil), s[n:]...), s[:n]...)
}
