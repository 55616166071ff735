package raft

import (
	"testing"
	"time"
)

// The node has just become a follower, with a timeout of 1.5s.
func TestElectionTimerRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		e, role, leader := &electionTimer{stepInputs: in}, Follower, serverRef{id: "b"}
		e.changeRole(Candidate, Follower)
		return phrases{
			"follow":                             func() { e.changeRole(role, Follower); role = Follower },
			"campaign":                           func() { e.changeRole(role, Candidate); role = Candidate; e.awaitVotes() },
			"begin to campaign":                  func() { e.changeRole(role, Candidate) },
			"lose after _":                       func(d time.Duration) { e.loseElection(in.now.Add(-d)) },
			"find a leader":                      func() { e.changeLeader(serverRef{}, leader, false) },
			"lose the leader":                    func() { e.changeLeader(leader, serverRef{}, false) },
			"hear the leader":                    e.hearLeader,
			"write a vote in _":                  e.measureVoteWrite,
			"obtain a vote in _":                 e.measureVoteAnswer,
			"grant a pre-vote for _":             e.postponeOwnCampaign,
			"defer by _":                         e.deferCampaign,
			"step aside in _":                    e.stepAside,
			"hurry after _":                      e.campaignEarly,
			"trust the leader":                   e.trustLeader,
			"may suspect":                        e.maySuspect,
			"lost within _":                      e.hasLostLeaderWithin,
			"overdue if paused _ and promised _": e.overdueAt,
			"timeout":                            func() time.Time { return e.at },
		}
	}, []rule{
		{"a follower keeps its timer in a new term", "timeout = 1.5s; wait 1s; follow; timeout = 500ms"},
		{"a candidate has a timeout before its requests are sent", "wait 1s; begin to campaign; timeout = 1.5s"},
		{"a former candidate starts a new one", "campaign; wait 1s; follow; timeout = 1.5s"},
		{"the timeout runs from the last contact, without the host's pauses",
			"hear the leader; wait 1s; overdue if paused 2s and promised 0s = 2.5s"},
		{"the timeout does not end during a lease promise", "hear the leader; overdue if paused 0s and promised 4s = 4s"},
		{"an election lasts at least an ElectionTimeout", "write a vote in 100ms; campaign; timeout = 1.5s"},
		{"an election lasts at least three vote latencies", "obtain a vote in 1s; obtain a vote in 1ms; campaign; timeout = 4.5s"},
		{"that minimum is five ElectionTimeouts at most", "write a vote in 1m; campaign; timeout = 7.5s"},
		{"a fast write at most halves the latency", "write a vote in 2s; write a vote in 1ms; campaign; timeout = 4.5s"},
		{"a granted pre-vote postpones the campaign once for each term",
			`write a vote in 1s; grant a pre-vote for 5; timeout = 3s; wait 1s; grant a pre-vote for 5;
			timeout = 2s; grant a pre-vote for 6; timeout = 3s`},
		{"it never brings the campaign forward", "write a vote in 1ms; grant a pre-vote for 5; timeout = 1.5s"},
		{"a lost election is retried early, with a pause that doubles until there is a leader",
			`campaign; lose after 40ms; timeout = 150ms; campaign; lose after 40ms; timeout = 300ms;
			find a leader; campaign; lose after 40ms; timeout = 150ms`},
		{"a lost election never postpones the retry", "campaign; lose after 1s; timeout = 1.5s"},
		{"a node lets others go first once for each lost leader",
			"defer by 0s = true; timeout = 1s; defer by 0s = false; hear the leader; defer by 4s = true; timeout = 4s"},
		{"a former leader campaigns early", "hear the leader; hurry after 5; timeout = 10ms; overdue if paused 0s and promised 0s = 0s"},
		{"one that has stepped aside lets the others' timeouts end first", "step aside in 5; hurry after 5; timeout = 3.5s"},
		{"a leader that proves alive is trusted for a HeartbeatTimeout",
			"hear the leader; may suspect = true; trust the leader; wait 999ms; may suspect = false; wait 1ms; may suspect = true"},
		{"a new term ends the trust", "trust the leader; follow; may suspect = true"},
		{"only a known leader can be lost",
			"find a leader; lost within 1s = false; lose the leader; lost within 1s = true; wait 1s; lost within 1s = false"},
	})
}
