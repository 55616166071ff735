package main

import (
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// An excuse keeps findings from being reported. A finding must meet each of its conditions.
type excuse struct {
	symptoms     string             // separated by spaces
	against      string             // if set, the library that has the lower cost
	history      string             // a regular expression for the line
	unless       string             // if set, a trait that the line must lack
	evidence     string             // a regular expression for the evidence of a broken promise
	circumstance words.Circumstance // if set, the run must have had it
	atMost       float64            // if set, the highest cost for each step
	margin       float64            // if set, the excuse only widens the margin of a cost by this much
	reason       string
}

func (e excuse) covers(f finding, s words.Score) bool {
	return slices.Contains(strings.Fields(e.symptoms), string(f.symptom)) &&
		(e.against == "" || f.against != nil && f.against.name == e.against) &&
		(e.circumstance == "" || s.Circumstances[e.circumstance]) &&
		!f.history.Has(e.unless) &&
		(e.atMost == 0 || s.Costs[f.symptom] <= e.atMost*float64(len(f.history.Steps))) &&
		regexp.MustCompile(e.history).MatchString(f.history.String()) &&
		regexp.MustCompile(e.evidence).MatchString(f.evidence)
}
