package raft

import (
	"errors"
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
	l.node.moves.records[serverRef{"n3", "before a missed move"}] = l.node.log.last.index + 1
	l.node.moves.records[serverRef{"n3", "before a stored move"}] = l.node.log.last.index
	listing := func(a ServerAddress) identifiedEvent { return identifiedEvent{cluster: own, own: Member{Address: a}} }
	for _, tt := range []struct {
		suffrage ServerSuffrage
		isAsked  bool
		answer   identifiedEvent
		want     string
	}{
		{Voter, true, listing(listed), ""},
		{Voter, false, listing(listed), "join list"},
		{Nonvoter, false, listing(listed), "join list"},
		{Voter, true, identifiedEvent{err: errors.New("timeout")}, "does not answer"},
		{Voter, true, identifiedEvent{own: Member{Address: listed}}, "no cluster ID"},
		{Nonvoter, true, identifiedEvent{cluster: clusterid.New(uint64(own) + 2)}, "no cluster ID"},
		{Voter, true, listing("older"), "replaced"},
		{Voter, true, listing(""), "replaced"},
		{Staging, true, listing(listed), ""},
		{Staging, true, listing("older"), "replaced"},
		{Staging, true, listing("before a missed move"), ""},
		{Staging, true, listing(addrOf("n2")), ""},
		{Voter, true, listing(addrOf("n2")), "replaced"},
		{Voter, true, listing("before a missed move"), ""},
		{Voter, true, listing("before a stored move"), "replaced"},
		{Staging, true, listing("before a stored move"), ""},
		{Nonvoter, true, listing("older"), ""},
	} {
		got := l.reasonToRefuseMove(&moveCheck{member: Server{tt.suffrage, "n3", listed}, address: "new", isAsked: tt.isAsked}, tt.answer)
		if !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("a %v that asks: %t, and answers %+v: %q, want %q", tt.suffrage, tt.isAsked, tt.answer, got, tt.want)
		}
	}
}

// Only raftctl suggests commands with names in them, because it quotes those for the shell.
func TestAdviceOnAClaimHasNoCommandToPaste(t *testing.T) {
	advice := adviseClaim(Server{ID: "$(id)", Address: "10.0.0.1:7000"}, "10.0.0.2:7000", "$(group)", false)
	if _, command, _ := strings.Cut(advice, "raftctl"); strings.Contains(command, "$(") {
		t.Errorf("the advice is %q", advice)
	}
}
