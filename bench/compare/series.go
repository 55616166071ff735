package main

import (
	"maps"
	"slices"
)

// A series maps the number of a round to the value that a metric had in that round.
type series map[int]float64

// over returns the ratio of a to b for each round that both series have. These ratios vary less
// than the raw values, because the runs of one round happen close together, under a similar
// background load.
func (a series) over(b series) series {
	ratios := series{}
	for round, value := range a {
		if divisor := b[round]; divisor != 0 {
			ratios[round] = value / divisor
		}
	}
	return ratios
}

func (a series) sorted() []float64 { return slices.Sorted(maps.Values(a)) }

// median returns the middle value, or the mean of the two middle values. The series must not be
// empty.
func (a series) median() float64 {
	s := a.sorted()
	return (s[(len(s)-1)/2] + s[len(s)/2]) / 2
}

// spread returns the smallest and the largest value. The series must not be empty.
func (a series) spread() (low, high float64) {
	s := a.sorted()
	return s[0], s[len(s)-1]
}
