package raft

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"math"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

// This file tests elections: campaigns, votes and the election timer.

// A vote counts only for the campaign that requested it, not for a later one.
func TestVoteOfAnEarlierCampaign(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "3"})
	s.connect([]string{"cut", "n1"})
	n := s.node("n1")
	startCampaign := func() *campaign {
		s.now = s.now.Add(5 * time.Second)
		s.timeout(n)
		s.run(nil)
		return n.raft.campaign
	}
	first := startCampaign()
	term := n.raft.hardState.term
	if second := startCampaign(); second == first || n.raft.hardState.term != term+1 {
		t.Fatalf("bad setup: no new campaign has begun, or its term %d does not follow %d", n.raft.hardState.term, term)
	}
	n.step(voteAnsweredEvent{first, "n2", &RequestVoteResponse{Term: term, Granted: true}, nil})
	if n.raft.state != Candidate {
		t.Fatalf("the node became %v of term %d by a vote of term %d", n.raft.state, n.raft.hardState.term, term)
	}
	if n.raft.campaign.granted["n2"] {
		t.Error("the vote counts in the later campaign")
	}
}

// The election timeout starts when the vote requests are sent. Otherwise a candidate whose disk
// needs longer than the timeout to store its own vote could never win.
func TestElectionTimeoutBeginsWithTheRequests(t *testing.T) {
	s := newStage(t)
	do := func(args ...string) { s.do(args) }
	do("cluster", "3")
	do("cut", "n1")
	do("hold", "n1")
	s.now = s.now.Add(10 * time.Second)
	n1 := s.node("n1")
	s.timeout(n1)
	s.now = s.now.Add(1900 * time.Millisecond)
	do("release", "n1")
	if left := n1.raft.election.at.Sub(s.now); n1.raft.state != Candidate || left < n1.raft.conf().ElectionTimeout {
		t.Errorf("the node is %v and its election ends in %v, want a candidate with a full ElectionTimeout", n1.raft.state, left)
	}
}

// Granting a vote updates Raft.LastContact.
func TestVoteIsContact(t *testing.T) {
	s := newStage(t)
	do := func(args ...string) { s.do(args) }
	do("cluster", "3")
	s.now = s.now.Add(5 * time.Second)
	r := s.node("n2").raft
	check := func(when string) {
		t.Helper()
		s.run(nil)
		if r.hardState.vote.id != "n1" || !r.api.LastContact().Equal(s.now) {
			t.Errorf("%s: voted for %q, last contact %v before", when, r.hardState.vote.id, s.now.Sub(r.api.LastContact()))
		}
	}
	do("hold", "n2")
	do("deliver", "n1", "n2", "vote", "term=2", "last=1@1")
	check("asked")
	s.now = s.now.Add(100 * time.Millisecond)
	do("release", "n2")
	check("the vote is on disk")
}

// codedTransport is a transport with its own encoding of addresses in messages.
type codedTransport struct{ Transport }

func (codedTransport) DecodePeer(b []byte) ServerAddress {
	addr, ok := strings.CutPrefix(string(b), "coded:")
	if !ok {
		panic("not an address: " + string(b))
	}
	return ServerAddress(addr)
}

// A sender's address is decoded by the transport's DecodePeer, because followers report the
// leader's address and callers connect to it.
func TestSender(t *testing.T) {
	r := &shared{trans: codedTransport{}}
	for _, tt := range []struct{ addr, legacy, want string }{
		{"coded:here", "coded:there", "here"},
		{"", "coded:there", "there"},
		{"", "", ""},
	} {
		got := r.sender(RPCHeader{ID: []byte("a"), Addr: []byte(tt.addr)}, []byte(tt.legacy))
		if want := (serverRef{"a", ServerAddress(tt.want)}); got != want {
			t.Errorf("address %q and %q: got %+v, want %+v", tt.addr, tt.legacy, got, want)
		}
	}
}

