package raft

import (
	"testing"
	"time"
)

// The leader has the longest log, and would win each election that it begins (R45).
func TestLeaderWhoseEntriesNeverArrivedLetsOthersGoFirst(t *testing.T) {
	s := newStage(t)
	s.rpcTimeout = time.Second
	s.refuses = func(_ ServerID, cmd any) bool {
		m, ok := cmd.(*AppendEntriesRequest)
		return ok && len(m.Entries) > 0
	}
	n := s.perform("option clusterid=on", "cluster 3", "lead n1").node("n1").raft
	for i := 0; n.state == Leader && i < 1000; i++ {
		s.perform("wait 50ms n1")
	}
	s.answerOf("n1", &RequestPreVoteRequest{RPCHeader: headerFrom("n2"), Term: 3, LastLogIndex: 1, LastLogTerm: 1, LeaderLost: true})
	if wait := n.election.at.Sub(s.now); n.state != Follower || wait <= 2*n.conf().HeartbeatTimeout {
		t.Errorf("the server is a %v, and campaigns in %v", n.state, wait)
	}
}
