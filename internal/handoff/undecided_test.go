package handoff

import (
	"context"
	"testing"
)

// command is a fake Command in term 1. It records the outcome that the Tracker reports.
type command struct {
	index uint64
	done  bool
	err   error
}

func (c *command) Position() (index, term uint64) { return c.index, 1 }
func (c *command) IsComplete() bool               { return c.done }

func (c *command) Complete(_ any, err error) {
	if !c.done {
		c.done, c.err = true, err
	}
}

// While the FSM hangs, the tracker forgets commands whose callers have given up, and keeps the
// others.
func TestLeftProposalsAreForgotten(t *testing.T) {
	var tracker Undecided
	waiting := &command{index: 1}
	tracker.Await(waiting)
	for i := range uint64(20_000) {
		c := &command{index: i + 2}
		tracker.Await(c)
		c.Complete(nil, context.Canceled)
	}
	if n := len(tracker.waiting); n > 2*minSweep || int(tracker.active.Load()) != n {
		t.Errorf("the tracker holds %d commands and counts %d, want the same number, at most %d", n, tracker.active.Load(), 2*minSweep)
	}
	tracker.Applied(Result{Index: 1, Term: 1})
	if !waiting.done || waiting.err != nil {
		t.Errorf("the command whose caller still waits: done %t, error %v; want it done without an error", waiting.done, waiting.err)
	}
}