// A leader that crashes after appending its own removal still campaigns, without counting its own
// vote. Its log may be the only one that can win an election (§4.2.2 of the Raft dissertation).
func TestLeaderThatRemovesItselfStillCampaigns(t *testing.T) {
	s := newStage(t)
	do := func(args ...string) { s.do(args) }
	do("cluster", "2")
	do("lead", "n1")
	n1 := s.node("n1")
	n1.apply("x")
	s.run(nil)
	do("cut", "n1")
	n1.change(RemoveServer, "n1", 0)
	s.run(nil)
	n1.crash()
	must(t, n1.start())
	do("heal")
	for range 100 {
		s.now = s.now.Add(1e9)
		for _, id := range s.ids {
			s.timeout(s.nodes[id])
			s.run(nil)
			if n := s.nodes[id]; n.raft != nil && n.raft.state == Leader {
				return
			}
		}
	}
	t.Error("no leader was elected in a hundred elections")
}

// A server whose version lacks pre-vote closes the connection when it gets a pre-vote request.
// Candidates count the closed connection as a granted pre-vote, unless they know that the server
// supports pre-vote. If such a server later requests votes without a pre-vote round, it must have
// been downgraded. Candidates must then go back to counting its closed connections as granted
// pre-votes. Otherwise a candidate that needs the server's vote could never win.
func TestServerForgetsPreVote(t *testing.T) {
	for _, tt := range []struct {
		name   string
		events []string // messages from n2
		want   bool     // whether a closed connection should count as a granted pre-vote
	}{
		{"nothing is known of it", nil, true},
		{"it asks", []string{"prevote term=5 last=1@1"}, false},
		{"it asks, then campaigns", []string{"prevote term=5 last=1@1", "vote term=5 last=1@1"}, false},
		{"it campaigns without asking", []string{"prevote term=5 last=1@1", "vote term=6 last=1@1"}, true},
		{"it campaigns without asking, then asks", []string{"prevote term=5 last=1@1", "vote term=6 last=1@1", "prevote term=7 last=1@1"}, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newStage(t)
			s.do([]string{"option", "prevote=on"})
			s.do([]string{"cluster", "3"})
			for _, e := range tt.events {
				s.deliver("n2", "n1", strings.Fields(e))
				s.run(nil)
			}
			r := s.node("n1").raft
			if got := r.preVoteUsers.isPreVoteUnknown(preVoteAnsweredEvent{from: "n2", err: errHangsUpOnPreVote}); got != tt.want {
				t.Errorf("a closed connection counts as a grant: %v, want %v", got, tt.want)
			}
		})
	}
}

// A server that has answered a pre-vote request is known to support pre-vote.
func TestAnswerShowsPreVote(t *testing.T) {
	s := newStage(t)
	s.do([]string{"option", "prevote=on"})
	s.do([]string{"cluster", "3"})
	s.timeout(s.node("n1"))
	s.run(nil)
	if r := s.node("n1").raft; r.preVoteUsers.isPreVoteUnknown(preVoteAnsweredEvent{from: "n2", err: errHangsUpOnPreVote}) {
		t.Error("n2 has answered a pre-vote, but counts as a server without pre-vote")
	}
}

// A message with an absurdly high term does not raise a node's term so far that the term could
// overflow (R17).
func TestTermOverflow(t *testing.T) {
	for _, msg := range [][]string{
		{"beat", "term=18446744073709551615"},
		{"vote", "term=18446744073709551615", "last=9@9"},
	} {
		t.Run(msg[0], func(t *testing.T) {
			s := newStage(t)
			s.do([]string{"cluster", "3"})
			defer func() {
				if e := recover(); e != nil {
					t.Errorf("a peer's message crashed the node: %v", e)
				}
			}()
			s.do(append([]string{"deliver", "n2", "n1"}, msg...))
			s.run(nil)
			s.now = s.now.Add(1e11)
			s.timeout(s.node("n1"))
			s.run(nil)
			if term := s.node("n1").raft.hardState.term; term > math.MaxUint64/2 {
				t.Errorf("the node adopted the absurd term %d", term)
			}
		})
	}
}

