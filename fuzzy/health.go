package fuzzy

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft/internal/testkit/healthlab"
	"github.com/hashicorp/raft/raftadmin"
)

// This file causes and cures random conditions. At quiet moments it asks for the report of raftctl,
// and tries what the report claims.

const wrongVerdict = "the report's verdict is wrong"

const allowedRestart event = "restart that the report allows"

func verdictEvent(h raftadmin.Health) event { return event("verdict: " + h) }

func randomCases() []healthlab.Case {
	return slices.DeleteFunc(healthlab.Cases(), func(c healthlab.Case) bool { return !c.IsAnytime })
}

func healthEvents() []event {
	events := []event{allowedRestart, verdictEvent(raftadmin.Well), verdictEvent(raftadmin.Degraded), verdictEvent(raftadmin.Stopped)}
	for _, c := range randomCases() {
		events = append(events, event(c.Condition.String()))
	}
	return events
}

// playHealth runs one seed. Every fourth seed has five servers, and every fourth has hosts.
func playHealth(t *testing.T, seed uint64, set historySettings) outcome {
	o := outcome{Seed: seed, Events: map[event]int{}}
	layout := healthlab.Layout{Servers: 3, Hosts: seed%4 == 1}
	if seed%4 == 3 {
		layout.Servers = 5
	}
	if set.logger != nil {
		layout.Logger = slog.New(slog.NewTextHandler(os.Stdout, nil))
	}
	synctest.Test(t, func(*testing.T) {
		began, l := time.Now(), healthlab.New(layout)
		var story strings.Builder
		err := tryVerdicts(l, rand.New(rand.NewPCG(seed, 47)), func(e event, s *healthlab.Server) {
			o.Events[e]++
			fmt.Fprintln(&story, time.Since(began).Round(time.Second), e, s)
		})
		if o.Virtual = time.Since(began); err != nil {
			o.Failures = []failure{{wrongVerdict, err.Error()}}
		}
		o.Failures, o.Story = append(o.Failures, violations(l.Close())...), story.String()
	})
	return o
}

func tryVerdicts(l *healthlab.Lab, rng *rand.Rand, note func(event, *healthlab.Server)) error {
	cases, cures := randomCases(), []func(){}
	anyMember := func() *healthlab.Server { return l.Members[rng.IntN(len(l.Members))] }
	for range 3 {
		for range 1 + rng.IntN(2) {
			if len(cures) > 0 && rng.IntN(2) == 0 {
				cures[0]()
				cures = cures[1:]
				continue
			}
			c, s := cases[rng.IntN(len(cases))], anyMember()
			note(event(c.Condition.String()), s)
			c.Cause(l, s)
			cures = append(cures, func() {
				note("cure", s)
				c.Cure(l, s)
			})
		}
		l.Run(healthlab.Lasting)
		v, s := l.AskOnceDiagnosed(), anyMember()
		note(verdictEvent(v.Health), s)
		if err := l.CheckWrites(v); err != nil {
			return err
		}
		if err := l.CheckWell(v); err != nil {
			return err
		}
		if v = l.AskOnceDiagnosed(); v.Restart[s.ID] {
			note(allowedRestart, s)
		}
		if err := l.CheckRestart(v, s); err != nil {
			return err
		}
	}
	return nil
}
