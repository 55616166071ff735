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

// play runs each written history whose ID matches pattern as often as rounds says. It returns those
// histories, and their verdicts by ID. The parameter parallel limits how many run at once.
func play(ctx context.Context, p suite.Program, pattern *regexp.Regexp, rounds, parallel int) (list []verdict.History, verdicts map[string]runs, err error) {
	if err := p.List(ctx, &list); err != nil {
		return nil, nil, err
	}
	list = slices.DeleteFunc(list, func(h verdict.History) bool { return !pattern.MatchString(h.ID) })
	var ids []string
	for _, h := range list {
		ids = append(ids, slices.Repeat([]string{h.ID}, rounds)...)
	}
	results, err := p.Run(ctx, ids, parallel)
	verdicts = map[string]runs{}
	for i, r := range results {
		verdicts[ids[i]] = append(verdicts[ids[i]], judge(r))
	}
	return list, verdicts, err
}

// judge returns the verdict that a history's process printed. If the process printed none, judge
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
