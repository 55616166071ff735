package probe

import (
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

func TestJudge(t *testing.T) {
	led, with, without := raft.LeaderInfo{ID: "a"}, []raft.Member{{ID: "a"}, {ID: "c"}}, []raft.Member{{ID: "a"}}
	for _, tt := range []struct {
		name      string
		status    raft.Status
		want      string // the end of the sign
		isRemoved bool
	}{
		{"empty", raft.Status{}, "", false},
		{"working", raft.Status{LastIndex: 9, Cluster: 1, Members: with, Leader: led}, "a runs at x", false},
		{"without a leader", raft.Status{LastIndex: 9, Cluster: 1, Members: with}, "a runs at x", false},
		{"another cluster", raft.Status{LastIndex: 9, Cluster: 2, Members: without, Leader: led}, "", false},
		{"recovered", raft.Status{LastIndex: 9, Term: 2 * RecoveryLeap, Cluster: 2, Members: without, Leader: led}, "recovered already", false},
		{"after the removal", raft.Status{LastIndex: 9, Cluster: 1, Members: without, Leader: led}, "", true},
		{"a removal without a leader", raft.Status{LastIndex: 9, Cluster: 1, Members: without}, "a runs at x", false},
		{"before the addition", raft.Status{LastIndex: 4, Cluster: 1, Members: without, Leader: led}, "a runs at x", false},
	} {
		r := &Recovery{ID: "c", LastTerm: 2, ConfigurationIndex: 5, Cluster: 1}
		got := r.Judge(&tt.status, raft.Server{ID: "a", Address: "x"})
		if (got == "") != (tt.want == "") || !strings.HasSuffix(got, tt.want) || r.isRemoved.Load() != tt.isRemoved {
			t.Errorf("%s: the sign is %q, and isRemoved is %v", tt.name, got, r.isRemoved.Load())
		}
	}
}
