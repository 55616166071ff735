package main

import (
	"cmp"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
	"github.com/hashicorp/raft/testing/suites/seams/histories/finding"
)

// findings decodes the findings printed by the process that ran one test history. If the process
// crashed or hung, the function returns a single finding that reports the failure.
func findings(history string, r suite.Result) (found []finding.Finding) {
	if err := r.Decode(&found); err != nil {
		return []finding.Finding{{Part: "service", Fact: finding.Works(history), Example: cmp.Or(r.Crash(), err.Error())}}
	}
	return found
}
