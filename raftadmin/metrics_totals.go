package raftadmin

import (
	"strconv"

	"github.com/hashicorp/raft/internal/metrics"
)

// totalsText renders the counters and histograms of a node or a host. t is nil for a zero Raft.
func totalsText(t *metrics.Totals) string {
	if t == nil {
		return ""
	}
	var g metricWriter
	g.write("raft_start_time_seconds", "When the node or host was opened.", "", float64(t.Start.UnixMilli())/1000)
	g.writeCounter("raft_leader_changes_total", "The new leaders that this server has seen.", "", &t.LeaderChanges)
	const helpCommands = "The calls of Apply, ApplyLog and Propose on this server that have ended, by their outcome."
	g.writeCounter("raft_commands_total", helpCommands, `outcome="applied"`, &t.Applied)
	g.writeCounter("raft_commands_total", helpCommands, `outcome="refused"`, &t.Refused)
	g.writeCounter("raft_commands_total", helpCommands, `outcome="unknown"`, &t.Unknown)
	g.writeCommands(t.Commands())
	g.writeHistogram("raft_commit_duration_seconds", "The time from this leader's append of a batch of commands to its commit.", &t.Commits)
	g.writeHistogram("raft_disk_write_duration_seconds", "The duration of a write of the log, with its fsync.", &t.DiskWrites)
	g.writeHistogram("raft_snapshot_duration_seconds", "The duration of a snapshot that this server has taken.", &t.Snapshots)
	g.writeCounter("raft_snapshots_failed_total", "The snapshots that this server has failed to take.", "", &t.FailedSnapshots)
	return g.text.String()
}

func (g *metricWriter) writeCounter(name, help, labels string, c *metrics.Total) {
	g.describe(name, "counter", help)
	g.writeSample(name, labels, float64(c.Value()))
}

func (g *metricWriter) writeHistogram(name, help string, h *metrics.Histogram) {
	g.describe(name, "histogram", help)
	var count uint64
	for bound, upTo := range h.Buckets() {
		le := "+Inf"
		if bound != metrics.Forever {
			le = strconv.FormatFloat(bound.Seconds(), 'f', -1, 64)
		}
		count = upTo
		g.writeSample(name+"_bucket", `le="`+le+`"`, float64(count))
	}
	g.writeSample(name+"_sum", "", h.Seconds())
	g.writeSample(name+"_count", "", float64(count))
}
