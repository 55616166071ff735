package raft

import (
	"testing"
	"time"
)

func TestLeasePromiseRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		var p leasePromise
		var stored time.Duration
		in.stepConfig.LeaseReads = true
		store := func(d time.Duration) { stored = d }
		return phrases{
			"without LeaseReads":    func() { in.stepConfig.LeaseReads = false },
			"HeartbeatTimeout is _": func(d time.Duration) { in.stepConfig.HeartbeatTimeout = d },
			"ask":                   func() time.Duration { return p.give(in, true, store) },
			"release":               func() time.Duration { return p.give(in, false, store) },
			"new term":              p.beginTerm,
			"restart":               func() { p = leasePromise{longest: stored}; p.resume(in.now) },
			"holds":                 func() bool { return p.holds(in.now) },
			"stored":                func() time.Duration { return stored },
		}
	}, []rule{
		{"a promise holds for a HeartbeatTimeout", "ask = 1s; wait 999ms; holds = true; wait 1ms; holds = false"},
		{"a voter without LeaseReads promises nothing", "without LeaseReads; ask = 0s; holds = false"},
		{"a release ends the promises of the whole term", "ask; release = 0s; holds = false; ask = 0s; new term; ask = 1s"},
		{"a restart assumes the longest promise", "restart; holds = false; ask; wait 1h; restart; wait 999ms; holds = true"},
		{"a longer promise is stored at once", "ask; stored = 1s; HeartbeatTimeout is 3s; ask; stored = 3s"},
		{"a shorter one is stored once no earlier promise outlasts it",
			"ask; HeartbeatTimeout is 100ms; ask; stored = 1s; wait 900ms; holds = true; ask; stored = 100ms"},
	})
}
