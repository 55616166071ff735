package raft

import (
	"time"

	"github.com/hashicorp/raft/internal/metrics"
	"github.com/hashicorp/raft/internal/ondemand"
)

// This file emits the metrics that arise for each call of the API and for each committed entry. A
// metrics sink may be slow, a caller must keep its timeout, and a step must not take time in
// proportion to its entries. So callers and steps only record these metrics. A goroutine passes them
// to the sink, and runs only while there are any.

// A countedCall is a kind of call that has a counter metric.
type countedCall int

const (
	callOfApply countedCall = iota
	callOfBarrier
	callOfVerifyLeader
	callOfRestore
)

var metricCalls = [...][]string{
	callOfApply:        []string{"raft", "apply"},
	callOfBarrier:      []string{"raft", "barrier"},
	callOfVerifyLeader: []string{"raft", "verify_leader"},
	callOfRestore:      []string{"raft", "restore"},
}

// callCounts holds the metrics of calls and entries that the sink has yet to get.
type callCounts struct {
	calls      [len(metricCalls)]metrics.Counter
	commitTime metrics.Timer

	emitter   *ondemand.Worker // owned by the main loop; nil until there is something to emit
	stoppedAt time.Time        // when the emitter noticed that the node stops; owned by the emitter
}

// count counts one call. Any goroutine may call it, also on a zero Raft.
func (s *shared) count(call countedCall) {
	if s != nil && metrics.Installed() {
		s.callCounts.calls[call].Incr()
	}
}

// committed records how long the entries of the futures have taken to be committed.
func (c *callCounts) committed(futures []*logFuture, now time.Time) {
	if metrics.Installed() {
		c.commitTime.Add(len(futures), func(i int) time.Duration { return now.Sub(futures[i].log.AppendedAt) })
	}
}

func (c *callCounts) isPending() bool {
	for call := range c.calls {
		if c.calls[call].IsPending() {
			return true
		}
	}
	return c.commitTime.IsPending()
}

// flush starts the goroutine that emits the recorded metrics. Each step calls it.
func (c *callCounts) flush(s *shared) {
	if !metrics.Installed() || !c.isPending() {
		return
	}
	if c.emitter == nil {
		step := func() bool { return c.emitSome(s.isStopping()) }
		c.emitter = &ondemand.Worker{HasWork: c.isPending, Step: step, Go: s.workers.Go}
	}
	c.emitter.Wake()
}

// emitSome passes some of the recorded metrics to the sink, and reports whether to go on. Shutdown
// waits for it. If that takes too long, each counter gets the rest of its calls in one increment.
func (c *callCounts) emitSome(isStopping bool) bool {
	if isStopping && c.stoppedAt.IsZero() {
		c.stoppedAt = time.Now()
	}
	if isStopping && time.Since(c.stoppedAt) >= shutdownTimeout/2 {
		for call, name := range metricCalls {
			c.calls[call].EmitSum(name)
		}
		return false
	}
	for call, name := range metricCalls {
		c.calls[call].EmitSome(name)
	}
	c.commitTime.EmitSome(metricCommitTime)
	return true
}
