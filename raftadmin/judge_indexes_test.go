package raftadmin

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// A restore makes the indexes jump. No report presents the jump as a number of entries, even if a
// leader of an earlier release does.
func TestReportCountsNoSkippedIndexes(t *testing.T) {
	const last = 1798691057320195
	restore := func(s *raft.Status) {
		s.SnapshotIndex, s.LastIndex, s.DurableIndex, s.CommitIndex, s.AppliedIndex = last-2, last, last, last, last
	}
	withoutN1 := func() cluster {
		return healthy(3).change(2, restore).change(3, restore).replication(3, func(r *raft.Replication) { r.Match = last })
	}
	hugeCount := regexp.MustCompile(`(?:^|[^y]) \d{10,}`) // not after the word "entry"
	for _, tt := range []struct {
		cluster cluster
		want    string
	}{
		{withoutN1().change(1, restore).leaderless(), fmt.Sprintf("has the log up to entry %d, waits", last)},
		{withoutN1().leaderless(), "is behind, and needs a snapshot"},
		{withoutN1().replication(1, func(r *raft.Replication) { r.Phase, r.Behind = phaseProbing, last-r.Match }), "follower  3 "},
		{withoutN1().change(1, restore).change(1, func(s *raft.Status) { s.AppliedIndex = 20_000 }), "has yet to load a snapshot"},
	} {
		var text strings.Builder
		r := judge(tt.cluster, now)
		must(t, r.Write(&text))
		if !strings.Contains(text.String(), tt.want) || hugeCount.MatchString(text.String()) {
			t.Errorf("want %q, and no huge count, in:\n%s", tt.want, &text)
		}
	}
}

func TestLeaderCountsNoSkippedIndexes(t *testing.T) {
	t.Parallel()
	s := newClusterSite(t, 3, unchanged)
	leader, follower := leaderOf(t, s.nodes), s.follower()
	s.expect("backup ./b @"+leader, 0)
	stop(t, s.nodes[follower])
	s.expect("restore -yes ./b @"+leader, 0)
	for _, m := range s.nodes[leader].Status().Members {
		if m.ID == raft.ServerID(follower) && m.Replication.Behind != 2 {
			t.Errorf("%s lacks a snapshot and a no-op, but is %d entries behind", follower, m.Replication.Behind)
		}
	}
}
