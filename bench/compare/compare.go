package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft/bench/compare/load"
)

// A comparison runs the selected benchmark cases repeatedly, once in each round, and collects the
// results.
type comparison struct {
	cases   []testCase
	peers   map[string]peer
	rounds  int
	time    time.Duration // Each run measures for this long.
	dir     string        // The clusters keep their files below this directory.
	results *results

	// The table of ratios compares the program or entrant of this name with all others.
	of string

	log io.Writer // The log gets a line after each run.
}

// report runs the comparison and prints the tables, even if the comparison is interrupted.
func (c *comparison) report(ctx context.Context, stdout io.Writer) error {
	for name, p := range c.peers {
		if err := c.results.checkBuild(name, p.build); err != nil {
			return err
		}
	}
	err := errors.Join(c.run(ctx), writeTables(stdout, c.cases, c.results, c.of))
	if n := len(c.pending()); n > 0 && err == nil {
		err = fmt.Errorf("%d runs failed; the lines marked FAILED give the reasons", n)
	}
	return err
}

// run executes all pending benchmark runs. A failed run is recorded and does not stop the others.
func (c *comparison) run(ctx context.Context) error {
	pending := c.pending()
	start := time.Now()
	for i, id := range pending {
		if err := c.runOne(ctx, id); err != nil {
			return err
		}
		left := time.Since(start) / time.Duration(i+1) * time.Duration(len(pending)-i-1)
		fmt.Fprintf(c.log, "round %d/%d, run %d/%d, %v left: %s\n",
			id.round, c.rounds, i+1, len(pending), left.Round(time.Second), c.results.records[id])
	}
	return nil
}

// pending returns the runs that have no result yet or have failed, in execution order.
func (c *comparison) pending() []runID {
	var all []runID
	for round := 1; round <= c.rounds; round++ {
		for _, m := range plan(c.cases, round) {
			if id := (runID{m, round}); !c.results.done(id) {
				all = append(all, id)
			}
		}
	}
	return all
}

// runOne runs a benchmark program once and records the outcome. If ctx is canceled during the run,
// nothing is recorded.
func (c *comparison) runOne(ctx context.Context, id runID) error {
	p := c.peers[id.peer]
	rec := record{Round: id.round, Peer: id.peer, Args: id.args, Build: p.build, At: time.Now().UTC()}
	m, err := p.run(ctx, c.dir, id.args, c.time)
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.Is(err, load.ErrUnsupported):
		rec.Unsupported = true
	case err != nil:
		rec.Failure = err.Error()
	default:
		rec.Metrics = m
	}
	return c.results.add(rec)
}

// String summarizes the record for the progress log.
func (r record) String() string {
	command := r.Peer + " " + r.Args
	switch {
	case r.Unsupported:
		return command + ": not supported"
	case r.Failure != "":
		return command + ": FAILED: " + r.Failure
	}
	for _, m := range mainMetrics {
		if value, ok := r.Metrics[m.key]; ok {
			return fmt.Sprintf("%s: %s %s", command, load.Figure(value, 3), m.heading)
		}
	}
	return command
}
