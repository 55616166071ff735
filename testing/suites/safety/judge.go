package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
)

// play runs each scenario as often as rounds says, and returns those that have run, with their
// verdicts by ID. The parameter parallel limits how many scenarios run at once.
func play(ctx context.Context, p suite.Program, parallel int, rounds func(verdict.Scenario) int) (list []verdict.Scenario, verdicts map[string]runs, err error) {
	if err := p.List(ctx, &list); err != nil {
		return nil, nil, err
	}
	list = slices.DeleteFunc(list, func(s verdict.Scenario) bool { return rounds(s) == 0 })
	var ids []string
	for _, s := range list {
		ids = append(ids, slices.Repeat([]string{s.ID}, rounds(s))...)
	}
	results, err := p.Run(ctx, ids, parallel)
	verdicts = map[string]runs{}
	for i, r := range results {
		verdicts[ids[i]] = append(verdicts[ids[i]], judge(r))
	}
	return list, verdicts, err
}

// judge returns the verdict that a scenario's process printed. If the process printed none, judge
// derives a verdict from how the process ended.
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
