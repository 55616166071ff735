package main

import (
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// An excuse keeps findings from being reported. A finding must meet each of its conditions.
// A cost is excused only if the same history has also gained something; see hasGained.
type excuse struct {
	symptoms     string             // separated by spaces
	against      string             // if set, the library that has the lower cost
	history      string             // a regular expression for the line
	unless       string             // if set, a trait that the line must lack
	evidence     string             // a regular expression for the evidence of a broken promise
	circumstance words.Circumstance // if set, the run must have had it
	atMost       float64            // if set, the highest cost for each step
	plusFaults   bool               // atMost comes on top of the cost of each second of the history's faults
	margin       float64            // if set, the excuse only widens the margin of a cost by this much
	isExempt     bool               // the cost needs no gain; see TestNoFurtherExcuseIsExempt
	reason       string
	way          string // for a lost write, the beginning of its row in the manual's tables of such losses
}

// hasGained reports whether a run has served its clients clearly better than another library's run
// of the same history: an outage was shorter, or only the other has left a call hanging.
func hasGained(own, other words.Score) bool {
	isShorter := func(outage words.Symptom) bool {
		return isHigher(outage, []float64{other.Costs[outage]}, []float64{own.Costs[outage]})
	}
	return isShorter(words.WriteOutage) || isShorter(words.ReadOutage) || other.Broken[words.Hangs] != "" && own.Broken[words.Hangs] == ""
}

func (e excuse) covers(f finding, s words.Score) bool {
	return slices.Contains(strings.Fields(e.symptoms), string(f.symptom)) &&
		(f.against == nil || f.hasGained || e.isExempt) &&
		(e.against == "" || f.against != nil && f.against.name == e.against) &&
		(e.circumstance == "" || s.Circumstances[e.circumstance]) &&
		!f.history.Has(e.unless) &&
		(e.atMost == 0 || s.Costs[f.symptom] <= e.bound(f)) &&
		regexp.MustCompile(e.history).MatchString(f.history.String()) &&
		regexp.MustCompile(e.evidence).MatchString(f.evidence)
}

// bound returns the highest cost that the excuse covers in a finding's history.
func (e excuse) bound(f finding) (cost float64) {
	perSecond := 1.0
	if f.symptom == words.Duplicates {
		perSecond = 2 // the clients' writes
	}
	for _, s := range f.history.Steps {
		if cost += e.atMost; e.plusFaults && s.Kind() == words.Fault {
			cost += perSecond * float64(s.Number)
		}
	}
	return cost
}
