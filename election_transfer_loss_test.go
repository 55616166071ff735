package raft

import (
	"strconv"
	"strings"
	"testing"
	"time"
)

func TestOvertakesTellLossFromAQueue(t *testing.T) {
	for _, tt := range []struct {
		about, answers         string // the numbers of the answered heartbeats; a slow one has a tilde
		areFrequent, continues bool
	}{
		{"a healthy line", "1 2 3 4 5 6 7 8 9 10", false, false},
		{"a queue", "1~ 2~ 3~ 4~ 5~ 6~ 7~ 8~ 9~ 10~", false, false},
		{"crowded connections", "2~ 1~ 4~ 3~ 6~ 5~ 8~ 7~ 10~ 9~", false, false},
		{"a few losses", "2 1~ 3 4 5 7 6~ 8 9 11", false, true},
		{"many losses", "2 1~ 4 6 3~ 8 10 5~", true, true},
		{"losses that have just ended", "2 4 6 8 10 11", true, false},
		{"losses of the past", "2 4 6 8 10 11 12 13 14 15 16 17 18 19 20 21 22", false, false},
	} {
		var o overtakes
		for answer := range strings.FieldsSeq(tt.answers) {
			text, isSlow := strings.CutSuffix(answer, "~")
			number, _ := strconv.ParseUint(text, 10, 64)
			o.hear(number, !isSlow)
		}
		if o.areFrequent() != tt.areFrequent || o.continues() != tt.continues {
			t.Errorf("%s: frequent is %t, and continues is %t", tt.about, o.areFrequent(), o.continues())
		}
	}
}

func TestLinkTests(t *testing.T) {
	const trip = 10 * time.Millisecond
	ours := askedEvent{resp: &RequestPreVoteResponse{NotLeading: true}}
	for _, tt := range []struct {
		about  string
		nth    int // the probe that gets the following answer
		took   time.Duration
		answer askedEvent

		probes, passed int
		isRepeatedSoon bool
	}{
		{"a clean link", 1, trip, ours, linkTestLength, 1, true},
		{"a slow dial", 1, 50 * trip, ours, linkTestLength, 1, true},
		{"a lost packet", 7, 21 * trip, ours, 7, 0, true},
		{"a lost packet at the end", linkTestLength, 21 * trip, ours, linkTestLength, 0, true},
		{"a server that is down", 1, trip, askedEvent{err: errUnreachable}, 1, 0, true},
		{"hashicorp/raft", 1, trip, askedEvent{resp: new(RequestPreVoteResponse)}, 1, 0, false},
		{"hashicorp/raft before v1.7", 1, trip, askedEvent{err: errHangsUpOnPreVote}, 1, 0, false},
	} {
		ts := linkTests{stepInputs: &stepInputs{now: simEpoch, stepConfig: DefaultConfig()}}
		voters := []Server{{ID: "b"}}
		test, probes := ts.renew(1, voters)[0], 0
		for goesOn := true; goesOn; {
			took, answer := trip, ours
			if probes++; probes == tt.nth {
				took, answer = tt.took, tt.answer
			}
			ts.now = ts.now.Add(took)
			goesOn = ts.hear(test, answer)
		}
		passed := ts.passed()
		ts.now = ts.now.Add(10 * time.Second)
		if isRepeated := len(ts.renew(1, voters)) > 0; probes != tt.probes || passed != tt.passed || isRepeated != tt.isRepeatedSoon {
			t.Errorf("%s: %d probes, %d links have passed, and repeated is %t", tt.about, probes, passed, isRepeated)
		}
	}
}

// The leader of five has entries that no follower has got.
func TestTransferSkipsTheCatchUpOnlyForATargetThatWinsByItsLinks(t *testing.T) {
	for _, tt := range []struct {
		followers string // the last indexes of n2 to n5, with a plus for clean links
		isAsked   bool
	}{
		{"2 2 2 2", false},
		{"2+ 2+ 2+ 2", true},
		{"2+ 2+ 2 2", false},
		{"2 2+ 2+ 2+", false},
		{"2+ 2+ 3+ 2", false},
		{"2+ 2+ 1+ 3+", true},
	} {
		s := staged(t, "cluster 5")
		n := s.node("n1")
		n.applyAll("x", "y")
		for i, report := range strings.Fields(tt.followers) {
			h := &n.raft.leadership.members.peer(ServerID("n" + strconv.Itoa(i+2))).health
			h.reportedLastIndex = uint64(report[0] - '0')
			if strings.HasSuffix(report, "+") {
				h.reportedFlags |= TestsLinks
			}
		}
		n.transfer("n2")
		if isAsked := n.raft.leadership.transfer.stage == asked; isAsked != tt.isAsked {
			t.Errorf("with the followers %s, asked is %t", tt.followers, isAsked)
		}
	}
}

