package raft

import (
	"sync/atomic"

	"github.com/hashicorp/raft/internal/metrics"
)

// This file counts calls of the API for the metrics. A metrics sink may block, and a caller must keep its timeout. So the
// caller only adds to a number, and the node's next step passes the count to the sink.

// A countedCall is a kind of call that has a counter metric.
type countedCall int

const (
	callOfApply countedCall = iota
	callOfBarrier
	callOfVerifyLeader
	callOfRestore
)

// callCounts holds, for each countedCall, the number of calls that the sink has not been told about.
type callCounts [len(metricCalls)]atomic.Int32

// count counts one call. Any goroutine may call it, also on a zero Raft.
func (s *shared) count(call countedCall) {
	if s != nil && metrics.Installed() {
		s.callCounts[call].Add(1)
	}
}

// emit passes the counted calls to the sink one by one, because some sinks report the number of increments.
func (c *callCounts) emit() {
	if !metrics.Installed() {
		return
	}
	for call, name := range metricCalls {
		for range c[call].Swap(0) {
			metrics.IncrCounter(name, 1)
		}
	}
}

var metricCalls = [...][]string{
	callOfApply:        []string{"raft", "apply"},
	callOfBarrier:      []string{"raft", "barrier"},
	callOfVerifyLeader: []string{"raft", "verify_leader"},
	callOfRestore:      []string{"raft", "restore"},
}
