package hostcall

import (
	"testing"

	"github.com/hashicorp/raft"
)

func TestLeader(t *testing.T) {
	for _, tt := range []struct{ advertised, configured, want raft.ServerAddress }{
		{"[::]:7000", "a:7000", "a:7000"},
		{"0.0.0.0:7000", "a:7000", "a:7000"},
		{":7000", "a:7000", "a:7000"},
		{"moved:7000", "a:7000", "moved:7000"},
		{"[::]:7001", "[::]:7000", "[::]:7001"}, // a move within a cluster on one machine
	} {
		members := []raft.Member{{ID: "b", Address: "b:7000"}, {ID: "a", Address: tt.configured}}
		if got := AddressOfLeader(raft.Status{Leader: raft.LeaderInfo{ID: "a", Address: tt.advertised}, Members: members}); got != tt.want {
			t.Errorf("%+v: got %s", tt, got)
		}
	}
}
