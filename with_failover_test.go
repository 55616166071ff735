package raft

import (
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file tests fast failover.

// After the leader's process dies, the followers elect a new leader without waiting for a timeout
// (R21). They rarely need a second attempt, although all notice the death at about the same time
// and some lack the last entries.
func TestDeadLeaderIsReplacedAtOnce(t *testing.T) {
	need.Slow(t)
	const seeds = 500
	for _, size := range []int{3, 5, 7} {
		slow := 0
		for seed := range uint64(seeds) {
			took, terms := replaceDeadLeader(t, size, seed)
			if took >= backedFor || terms != 1 {
				slow++
			}
			if took >= DefaultConfig().HeartbeatTimeout/2 || size == 3 && terms != 1 {
				t.Errorf("%d servers, seed %d: the next leader came after %v and %d terms", size, seed, took, terms)
			}
		}
		if slow > seeds/50 {
			t.Errorf("%d servers: %d of %d elections have needed a second attempt", size, slow, seeds)
		}
	}
}

// Closed connections never depose a leader that is alive and reachable, even if messages are lost
// or late and followers restart (R21).
func TestLivingLeaderStays(t *testing.T) {
	need.Slow(t)
	w := newWorld(t, 1)
	w.timers = true
	w.delay = func(_, _ ServerID) time.Duration {
		if w.rng.IntN(100) == 0 {
			return -1
		}
		return time.Duration(w.rng.ExpFloat64() * float64(2*time.Millisecond))
	}
	w.rpcTimeout = time.Second
	ids := []ServerID{"n1", "n2", "n3", "n4", "n5"}
	w.bootstrap(ids...)
	for _, id := range ids {
		must(t, w.nodes[id].start())
	}
	leader := w.awaitLeader()
	term, lost := leader.raft.hardState.term, 0
	for end := w.now.Add(time.Duration(*leaderHours * float64(time.Hour))); w.now.Before(end); {
		w.pass(time.Duration(w.rng.Int64N(int64(2 * time.Second))))
		restarts := w.rng.IntN(10) == 0
		for _, id := range ids {
			n := w.nodes[id]
			switch {
			case n == leader || w.rng.IntN(2) == 0:
			case restarts:
				n.crash()
				w.pass(time.Duration(w.rng.Int64N(int64(time.Second))))
				must(t, n.start())
				restarts = false
			default:
				n.step(connectionsLostEvent{leader.id})
				lost++
			}
		}
		if leader.raft.leadership == nil || leader.raft.hardState.term != term {
			t.Fatalf("after %v and %d closed connections, %s is no longer the leader", w.now.Sub(simEpoch), lost, leader.id)
		}
	}
	t.Logf("%d connections were closed in %v", lost, w.now.Sub(simEpoch))
}

func TestFastFailoverLogsItsOwnPreVote(t *testing.T) {
	s := newStage(t)
	for _, line := range []string{"option prevote=on", "cluster 3", "lead n1", "crash n1", "lost n3 n1", "lost n2 n1"} {
		s.do(strings.Fields(line))
	}
	var log strings.Builder
	s.node("n2").raft.telemetry.logger = hclog.New(&hclog.LoggerOptions{Output: &log})
	s.run(nil)
	if want := "tally=2 refused=0 votesNeeded=2"; !strings.Contains(log.String(), want) {
		t.Errorf("the log lacks %q:\n%s", want, &log)
	}
}

// If a voter refuses a pre-vote because it still follows the dead leader, the candidate does not
// ask that voter again (R21). A hashicorp/raft voter would keep refusing until its own timer fires,
// and would log each refusal.
func TestLoyalVoterIsAskedOnce(t *testing.T) {
	s := newStage(t)
	for _, line := range []string{"option prevote=on", "cluster 3", "lead n1", "crash n1"} {
		s.do(strings.Fields(line))
	}
	asked := 0
	s.refuses = func(to ServerID, cmd any) bool { // The test answers in place of n3.
		if to == "n3" {
			asked++
			s.node("n2").step(preVoteAnsweredEvent{s.node("n2").raft.failureDetector.poll, "n3", 3, &RequestPreVoteResponse{Term: 2}, nil})
		}
		return to == "n3"
	}
	s.do([]string{"lost", "n2", "n1"})
	s.do([]string{"wait", "500ms", "n2"})
	if asked != 1 {
		t.Errorf("n3 was asked %d times", asked)
	}
}

// If the leader's address has changed, a follower checks at the new address whether the leader is
// alive. The old address in the configuration refuses connections, and would make the leader seem
// dead (R21).
func TestMovedLeaderIsNotGone(t *testing.T) {
	s := newStage(t)
	for _, line := range []string{"option prevote=on", "cluster 3", "crash n1"} {
		s.do(strings.Fields(line))
	}
	s.node("n1").addr = "new"
	s.do([]string{"start", "n1"})
	s.do([]string{"lead", "n1"})
	n2 := s.node("n2")
	n2.raft.outbound = deserted{n2.raft.outbound.(simOutbound), addrOf("n1")}
	s.do([]string{"lost", "n2", "n1"})
	s.do([]string{"run"})
	if r := n2.raft; r.leader.id != "n1" || r.failureDetector != nil || r.election.trustedUntil.IsZero() {
		t.Errorf("n2 has not probed n1 at its new address:\n%s", s.log.String())
	}
}

// In this test, n3 has refused n2's pre-vote request because n3 still followed the dead leader. n2
// does not ask n3 again, because n3 may run hashicorp/raft and keep refusing. As a result, n2's
// campaign will never get n3's support. When n3 later campaigns itself, n2 must not reject n3 in
// order to protect its own campaign.
func TestLoyalVoterMayCampaign(t *testing.T) {
	s := newStage(t)
	for _, line := range []string{"option prevote=on", "cluster 3", "lead n1", "crash n1", "lost n2 n1"} {
		s.do(strings.Fields(line))
	}
	s.run(nil)
	n2 := s.node("n2").raft
	failureDetector := n2.failureDetector
	if failureDetector == nil || !failureDetector.isLeaderGone {
		t.Fatal("n2 does not know that the leader is gone")
	}
	clear(failureDetector.poll.granted)
	failureDetector.backedUntil = time.Time{}
	failureDetector.loyal["n3"] = true
	q := voteRequest{from: serverRef{"n3", addrOf("n3")}, last: n2.log.last}
	if objection := failureDetector.supportOrRefuse(q, n2.log.last); objection != "" {
		t.Errorf("n3 is refused: %s", objection)
	}
}

// A voter that has already asked for pre-votes does not back another candidate until its own
// requests are answered, even if that candidate is earlier in the order. The other voters may have
// backed this voter, and would refuse the candidate (R21).
func TestVoterAwaitsItsOwnPreVotes(t *testing.T) {
	s := newStage(t)
	for _, line := range []string{"option prevote=on", "cluster 3", "lead n1", "crash n1", "lost n3 n1"} {
		s.do(strings.Fields(line))
	}
	s.run(nil)
	n3 := s.node("n3").raft
	failureDetector := n3.failureDetector
	failureDetector.ask()
	q := voteRequest{from: serverRef{"n2", addrOf("n2")}, last: n3.log.last}
	if failureDetector.supportOrRefuse(q, n3.log.last) == "" {
		t.Error("n3 backs n2 while its own requests are unanswered")
	}
}

// A pre-vote request from a server with a shorter log shows that the sender has lost its leader.
// The receiver reacts by campaigning early only if it is the former leader. Any other voter may
// just have voted for a candidate that is about to win, and an early campaign would depose that
// winner (R21).
func TestOnlyAFormerLeaderHurries(t *testing.T) {
	s := newStage(t)
	for _, line := range []string{"cluster 3", "lead n1"} {
		s.do(strings.Fields(line))
	}
	for id, want := range map[string]bool{"n1": true, "n2": false} {
		n := s.node(id)
		n.crash()
		must(t, n.start())
		due := n.raft.election.at
		n.raft.campaignIfFormerLeader(voteRequest{last: entryID{1, 1}})
		if hurries := n.raft.election.at.Before(due); hurries != want {
			t.Errorf("%s campaigns early: %t", id, hurries)
		}
	}
}

// Only a leader that was suspected, and has then proved alive, is trusted.
func TestSuspicionEnds(t *testing.T) {
	for name, tt := range map[string]struct {
		isSuspected, isTrusted bool
		request                string
	}{
		"the leader is heard":             {false, false, "deliver n1 n2 beat term=2"},
		"a suspected leader is heard":     {true, true, "deliver n1 n2 beat term=2"},
		"a leader of a new term is heard": {true, false, "deliver n3 n2 beat term=3"},
	} {
		s := staged(t, "cluster 3")
		n := s.node("n2").raft
		if tt.isSuspected {
			n.failureDetector = &failureDetector{env: &n.environment, askAt: n.now.Add(time.Hour)}
		}
		if s.perform(tt.request); n.failureDetector != nil || n.election.maySuspect() == tt.isTrusted {
			t.Errorf("%s: the failure detector is %v, and the leader is trusted until %v", name, n.failureDetector, n.election.trustedUntil)
		}
	}
}
