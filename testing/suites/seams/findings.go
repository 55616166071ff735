package main

import (
	"cmp"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
	"github.com/hashicorp/raft/testing/suites/seams/histories/finding"
)

// findings returns the results that the process of one test history printed. If the process crashed or hung, the
// only result reports that failure.
func findings(history string, r suite.Result) (found []finding.Finding) {
	if err := r.Decode(&found); err != nil {
		return []finding.Finding{{Part: "service", Fact: finding.Works(history), Example: cmp.Or(r.Crash(), err.Error())}}
	}
	return found
}
