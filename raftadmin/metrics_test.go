package raftadmin

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/metrics"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftgroups"
)

func TestMetrics(t *testing.T) {
	c := healthy(3).replication(1, func(r *raft.Replication) { *r = raft.Replication{Phase: phaseUnreachable} }).
		change(2, func(s *raft.Status) {
			s.Members[0].ID = "a \"b\"\\\n\xff"
			s.Term = 1799443265621001 // A recovery takes its term from the clock.
			s.LastIndex, s.WriteAge.Duration = 1766250000000001, 1500*time.Millisecond
		})
	text := metricsText(c[1].status, private.Gauges{})
	for _, want := range []string{
		"# HELP raft_term The latest term that this server has seen. It grows with every election.\n# TYPE raft_term gauge\nraft_term 1799443265621001\n",
		"\nraft_has_leader 1\n", "\nraft_is_leader 1\n", "\nraft_last_index 1766250000000001\n", "\nraft_write_age_seconds 1.5\n", "\nraft_write_time_seconds 0.0025\n",
		"\nraft_member_reachable{member=\"a \\\"b\\\"\\\\\\n\uFFFD\"} 0\nraft_member_reachable{member=\"n3\"} 1\n",
		// The member that has not answered has no sample.
		"\n# TYPE raft_member_behind gauge\nraft_member_behind{member=\"n3\"} 0\n",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing in\n%s", want, text)
		}
	}
	for _, unknown := range []string{"raft_snapshot_index", "raft_leader_contact_seconds", "raft_member_snapshot_bytes"} {
		if strings.Contains(text, unknown) {
			t.Errorf("%s has no known value, but is exported in\n%s", unknown, text)
		}
	}
	seen := map[string]bool{}
	for line := range strings.Lines(text) {
		if name, ok := strings.CutPrefix(line, "# TYPE "); ok && seen[name] {
			t.Errorf("a metric is declared twice: %s", name)
		} else if ok {
			seen[name] = true
		}
	}
}

func TestPromtoolAcceptsTheMetrics(t *testing.T) {
	need.Tools(t, "promtool")
	counted := totalsText(metrics.NewTotals(now, nil))
	for _, text := range []string{metricsText(healthy(3)[1].status, private.Gauges{}), hostMetricsText(new(raftgroups.Status), groupSummary{})} {
		check := exec.Command("promtool", "check", "metrics")
		check.Stdin = strings.NewReader(text + counted)
		if out, err := check.CombinedOutput(); err != nil || len(out) > 0 {
			t.Errorf("promtool check metrics: %v\n%s", err, out)
		}
	}
}
