package raft

import (
	"strings"
	"testing"
)

func TestOverlongConfigurationIsNotReported(t *testing.T) {
	n := staged(t, "cluster 3").node("n2").raft
	req := &AppendEntriesRequest{Term: 2, PrevLogEntry: 2, PrevLogTerm: 2, Capabilities: AsksConfiguration}
	if n.configurationFor(req) == nil {
		t.Error("an ordinary configuration is not reported")
	}
	n.configs.latest().config.Servers[2].Address = ServerAddress(strings.Repeat("x", maxPeersLength))
	if got := n.configurationFor(req); got != nil {
		t.Errorf("the answer has %d bytes, which the leader would refuse", len(got))
	}
}

// A follower may list the non-voter as a voter, at an address where nobody answers (R44).
func TestNonvoterInContactIsNotGone(t *testing.T) {
	s := staged(t, "cluster 3").perform("add n4", "change n1 add-nonvoter n4")
	l, listed := s.node("n1").raft.leading, Server{Voter, "n4", "elsewhere"}
	l.unlisted = map[Server]*unlistedVoter{listed: {failures: goneAfter}}
	if l.isGone(listed) {
		t.Error("a non-voter that answers counts as gone")
	}
}
