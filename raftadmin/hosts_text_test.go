package raftadmin

import (
	"strings"
	"testing"

	"github.com/hashicorp/raft/raftgroups"
)

func TestAdviceOnAHostWhoseAddressIsTaken(t *testing.T) {
	r := &hostsReport{Hosts: []hostVerdict{
		{ID: "a", Address: "a:7000", Level: Good, Disk: new(raftgroups.Disk)},
		silentHost(&Server{ID: "b", Address: "b:7000"}, nil),
		{ID: "new", Address: "b:7000", Level: Good, Disk: new(raftgroups.Disk)},
	}}
	advice := r.advise()
	convertToBackquotes(advice)
	if got := strings.Join(advice, " "); strings.Contains(got, "Start b") || !strings.Contains(got, "new answers at b:7000, the address of b") ||
		!strings.Contains(got, "raftctl remove b a:7000") {
		t.Error(got)
	}
}
