package main

import (
	"fmt"
	"slices"

	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
)

// history is something that operators or clients ordinarily do. Unlike a scenario it aims at no
// hazard: it shows whether a guard or a shortcut has harmed something that worked.
type history struct {
	id, line string
	run      func(*deployment)
}

// histories returns the histories as scenarios. They run in virtual time, except those that need
// the operating system's sockets or wait while the library holds a lock.
func histories() (list []scenario) {
	for _, h := range slices.Concat(mishaps, recoveries, loads, faultyParts, extensions, inRealTime) {
		list = append(list, scenario{h.id, h.line, func(s *stage) { h.run(newDeployment(s)) }})
	}
	return list
}

func isHistory(id string) bool { return id[0] == 'O' || id[0] == 'W' }

// isInVirtualTime is true for most histories. Of the scenarios, L10 needs virtual time, because its
// leader must keep a short lease, which a busy machine would let expire.
func isInVirtualTime(id string) bool {
	return id == "L10" || isHistory(id) && !slices.ContainsFunc(inRealTime, func(h history) bool { return h.id == id })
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
