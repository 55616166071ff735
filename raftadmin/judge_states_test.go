package raftadmin

import (
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/private"
)

// compared adds the result of a state comparison at entry 17 to every server's status. diverged
// lists the IDs of the diverged servers, separated by spaces. Each string in sets lists servers
// whose states are equal to each other.
func (c cluster) compared(diverged string, sets ...string) cluster {
	ids := func(text string) (all []raft.ServerID) {
		for id := range strings.FieldsSeq(text) {
			all = append(all, raft.ServerID(id))
		}
		return all
	}
	verdict := &raft.Comparison{Index: 17, Time: now.Add(-5 * time.Minute), Diverged: ids(diverged)}
	for _, set := range sets {
		verdict.Equal = append(verdict.Equal, ids(set))
	}
	for _, a := range c {
		a.status.Comparison, a.status.Diverged = verdict, strings.Contains(diverged, string(a.status.ID))
		list(a.status, health.If(a.status.Diverged, health.Diverged))
	}
	return c
}

// versioned sets the version of all servers to 2, and the cluster's required version to required.
func (c cluster) versioned(required uint64) cluster {
	for i, a := range c {
		if a.status.Version, a.status.RequiredVersion = 2, required; i != 1 {
			c[1].status.Members[i].Replication.Version = 2
		}
	}
	return c
}

func TestJudgeStatesAndVersions(t *testing.T) {
	refused := func(r *raft.Replication) {
		*r = raft.Replication{Phase: phaseProbing, Behind: 20_000, LastError: raft.ErrOldVersion.Error() + ": n3 has version 0, and needs 2"}
	}
	for _, tt := range []struct {
		about        string
		cluster      cluster
		health       Health
		has, hasNone []string
	}{
		{"neither is used", healthy(3), Well, nil, []string{"VERSION", "version", "compared"}},
		{"equal", healthy(3).compared("", "n1 n2 n3"), Well, []string{"All is well.", "last compared 5 min ago, at entry 17."}, nil},
		{"one is missing", healthy(3).compared("", "n1 n2"), Well, []string{"at entry 17, without n3."}, nil},
		{"diverged", healthy(3).compared("n3", "n1 n2", "n3"), Degraded, []string{
			"Writes work. n3 needs attention. The state of n3 differs from the majority's at entry 17.\n",
			"Keep a copy of the files of n3", "majority may be the wrong side", "treat its disk as lost", "raftctl compare 10.0.0.2:7000",
		}, []string{"Check"}},
		{"it has missed the verdict", healthy(3).compared("n3", "n1 n2", "n3").change(3, func(s *raft.Status) { s.Comparison, s.Diverged, s.Problems = nil, false, nil }),
			Degraded, []string{"The state of n3 differs"}, nil},
		{"only the leader reaches it", healthy(3).compared("n3", "n1 n2", "n3").silent(3, errStatusUnsupported), Degraded, []string{"The state of n3 differs"}, nil},
		{"it is dead", healthy(3).compared("n3", "n1 n2", "n3").dead(3), Degraded, []string{"Writes work without n3.", "The state of n3 differs"}, nil},
		{"a later comparison has missed it", healthy(3).compared("", "n1 n2").change(3, func(s *raft.Status) { s.Diverged = true; list(s, health.Diverged) }),
			Degraded, []string{"The state of n3 differs from the majority's.\n"}, nil},
		{"it has been removed", healthy(3).compared("n4", "n1 n2 n3", "n4"), Well, nil, []string{"n4"}},
		{"no majority", healthy(3).compared("", "n1", "n2", "n3"), Degraded,
			[]string{"The states differ at entry 17, and no state has a majority: n1 against n2 against n3.", "delete no server's data"}, []string{"Check", "as lost"}},
		{"the other side has been removed", healthy(2).compared("", "n1 n2", "n3 n4"), Well, nil, []string{"differ"}},
		{"a diverged leader withholds a snapshot", healthy(3).compared("n2", "n1 n3", "n2").dead(1).
			replication(3, func(r *raft.Replication) { r.Phase, r.Match, r.Behind = phaseInstalling, 1, 19_999 }),
			Stopped, []string{"The leader, n2, has a diverged state, so it sends no snapshot"}, nil},

		{"no requirement", healthy(3).versioned(0), Well, []string{"ROLE      VERSION  BEHIND", "leader    2        0", "requires no version yet."}, nil},
		{"an old server before a requirement", healthy(3).versioned(0).change(3, func(s *raft.Status) { s.Version = 1 }), Well, []string{"follower  1 "}, nil},
		{"too old", healthy(3).versioned(2).change(3, func(s *raft.Status) { s.Version = 1; list(s, health.TooOld) }), Degraded, []string{
			"Writes work without n3. One more failure", "gets no entries: it has version 1, and the cluster requires 2",
			"Upgrade n3 to a binary with version 2", "The cluster requires version 2.",
		}, []string{"Check"}},
		{"too old to say so", healthy(3).versioned(2).replication(3, refused).silent(3, errStatusUnsupported), Degraded,
			[]string{"gets no entries: it has version 0, and the cluster requires 2", "Upgrade n3"}, []string{"Start n3", "rejects"}},
		{"upgraded since", healthy(3).versioned(2).replication(3, func(r *raft.Replication) { r.LastError = raft.ErrOldVersion.Error() }), Well, nil, nil},
	} {
		r := judge(tt.cluster, now)
		var text strings.Builder
		must(t, r.Write(&text))
		if r.Health != tt.health || !hasAll(text.String(), tt.has) {
			t.Errorf("%s: %s, want %s with %q:\n%s", tt.about, r.Health, tt.health, tt.has, &text)
		}
		for _, part := range tt.hasNone {
			if strings.Contains(text.String(), part) {
				t.Errorf("%s: the report must not contain %q:\n%s", tt.about, part, &text)
			}
		}
	}
}

func TestMetricsOfStatesAndVersions(t *testing.T) {
	c := healthy(3).compared("n3", "n1 n2", "n3").versioned(3)
	for i, want := range map[int][]string{
		0: {"\nraft_fsm_diverged 0\n", "\nraft_fsm_states_differ 1\n", "\nraft_fsm_not_compared 0\n"},
		2: {"\nraft_fsm_diverged 1\n", "\nraft_fsm_too_old 1\n", "\nraft_version 2\n", "\nraft_required_version 3\n"},
	} {
		if text := metricsText(c[i].status, private.Gauges{}); !hasAll(text, want) {
			t.Errorf("one of %q is missing in\n%s", want, text)
		}
	}
	if text := metricsText(healthy(3)[0].status, private.Gauges{}); strings.Contains(text, "raft_fsm") || strings.Contains(text, "raft_version") {
		t.Errorf("a service without comparisons and versions must not export their metrics:\n%s", text)
	}
}
