package raft

import (
	"slices"
	"sync"

	"github.com/hashicorp/raft/internal/health"
)

// This file adds to a Status the conditions that the parts around a node know: its transport, its
// Coordinator, and the package that has opened it.

func init() {
	health.Watch = func(node any, c health.Conditions, cause func() error) { node.(*Raft).watched.add(c, cause) }
}

// watchedConditions holds the conditions that were passed to health.Watch.
type watchedConditions struct {
	mu   sync.Mutex
	each []watchedCondition // only grows
}

type watchedCondition struct {
	condition health.Conditions
	cause     func() error
}

func (w *watchedConditions) add(c health.Conditions, cause func() error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.each = append(w.each, watchedCondition{c, cause})
}

func (w *watchedConditions) all() []watchedCondition {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.each
}

// shedder is a transport that knows whether it keeps failing to accept connections, or closing some for others.
type shedder interface{ shedding() error }

func (n *NetworkTransport) shedding() error { return n.core.Shedding() }
func (g *GroupTransport) shedding() error   { return g.net.shedding() }

// addParts adds the conditions that the main loop does not know. Each condition is listed once, with
// its first cause.
func (s *shared) addParts(status *Status) {
	add := func(c health.Conditions, err error) {
		isSame := func(p Problem) bool { return p.Server == s.localID && p.Condition == c.String() }
		if err != nil && !slices.ContainsFunc(status.Problems, isSame) {
			status.Problems = append(status.Problems, Problem{Server: s.localID, Condition: c.String(), Error: err.Error()})
		}
	}
	if t, ok := s.trans.(shedder); ok {
		add(health.ShedsConnections, t.shedding())
	}
	if c := s.config.Load().Coordinator; c != nil {
		add(health.Misconfigured, c.timeoutMismatch())
	}
	for _, w := range s.watched.all() {
		add(w.condition, w.cause())
	}
}
