package raft

import (
	"testing"

	"github.com/hashicorp/raft/internal/protocol/health"
)

func TestSuspensionEndsWithAProof(t *testing.T) {
	// Each letter is one voter besides the leader and the wiped one. That voter has (a)nswered a
	// new heartbeat, has also (s)tored a new entry, answers with a (f)ull log, has answered and is
	// now (c)ut off, is (l)ate, or is (d)own.
	for _, tt := range []struct {
		others            string
		counts, getsEntry bool
	}{
		{"a", true, false},
		{"l", false, false},
		{"d", false, false},
		{"aaa", true, false},
		{"aal", false, false}, // the late voter may be a candidate with the forgotten vote
		{"aad", false, true},
		{"sad", false, false},
		{"ssd", true, false},
		{"afd", true, false}, // no proof can come
		{"scd", false, false},
		{"add", false, false},
		{"ad", false, true},
	} {
		s := newStage(t)
		s.do([]string{"cluster", string(rune('2' + len(tt.others)))})
		s.do([]string{"lead", "n1"})
		l := s.node("n1").raft.leading
		wiped := l.peers[0]
		l.noteLoss(wiped, 2, 0)
		if tt.others[0] == 's' {
			l.appendLocal([]*logFuture{newLogFuture(Log{Type: LogCommand})})
			l.log.durable = l.log.last.index
		}
		for i, state := range tt.others {
			p := l.peers[i+1]
			if state != 'l' && state != 'd' {
				l.heardFrom(p, l.now, l.reads.round)
			}
			switch state {
			case 's':
				p.progress.Match = l.log.last.index
			case 'f':
				p.observed = health.NoEntries
			case 'c', 'd':
				p.contact = l.now.Add(-2 * l.conf().LeaderLeaseTimeout)
			}
		}
		last := l.log.last
		if l.advanceSuspensions(); wiped.isSuspended() == tt.counts || (l.log.last != last) != tt.getsEntry {
			t.Errorf("%s: the voter is suspended: %t, and the log has grown from %v to %v", tt.others, wiped.isSuspended(), last, l.log.last)
		}
	}
}

func TestSuspensionDoesNotComeBack(t *testing.T) {
	l := staged(t, "cluster 3").node("n1").raft.leading
	first, second := l.peers[0], l.peers[1]
	l.noteLoss(first, 2, 0)
	l.heardFrom(second, l.now, l.reads.round)
	l.advanceSuspensions()
	l.noteLoss(second, 2, 0)
	if l.advanceSuspensions(); first.isSuspended() || !second.isSuspended() {
		t.Errorf("the first voter is suspended: %t, and the second: %t", first.isSuspended(), second.isSuspended())
	}
}

func TestHeartbeatOfWipedVoterConfirmsNoRead(t *testing.T) {
	for _, omitsIndex := range []bool{false, true} {
		n := staged(t, "cluster 3").node("n1").raft
		l, p := n.leading, n.leading.peers[0]
		if omitsIndex {
			p.reportedLast = 0
		}
		l.sendHeartbeats()
		beat := p.heartbeats.take()
		n.handleHeartbeatAnswered(heartbeatAnsweredEvent{p.heartbeats, beat, &AppendEntriesResponse{Term: l.term, Success: true}, nil})
		l.confirmReads()
		if isConfirmed := l.reads.confirmed >= beat.round; isConfirmed != omitsIndex {
			t.Errorf("the transport omits the last index: %t; the read is confirmed: %t", omitsIndex, isConfirmed)
		}
	}
}

func TestLeaderWithoutVoteDoesNotKeepTheLastVoterSuspended(t *testing.T) {
	l := staged(t, "cluster 2").perform("hold n2", "change n1 remove n1").node("n1").raft.leading
	p := l.peers[0]
	p.suspension = suspension{round: l.reads.round + 1, last: l.log.last.index, since: l.now}
	if l.advanceSuspensions(); p.isSuspended() {
		t.Error("the last voter stays suspended")
	}
}
