package main

import (
	"cmp"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
	"github.com/hashicorp/raft/testing/suites/seams/histories/finding"
)

// findings returns the findings that the process of a history printed. If the process crashed or hung, that is the
// only finding.
func findings(history string, r suite.Result) (found []finding.Finding) {
	if err := r.Decode(&found); err != nil {
		return []finding.Finding{{Part: "service", Fact: finding.Works(history), Example: cmp.Or(r.Crash(), err.Error())}}
	}
	return found
}
