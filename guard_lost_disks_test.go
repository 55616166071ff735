package raft

import (
	"testing"
	"time"
)

func TestHeardCommitFollowsTheLeader(t *testing.T) {
	for _, tt := range []struct {
		name string
		req  AppendEntriesRequest
		want uint64
	}{
		{"a higher index", AppendEntriesRequest{Term: 2, PrevLogEntry: 300, LeaderCommitIndex: 300}, 300},
		{"a heartbeat", AppendEntriesRequest{Term: 3}, 200},
		{"an index that may be capped", AppendEntriesRequest{Term: 2, PrevLogEntry: 64, LeaderCommitIndex: 64}, 200},
		{"a later leader's", AppendEntriesRequest{Term: 3, PrevLogEntry: 64, LeaderCommitIndex: 64}, 64},
		{"a new cluster's", AppendEntriesRequest{Term: 2, Cluster: 8, PrevLogEntry: 64, LeaderCommitIndex: 64}, 64},
		{"a new cluster's that has no ID", AppendEntriesRequest{Term: 2, PrevLogEntry: 64, LeaderCommitIndex: 63}, 63},
	} {
		g := lostDiskGuard{heard: heardCommit{index: 200, term: 2}}
		if g.hearLeader(&tt.req, new(raftLog)); g.heard.index != tt.want {
			t.Errorf("%s: the heard commit index is %d, want %d", tt.name, g.heard.index, tt.want)
		}
	}
}

// It can neither campaign nor tell when all voters are too short, so it would refuse for ever.
func TestServerWithoutAConfigurationVotesDespiteAHeardCommit(t *testing.T) {
	s := newStage(t)
	s.do([]string{"add", "n1"})
	n := s.node("n1")
	n.receive(&AppendEntriesRequest{RPCHeader: RPCHeader{3, []byte("n2"), []byte("addr-n2")}, Term: 2, PrevLogEntry: 300, PrevLogTerm: 2, LeaderCommitIndex: 300},
		nil, func(any, error) {})
	s.run(nil)
	var isGranted bool
	n.receive(&RequestVoteRequest{RPCHeader: RPCHeader{3, []byte("n2"), []byte("addr-n2")}, Term: 3, LastLogIndex: 1, LastLogTerm: 1},
		nil, func(resp any, _ error) { isGranted = resp.(*RequestVoteResponse).Granted })
	if s.run(nil); n.raft.lostDiskGuard.heard.index != 300 || !isGranted {
		t.Errorf("with the heard commit index %d, the vote is granted: %t", n.raft.lostDiskGuard.heard.index, isGranted)
	}
}

// A server that is being refilled may list only itself, and then sets that configuration aside (R43).
func TestSoleVoterInDoubtRefusesALogThatMissesAHeardCommit(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "1"})
	n := s.node("n1").raft
	n.soleVoterGuard.campaignDelay, n.historyGuard.lastIndexAtStart = time.Second, n.log.last.index
	n.lostDiskGuard.heard = heardCommit{index: 300, term: 2}
	candidate := voteRequest{from: serverRef{"n2", "addr-n2"}, term: 3, last: entryID{299, 2}}
	if v := n.voterState(); len(v.config.Servers) > 0 || v.reasonToRejectLog(candidate) == "" {
		t.Errorf("with the voters %v, the reason to refuse the short log is %q", v.config.Servers, v.reasonToRejectLog(candidate))
	}
}

// A new leader may refill a server before it has a commit index to send.
func TestVoterCountsAsEmptyUntilItHasAnEntryOfItsLeader(t *testing.T) {
	s := newStage(t)
	s.do([]string{"add", "n1"})
	n := s.node("n1")
	leader := RPCHeader{3, []byte("n2"), []byte("addr-n2")}
	for i, term := range []uint64{1, 2, 2, 3} {
		req := &AppendEntriesRequest{RPCHeader: leader, Term: 3, PrevLogEntry: n.raft.log.last.index, PrevLogTerm: n.raft.log.last.term,
			Entries: []*Log{{Index: uint64(i + 1), Term: term, Type: LogNoop}}}
		n.receive(req, nil, func(any, error) {})
		if s.run(nil); n.raft.guardCountsAsEmpty() != (term < 3) {
			t.Errorf("with %v, the server counts as empty: %t", n.raft.log.last, n.raft.guardCountsAsEmpty())
		}
	}
}
