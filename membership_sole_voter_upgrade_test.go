package raft

import (
	"errors"
	"strings"
	"syscall"
	"testing"
)

// The server's log is 1@1 2@2 3@2 4@3, and its last command is at index 3.
func TestUnmarkedSoleVoterComparesItsLastCommand(t *testing.T) {
	command := func(term uint64, data string) []*Log { return []*Log{{Index: 3, Term: term, Data: []byte(data)}} }
	for _, tt := range []struct {
		name                 string
		before               []string
		prev                 entryID
		entries              []*Log
		answer               string
		keepsAsking, rejoins bool
	}{
		{"same command", nil, entryID{2, 2}, command(2, "a"), "ok term=9 last=3", false, true},
		{"request after the command", nil, entryID{4, 3}, nil, "no term=9 last=2", true, false},
		{"request before the command", nil, entryID{2, 2}, nil, "ok term=9 last=2", true, false},
		{"earlier conflict", nil, entryID{2, 9}, nil, "contradicts committed entries", false, false},
		{"other term", nil, entryID{2, 2}, command(9, "a"), "contradicts committed entries", false, false},
		{"other command", nil, entryID{2, 2}, command(2, "b"), errLedAlone.Error(), true, false},
		{"busy FSM", []string{"holdfsm n1", "snapshot n1"}, entryID{2, 2}, command(2, "a"), errCantStartOver.Error(), true, false},
		{"snapshot of a later term", []string{"snapshot n1"}, entryID{2, 2}, command(2, "a"), "ok term=9 last=4", false, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newStage(t).perform("option clusterid=on", "cluster 1", "lead n1", "apply n1 a", "crash n1", "start n1", "lead n1")
			n := s.perform(tt.before...).node("n1").raft
			got := s.answerOf("n1", &AppendEntriesRequest{RPCHeader: headerFrom("n2"), Cluster: uint64(n.tag()), Term: 9,
				PrevLogEntry: tt.prev.index, PrevLogTerm: tt.prev.term, Entries: tt.entries})
			if !strings.Contains(got, tt.answer) {
				t.Errorf("the answer is %q, want %q", got, tt.answer)
			}
			if asks := n.unmarked.command.Index > 0; asks != tt.keepsAsking || n.isFalselyAlone() != tt.rejoins || (n.log.last.index == 3) != tt.rejoins {
				t.Errorf("the server keeps asking: %t, is marked: %t, and its log ends at %v", asks, n.isFalselyAlone(), n.log.last)
			}
		})
	}
}

func TestUnreadableStoreIsNoEvidenceOfFollowing(t *testing.T) {
	n := staged(t, "cluster 1").perform("apply n1 a", "crash n1", "start n1").node("n1")
	n.raft.stable = &stumblingDisk{n.disk, 1}
	if err := n.raft.inferFollowing(n.raft.hard.term); !errors.Is(err, syscall.EIO) || n.raft.isFalselyAlone() {
		t.Errorf("an unreadable vote gives %v, and the server is marked: %t", err, n.raft.isFalselyAlone())
	}
	n.raft.logs = &stumblingDisk{n.disk, 1}
	if n.raft.findLastCommand(); n.raft.unmarked.command.Index != 0 {
		t.Error("an unreadable entry counts as the last command")
	}
}

// The server may have acknowledged those entries to the leader of that term.
func TestRejoinKeepsTheWholeTermOfTheLastCommand(t *testing.T) {
	s := newStage(t).perform("option clusterid=on", "cluster 1", "lead n1", "apply n1 a", "crash n1")
	must(t, s.node("n1").disk.StoreLog(&Log{Index: 4, Term: 2, Type: LogBarrier}))
	n := s.perform("start n1", "lead n1").node("n1").raft
	if n.rejoin(serverRef{"n2", addrOf("n2")}); n.log.last != (entryID{4, 2}) {
		t.Errorf("the log ends at %v, want 4@2", n.log.last)
	}
}