// replaceDeadLeader kills a cluster's leader, and returns how much time and how many terms it takes
// to elect the next one.
func replaceDeadLeader(t *testing.T, size int, seed uint64) (took time.Duration, terms uint64) {
	w := newWorld(t, seed)
	upTo := func(d time.Duration) time.Duration { return time.Duration(w.rng.Int64N(int64(d))) }
	w.timers = true
	w.delay = func(_, _ ServerID) time.Duration { return 50*time.Microsecond + upTo(2*time.Millisecond) }
	w.ordered = func(_, _ ServerID) bool { return true }
	w.diskTime = func(ServerID) time.Duration { return time.Millisecond + upTo(time.Millisecond) }
	var ids []ServerID
	for i := range size {
		ids = append(ids, ServerID(fmt.Sprintf("n%d", i+1)))
	}
	w.bootstrap(ids...)
	for _, id := range ids {
		must(t, w.nodes[id].start())
	}
	first := w.awaitLeader()
	for _, cmd := range []string{"x", "y"} {
		for _, id := range ids {
			w.cut[link{first.id, id}] = w.rng.IntN(2) == 0
		}
		first.applyAll(cmd)
		w.pass(10 * time.Millisecond)
	}
	clear(w.cut)
	term, died := first.raft.hardState.term, w.now
	first.crash()
	for _, id := range ids {
		if n := w.nodes[id]; n != first {
			n.raft.outbound = &staleConnection{simOutbound: n.raft.outbound.(simOutbound), to: first.id, hasEnded: w.rng.IntN(2) == 0}
			busy := 10 * time.Millisecond * time.Duration(w.rng.IntN(2))
			w.in(2*time.Millisecond+busy+upTo(2*time.Millisecond), func() { n.step(connectionsLostEvent{first.id}) })
		}
	}
	next := w.awaitLeader()
	return w.now.Sub(died), next.raft.hardState.term - term
}

var leaderHours = flag.Float64("leader.hours", 0.1, "how many hours of its time TestLivingLeaderStays takes")

// awaitLeader lets time pass until there is a leader that has committed an entry of its term.
func (w *world) awaitLeader() *simNode {
	for {
		for _, id := range w.ids {
			if n := w.nodes[id]; n.raft != nil && n.raft.leadership != nil && n.raft.commit >= n.raft.leadership.firstIndexOfTerm {
				return n
			}
		}
		w.tick()
	}
}

// captureLog returns a buffer that collects the log lines, at the given level or above, of all
// nodes that start from now on.
func (w *world) captureLog(level hclog.Level) *strings.Builder {
	log, conf := new(strings.Builder), w.conf
	w.conf = func(id ServerID) *Config {
		c := conf(id)
		c.Logger = hclog.New(&hclog.LoggerOptions{Output: log, Level: level})
		return c
	}
	return log
}

func (w *world) pass(d time.Duration) {
	for end := w.now.Add(d); w.now.Before(end); {
		w.tick()
	}
}

// deserted wraps a node's simulated network so that pre-vote requests to addr fail with "connection
// refused".
type deserted struct {
	simOutbound
	addr ServerAddress
}

func (o deserted) preVote(to Server, req *RequestPreVoteRequest, c *campaign) {
	if to.Address != o.addr {
		o.simOutbound.preVote(to, req, c)
		return
	}
	o.n.w.in(0, func() { o.n.step(preVoteAnsweredEvent{c, to.ID, req.Term, nil, syscall.ECONNREFUSED}) })
}

// staleConnection wraps a node's simulated network. If hasEnded is set, the next pre-vote request
// to the given server fails with "connection reset".
type staleConnection struct {
	simOutbound
	to       ServerID
	hasEnded bool
}

func (o *staleConnection) preVote(to Server, req *RequestPreVoteRequest, c *campaign) {
	if to.ID != o.to || !o.hasEnded {
		o.simOutbound.preVote(to, req, c)
		return
	}
	o.hasEnded = false
	o.n.w.in(0, func() { o.n.step(preVoteAnsweredEvent{c, to.ID, req.Term, nil, syscall.ECONNRESET}) })
}

// Rejecting a candidate with a shorter log does not delay the voter's own campaign.
func TestRefusedVoteDelaysNoCampaign(t *testing.T) {
	s := newStage(t)
	for _, line := range []string{"cluster 3", "lead n1", "crash n1"} {
		s.do(strings.Fields(line))
	}
	s.now = s.now.Add(1500 * time.Millisecond)
	r := s.node("n2").raft
	due := r.election.at
	for _, term := range []string{"term=3", "term=4", "term=5"} {
		s.do([]string{"deliver", "n3", "n2", "vote", term, "last=1@1"})
		s.run(nil)
		s.now = s.now.Add(50 * time.Millisecond)
	}
	if r.hardState.term != 5 || !r.election.at.Equal(due) {
		t.Errorf("the voter is in term %d and its campaign was delayed by %v, want term 5 and no delay", r.hardState.term, r.election.at.Sub(due))
	}
}

