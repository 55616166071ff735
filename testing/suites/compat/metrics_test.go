package compat

import (
	"slices"
	"strings"
	"testing"

	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

// captureGlobal captures the metrics that are sent to the global sink of go-metrics. There are two
// go-metrics modules, armon's and hashicorp's, and captureGlobal picks the one that raft-boltdb
// uses. With raft-boltdb v2.3.1, a build tag selects the module.
func captureGlobal(t *testing.T) func() []string {
	if hasBuildTag("hashicorpmetrics") || isAtLeast(t, raftboltdb.New, "v2.4.2") {
		return captureHashicorp(t)
	}
	return captureArmon(t)
}

// This library and raft-boltdb must emit their metrics through the same go-metrics module, because
// a service installs only one sink.
func TestMetricsArriveInOneSink(t *testing.T) {
	emitted := captureGlobal(t)
	svc := newService(t, 1, stores["raft-boltdb"])
	svc.start(t)
	svc.write(t, "x")
	svc.stop(t)
	for _, want := range []string{"raft.apply", "raft.boltdb.storeLogs"} {
		if got := emitted(); !slices.Contains(got, want) {
			t.Errorf("no %s among %q", want, got)
		}
	}
}

// A healthy cluster emits the metrics that operators' dashboards and alerts rely on.
func TestMetricsOfACluster(t *testing.T) {
	emitted := captureGlobal(t)
	svc := newService(t, 3, stores["raft-boltdb"])
	svc.start(t)
	svc.write(t, "x")
	for _, want := range []string{
		"raft.commitTime", "raft.fsm.apply",
		"raft.leader.dispatchLog", "raft.leader.lastContact",
		"raft.state.follower", "raft.state.candidate", "raft.state.leader", "raft.candidate.electSelf",
		"raft.rpc.appendEntries", "raft.rpc.appendEntries.storeLogs", "raft.rpc.processHeartbeat", "raft.rpc.requestVote",
		"raft.replication.appendEntries.rpc", "raft.replication.appendEntries.logs", "raft.replication.heartbeat",
		// The list has no gauges, because the test captures only counters and samples.
		"raft.thread.main.saturation",
	} {
		waitFor(t, want, func() bool {
			return slices.ContainsFunc(emitted(), func(name string) bool { return name == want || strings.HasPrefix(name, want+";") })
		})
	}
	svc.stop(t)
}
