package main

import "slices"

// A measurement is a benchmark program (a peer) with its command line. Several cases can share one
// measurement.
type measurement struct {
	peer string
	args string // The arguments do not include -dir and -time.
}

// plan returns the measurements of a round. Rounds are numbered from 1. Each measurement appears
// once, and the measurements of one workload are adjacent. Every second round reverses their order,
// and the next one rotates it, because a run is affected by the run before it: the kernel reuses
// freshly freed pages faster than others.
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
		if turn = rotated(turn, (round-1)/2); round%2 == 0 {
			slices.Reverse(turn)
		}
		all = append(all, turn...)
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