// A cluster keeps its leader even if a round trip takes longer than LeaderLeaseTimeout. If a round
// trip also exceeds the other timeouts, every leader soon loses its leadership. A log message then
// names the timeouts that are too short.
func TestDistantServers(t *testing.T) {
	for way, lasts := range map[time.Duration]bool{300 * time.Millisecond: true, 700 * time.Millisecond: false, 1500 * time.Millisecond: false} {
		w := newWorld(t, 1)
		w.timers = true
		w.delay = func(_, _ ServerID) time.Duration { return way }
		log := w.captureLog(hclog.Info)
		w.bootstrap("n1", "n2", "n3")
		for _, id := range w.ids {
			must(t, w.nodes[id].start())
		}
		leads := func() *leadership {
			return cmp.Or(w.nodes["n1"].raft.leadership, w.nodes["n2"].raft.leadership, w.nodes["n3"].raft.leadership)
		}
		w.pass(time.Minute)
		l := leads()
		w.pass(time.Minute)
		if hasLasted := l != nil && leads() == l; hasLasted != lasts {
			t.Errorf("%v one way: has a leader lasted for a minute: %t", way, hasLasted)
		}
		if says := strings.Contains(log.String(), "LeaderLeaseTimeout"); says == lasts {
			t.Errorf("%v one way: does the log name the settings: %t", way, says)
		}
	}
}

// A server may get an endless series of pre-vote requests that never lead to an election. Such
// requests come from a member whose address has changed, or from a candidate that receives no
// answers. The whole series delays the server's own campaign only once (R34).
func TestEndlessPreVotesDoNotPreventAnElection(t *testing.T) {
	w := newWorld(t, 1)
	w.timers = true
	w.bootstrap("n1", "n2", "n3")
	n1, n2 := w.nodes["n1"], w.nodes["n2"]
	must(t, errors.Join(n1.start(), n2.start()))
	var ask func()
	ask = func() {
		for _, n := range []*simNode{n1, n2} {
			req := n.raft.preVoteRequest(n.raft.hardState.term + 1)
			req.ID, req.Addr = []byte("n3"), []byte(w.nodes["n3"].addr)
			n.receive(req, nil, func(any, error) {})
		}
		w.in(500*time.Millisecond, ask)
	}
	n1.raft.election.voteDuration, n2.raft.election.voteDuration = time.Second, time.Second
	for ask(); n1.raft.state != Leader && n2.raft.state != Leader; w.tick() {
		if w.now.Sub(simEpoch) > 10*time.Second {
			t.Fatal("two of three servers elect no leader")
		}
	}
}

// A voter picks a new random election timeout each time it votes. This matters when a candidate
// receives no answers and keeps requesting votes. Even if all voters began with long timeouts, one
// of them soon picks a shorter timeout than the candidate's, and campaigns first.
func TestVoteDrawsANewTimeout(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "3"})
	s.now = s.now.Add(5 * time.Second)
	voter := s.node("n2")
	longest := 2 * voter.raft.conf().HeartbeatTimeout
	voter.raft.election.timeout = longest
	s.timeout(s.node("n1"))
	s.run(nil)
	if r := voter.raft; r.hardState.vote.id != "n1" || r.election.timeout == longest {
		t.Errorf("n2 has voted for %q, and its timeout is %v", r.hardState.vote.id, r.election.timeout)
	}
}

func TestVoterCampaignsOnlyOnceAdmitted(t *testing.T) {
	s := staged(t, "cluster 3").perform("cut n2")
	s.node("n2").raft.admission.Store(&admission{Number: 1, Since: 7})
	s.expect("n2 Follower  term=2", "timeout n2", "status n2")
	s.node("n2").raft.admission.Store(nil)
	s.expect("n2 Candidate term=3", "timeout n2", "status n2")
}

func TestCandidateWithHungDiskGivesUp(t *testing.T) {
	s := newStage(t).perform("cluster 3", "hold n1")
	s.expect("n1 Candidate term=2", "timeout n1", "wait 3s n1", "status n1")
	s.expect("n1 Follower  term=2", "wait 10s n1", "status n1")
}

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
