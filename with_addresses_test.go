package raft

import (
	"errors"
	"hash/crc64"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/clusterid"
)

func TestReasonToRefuseMove(t *testing.T) {
	s := newStage(t)
	for _, line := range []string{"option clusterid=on", "cluster 3", "lead n1", "run"} {
		s.do(strings.Fields(line))
	}
	l := s.node("n1").raft.leadership
	own, listed := l.node.currentClusterID().ID(), addrOf("n3")
	l.formerAddresses[serverRef{"n3", "before its move"}] = true
	for _, tt := range []struct {
		suffrage ServerSuffrage
		address  ServerAddress
		answer   identifiedEvent
		want     string
	}{
		{Voter, "new", identifiedEvent{cluster: own, listedAt: listed}, ""},
		{Voter, "new", identifiedEvent{err: errors.New("timeout")}, "does not answer"},
		{Voter, "new", identifiedEvent{listedAt: listed}, "no cluster ID"},
		{Nonvoter, "new", identifiedEvent{cluster: clusterid.New(uint64(own) + 2)}, "no cluster ID"},
		{Voter, "new", identifiedEvent{cluster: own, listedAt: "older"}, "replaced"},
		{Voter, "new", identifiedEvent{cluster: own}, "replaced"},
		{Staging, "new", identifiedEvent{cluster: own, listedAt: listed}, ""},
		{Staging, "new", identifiedEvent{cluster: own, listedAt: "older"}, "replaced"},
		{Staging, "new", identifiedEvent{cluster: own, listedAt: "before its move"}, ""},
		{Staging, "new", identifiedEvent{cluster: own, listedAt: addrOf("n2")}, ""},
		{Voter, "new", identifiedEvent{cluster: own, listedAt: addrOf("n2")}, "replaced"},
		{Voter, "new", identifiedEvent{cluster: own, listedAt: "before its move"}, "replaced"},
		{Nonvoter, "new", identifiedEvent{cluster: own, listedAt: "older"}, ""},
	} {
		got := l.reasonToRefuseMove(&moveCheck{member: Server{tt.suffrage, "n3", listed}, address: tt.address}, tt.answer)
		if !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("a %v at %s that answers %+v: %q, want %q", tt.suffrage, tt.address, tt.answer, got, tt.want)
		}
	}
}

// Releases 18 and 19 compare the checksum with that of their own entry.
func TestHistoryHasTheLastEntry(t *testing.T) {
	s := staged(t, "cluster 3")
	s.do([]string{"apply", "n1", "x"})
	s.do([]string{"run"})
	if got, want := s.node("n2").raft.history(), []uint64{0, 0, 0, 3, 2, crc64.Checksum([]byte("x"), crc64.MakeTable(crc64.ECMA))}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// Only raftctl suggests commands with names in them, because it quotes those for the shell.
func TestAdviceOnAClaimHasNoCommandToPaste(t *testing.T) {
	advice := adviseClaim(Server{ID: "$(id)", Address: "10.0.0.1:7000"}, "10.0.0.2:7000", "$(group)")
	if _, command, _ := strings.Cut(advice, "raftctl"); strings.Contains(command, "$(") {
		t.Errorf("the advice is %q", advice)
	}
}
