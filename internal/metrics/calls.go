package metrics

import (
	"time"

	"github.com/hashicorp/raft/internal/handoff"
)

// This file emits the metrics that arise for each call of the API and for each committed entry.
// A metrics sink may be slow, a caller must keep its timeout, and a step must not take time in
// proportion to its entries. So callers and steps only record these metrics. A goroutine passes
// them to the sink, and runs only while there are any.

// A Call is a kind of call that has a counter metric.
type Call int

const (
	CallOfApply Call = iota
	CallOfBarrier
	CallOfVerifyLeader
	CallOfRestore
)

var metricCalls = [...][]string{
	CallOfApply:        []string{"raft", "apply"},
	CallOfBarrier:      []string{"raft", "barrier"},
	CallOfVerifyLeader: []string{"raft", "verify_leader"},
	CallOfRestore:      []string{"raft", "restore"},
}

var metricCommitTime = []string{"raft", "commitTime"}

// Calls holds the metrics of calls and entries that the sink has yet to get.
type Calls struct {
	calls      [len(metricCalls)]Counter
	commitTime Timer

	emitter   *handoff.Worker // owned by the main loop; nil until there is something to emit
	stoppedAt time.Time       // when the emitter noticed that the node stops; owned by the emitter
}

// Count counts one call. Any goroutine may call it.
func (c *Calls) Count(call Call) {
	if Installed() {
		c.calls[call].Incr()
	}
}

// RecordCommit records how long each of n entries has taken to be committed.
func (c *Calls) RecordCommit(n int, took func(i int) time.Duration) {
	if Installed() {
		c.commitTime.Add(n, took)
	}
}

// isPending reports whether any recorded metric has yet to be passed to the sink.
func (c *Calls) isPending() bool {
	for call := range c.calls {
		if c.calls[call].IsPending() {
			return true
		}
	}
	return c.commitTime.IsPending()
}

// A Node is what the goroutine that emits the metrics needs of its node.
type Node struct {
	Go         func(func())
	IsStopping func() bool
	Patience   time.Duration // how long the emission may hold up a shutdown
}

// Flush starts the goroutine that emits the recorded metrics. Each step of the main loop calls
// Flush.
func (c *Calls) Flush(node func() Node) {
	if !Installed() || !c.isPending() {
		return
	}
	if c.emitter == nil {
		n := node()
		step := func() bool { return c.emitSome(n.IsStopping(), n.Patience) }
		c.emitter = &handoff.Worker{HasWork: c.isPending, Step: step, Go: n.Go}
	}
	c.emitter.Wake()
}

// emitSome passes some of the recorded metrics to the sink, and reports whether to go on. Shutdown
// waits until all are emitted. If that takes too long, each counter gets the rest of its calls in
// one increment.
func (c *Calls) emitSome(isStopping bool, patience time.Duration) bool {
	if isStopping && c.stoppedAt.IsZero() {
		c.stoppedAt = time.Now()
	}
	if isStopping && time.Since(c.stoppedAt) >= patience {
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
