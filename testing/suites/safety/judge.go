package main

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
)

// play runs the scenarios whose ID matches the given pattern, and returns them with their verdicts. The parameter
// parallel limits how many scenarios run at once.
func play(ctx context.Context, p suite.Program, only *regexp.Regexp, parallel int) (list []verdict.Scenario, verdicts []verdict.Verdict, err error) {
	if err := p.List(ctx, &list); err != nil {
		return nil, nil, err
	}
	list = slices.DeleteFunc(list, func(s verdict.Scenario) bool { return !only.MatchString(s.ID) })
	var ids []string
	for _, s := range list {
		ids = append(ids, s.ID)
	}
	results, err := p.Run(ctx, ids, parallel)
	for _, r := range results {
		verdicts = append(verdicts, judge(r))
	}
	return list, verdicts, err
}

// judge returns the verdict that a scenario's process printed. If the process printed none, judge derives a
// verdict from how the process ended.
func judge(r suite.Result) (v verdict.Verdict) {
	switch {
	case r.TimedOut:
		return verdict.Verdict{Kind: verdict.Hangs, Detail: fmt.Sprintf("no verdict within %v", suite.Timeout)}
	case r.Decode(&v) == nil:
		return v
	case r.Crash() != "":
		return verdict.Verdict{Kind: verdict.Panics, Detail: strings.TrimPrefix(r.Crash(), "panic: ")}
	default:
		return verdict.Verdict{Kind: verdict.Killed}
	}
}
