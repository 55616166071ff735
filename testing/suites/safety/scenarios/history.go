package main

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
)

// history is something that operators or clients ordinarily do, with its ID and a one-line
// description. It shows whether a guard or a shortcut has harmed something that worked. If run
// returns, the library is safe. For any other verdict it calls a method such as stage.violated,
// which does not return.
type history struct {
	id, line string
	run      func(*deployment)
}

// histories returns the written histories in the order of the results table.
func histories() []history {
	list := slices.Concat(mishaps, recoveries, loads, faultyParts, extensions, inRealTime)
	slices.SortFunc(list, func(a, b history) int {
		return cmp.Or(cmp.Compare(a.id[0], b.id[0]), cmp.Compare(a.number(), b.number()), cmp.Compare(a.id, b.id))
	})
	return list
}

// number returns the number in an ID such as O13b.
func (h history) number() int {
	number, _ := strconv.Atoi(strings.TrimRightFunc(h.id[1:], unicode.IsLetter)) // any other ID sorts first
	return number
}

// find returns the history with an ID.
func find(list []history, id string) (history, bool) {
	for _, h := range list {
		if h.id == id {
			return h, true
		}
	}
	return history{}, false
}

// onEveryCluster turns a routine into a history that performs it on three clusters of three
// servers, because guards treat these differently. Afterwards each cluster must be well.
func onEveryCluster(routine func(d *deployment, leader *server)) func(*deployment) {
	const idle, young, compacted = "without commands", "with commands", "with a compacted log"
	return func(first *deployment) {
		for _, kind := range []string{idle, young, compacted} {
			d := first.anew()
			d.setting, d.isIdle = kind, kind == idle
			d.work(d.found(abc...))
			leader := d.settle()
			if kind == compacted {
				d.snapshot(abc...)
			}
			routine(d, leader)
			d.isWell()
			d.stop(d.all()...)
		}
	}
}

// repeated returns a history that runs several times, for outcomes that depend on random numbers.
func repeated(times int, run func(*deployment)) func(*deployment) {
	return func(first *deployment) {
		for range times {
			d := first.anew()
			run(d)
			d.stop(d.all()...)
		}
	}
}

// anew returns an empty deployment on another network, whose verdict is that of the same history.
func (d *deployment) anew() *deployment {
	s := *d.stage
	s.net = newNetwork()
	return newDeployment(&s)
}

// needsPerson ends the history: the cluster does not get well by itself.
func (s *stage) needsPerson(format string, args ...any) {
	s.decide(verdict.NeedsPerson, fmt.Sprintf(format, args...))
}

// stalls ends the history: clients wait or are refused, although nothing is broken.
func (s *stage) stalls(format string, args ...any) {
	s.decide(verdict.Stalls, fmt.Sprintf(format, args...))
}