// losePackets is an episode of the simulator. The leader's links delay a third of all messages, as
// TCP does with a lost packet, and few of its entries arrive.
func (s *sim) losePackets() {
	voters := s.voters()
	lossy := voters[0]
	for _, sv := range s.servers {
		s.slowDown(sv)
	}
	delay, ordered, refuses := s.delay, s.ordered, s.refuses
	defer func() { s.delay, s.ordered, s.refuses = delay, ordered, refuses }()
	s.ordered = func(ServerID, ServerID) bool { return false }
	s.delay = func(from, to ServerID) time.Duration {
		if (from == lossy.id || to == lossy.id) && s.rng.IntN(4) == 0 {
			return delay(from, to) + 200*time.Millisecond
		}
		return delay(from, to)
	}
	s.refuses = func(to ServerID, cmd any) bool {
		m, ok := cmd.(*AppendEntriesRequest)
		return ok && len(m.Entries) > 0 && ServerID(m.ID) == lossy.id && s.rng.IntN(16) > 0 || refuses(to, cmd)
	}
	skipsCatchUp := func() bool {
		if !s.up(lossy) || lossy.node.raft.leadership == nil {
			return false
		}
		l := lossy.node.raft.leadership
		return l.transfer.stage == asked && l.members.peer(l.transfer.target.ID).progress.Match < l.node.log.last.index
	}
	for range 24 {
		if sv := s.anyLeader(); s.up(sv) {
			s.read(sv)
			s.write(sv, func(error) {})
		}
		if s.runUntil(250*time.Millisecond, skipsCatchUp) {
			s.count("handover without a catch-up")
			if s.rng.IntN(3) == 0 {
				s.crashBriefly(voters)
			}
			s.runFor(250 * time.Millisecond)
		}
	}
}

// If the fault has ended a while ago, the transfer is a caller's, and no card is to blame.
func TestSuccessorOfALossyLeaderNamesTheCause(t *testing.T) {
	for _, hasEnded := range []bool{false, true} {
		s := staged(t, "cluster 3")
		r := s.node("n2").raft
		r.linkTests.blame("n1")
		if hasEnded {
			r.linkTests.blamedAt = r.now.Add(-2 * r.conf().HeartbeatTimeout)
		}
		s.node("n1").transfer("n2")
		s.perform("run")
		if reason := r.leaderReason(); r.state != Leader || strings.Contains(reason, "network card of n1") == hasEnded || r.leadership.autoTransfer.isChosen != hasEnded {
			t.Errorf("ended: %t; n2 is %v, for the reason %q", hasEnded, r.state, reason)
		}
	}
}

func TestLeadershipReturnsToALossyServerOnlyOnceItIsMended(t *testing.T) {
	s := staged(t, "cluster 3")
	s.node("n2").raft.linkTests.blame("n1")
	s.node("n1").transfer("n2")
	l := s.perform("run").node("n2").raft.leadership
	former, other := l.members.peer("n1"), l.members.peer("n3")
	if !l.autoTransfer.isStillLossy(former) || l.autoTransfer.isStillLossy(other) {
		t.Error("a new leader must shun the lossy server, and no other")
	}
	for _, step := range []uint64{2, 1} { // at first, every other heartbeat gets lost
		for range 64 {
			former.overtakes.hear(former.overtakes.newest+step, true)
		}
		if isLossy := l.autoTransfer.isStillLossy(former); isLossy != (step == 2) {
			t.Errorf("after one answer in %d, lossy is %t", step, isLossy)
		}
	}
}

// Heartbeats overtake each other on all links of the leader, and no entry gets through.
func TestSnapshotsThatACommitNeedsAreNoSignOfLoss(t *testing.T) {
	for _, tt := range []struct {
		about, cluster string
		before         []string // commands of a script
		installing     []ServerID
		isFlagged      bool
	}{
		{"only entries", "cluster 3", nil, nil, true},
		{"a snapshot for one of three", "cluster 3", nil, []ServerID{"n3"}, true},
		{"snapshots for two of three", "cluster 3", nil, []ServerID{"n2", "n3"}, false},
		{"snapshots for two of five", "cluster 5", nil, []ServerID{"n2", "n3"}, true},
		{"snapshots for three of five", "cluster 5", nil, []ServerID{"n2", "n3", "n4"}, false},
		{"a restore on its way", "cluster 3", []string{"hold n2 n3", "restore n1 a,b", "run"}, nil, false},
		{"a committed restore", "cluster 3", []string{"restore n1 a,b", "run"}, nil, true},
	} {
		s := staged(t, tt.cluster).perform(tt.before...)
		r := s.node("n1").raft
		l := r.leadership
		for _, id := range tt.installing {
			l.members.peer(id).progress.Install()
		}
		for _, p := range l.members.peers {
			p.health.lag.Observe(r.now, p.progress.Match, r.log.last.index+1)
			for range 16 {
				p.overtakes.hear(p.overtakes.newest+2, true)
			}
		}
		r.now = r.now.Add(lateTimeouts * r.conf().HeartbeatTimeout)
		if isFlagged := l.lossFlag() != 0; isFlagged != tt.isFlagged {
			t.Errorf("%s: flagged is %t", tt.about, isFlagged)
		}
	}
}

// One follower of five has the restored state, and would make a better leader.
func TestAutomaticTransferWaitsUntilARestoreIsCommitted(t *testing.T) {
	s := newStage(t).perform("option avoid=n1", "cluster 5", "lead n1", "hold n3 n4 n5", "restore n1 a,b", "run")
	r := s.node("n1").raft
	beat := func() {
		for i := 0; i < 30 && r.state == Leader; i++ {
			s.perform("beat n1", "run", "wait 100ms n1")
		}
	}
	if beat(); r.state != Leader {
		t.Fatal("n1 has handed over before its restore was committed")
	}
	s.perform("release n3 n4 n5", "run")
	if beat(); r.state == Leader {
		t.Error("n1 still leads after its restore was committed")
	}
}
