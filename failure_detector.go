package raft

import (
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/dial"
)

// This file is what a follower does when the last connection from its leader has ended, as those of a
// process do that has died: it asks at once whether the leader still leads, instead of waiting until
// that has been silent for too long (R21).
//
// A broken connection proves nothing, so the follower stays one that knows its leader until the leader's
// address refuses connections, or the server there says that it does not lead. Only then does it vote and
// stand as if there were no leader. All followers notice in the same instant. So that they do not split the
// votes they ask for them in turn, by their IDs, and each backs one candidate at a time.

// connectionsLostEvent is the event of a server whose last connection to this one has ended.
type connectionsLostEvent struct{ from ServerID }

// suspicion is the doubt of a follower whether its leader still leads. Without an answer it ends when
// the leader has been silent for so long that the election timer takes over.
type failureDetector struct {
	*environment
	candidacy
	election *electionTimer // that ends the suspicion

	leader serverRef // that is doubted
	term   uint64    // in which it has led: whatever changes the term ends the suspicion
	since  time.Time
	bound  time.Time // by a promise, until then this node can neither stand nor vote (R20)

	// addresses are those of the leader that have not refused connections. There are two if it has moved since
	// the configuration was written, or if one is a name.
	addresses []ServerAddress

	// poll is the pre-vote that the leader is asked for first, and then the other voters. It is
	// repeated, after longer and longer waits.
	poll  *campaign
	askAt time.Time
	wait  time.Duration

	// unanswered are the first questions to the voters that have not been answered. Until they are, or it is time to
	// ask again, this node may be about to stand.
	unanswered int

	gone         bool      // the leader does not lead any more
	hasDrawbacks bool      // this node lets others stand first
	yieldsUntil  time.Time // until then it backs anybody with its log

	// loyal are voters of hashicorp/raft that still follow the leader. They do so until their own timers fire,
	// and log a warning each time that they are asked.
	loyal map[ServerID]bool

	// The question of another voter that this one would vote for. Until backedUntil nobody else is backed
	// whose log is no better: that voter may have counted this one already.
	backed      voteQuestion
	backedUntil time.Time
}

// candidacy is what a suspicion may ask of its node. To stand is up to the campaign.
type candidacy interface {
	mayCampaign() bool
	otherVoters() []Server
	newCampaign(pre bool) *campaign
	question(term uint64) *RequestPreVoteRequest
}

const (
	firstQuestionWait = 10 * time.Millisecond
	lastQuestionWait  = 100 * time.Millisecond

	// backedFor is how long a voter is backed. It stands within that time, if the others back it, too.
	backedFor = 100 * time.Millisecond
)

// suspectLeader begins to doubt a leader that has no connection to this follower any more.
func (n *node) suspectLeader(from ServerID) {
	c, e := n.conf(), &n.election
	if c.FastFailoverDisabled || c.PreVoteDisabled || n.preVoter == nil || !n.isVoter() ||
		from != n.leader.id || from == "" || e.failureDetector != nil || n.now.Before(e.trustedUntil) {
		return
	}
	n.logger.Debug("no connection from the leader is left, asking whether it still leads", "leader", n.leader.id)
	e.failureDetector = &failureDetector{
		environment: &n.environment, candidacy: n, election: e,
		leader: n.leader, term: n.hard.term, since: n.now, bound: n.promised.until,
		addresses: addressesOf(n.leader, n.configs.latest().config, n.localAddr), poll: n.newCampaign(true), wait: firstQuestionWait,
		loyal: map[ServerID]bool{}, hasDrawbacks: n.writer.drawbacks(c, n.now) != 0,
	}
	e.failureDetector.ask()
}

// addressesOf returns where a leader may be reached: at its address in the configuration, if it is still
// there, and at the one that it names itself. That is everybody's own where all bind to the same one, like ":7000".
func addressesOf(leader serverRef, c Configuration, own ServerAddress) []ServerAddress {
	s, ok := c.find(leader.id)
	if !ok || s.Address == leader.addr {
		return []ServerAddress{leader.addr}
	}
	if leader.addr == own {
		return []ServerAddress{s.Address}
	}
	return []ServerAddress{s.Address, leader.addr}
}

// trustLeader ends a suspicion because the leader lives. The next one does not begin before until: where each
// request has a connection of its own, the last one ends all the time.
func (t *electionTimer) trustLeader(until time.Time) {
	if t.failureDetector != nil {
		t.failureDetector, t.trustedUntil = nil, until
	}
}

// check asks again when that is due.
func (s *failureDetector) check() {
	if s != nil && !s.now.Before(s.askAt) {
		s.ask()
	}
}

// ask asks the leader whether it leads, and once it does not, the voters whether they would vote for this
// node.
func (s *failureDetector) ask() {
	if s.now.Sub(s.since) > s.conf().HeartbeatTimeout {
		s.election.failureDetector = nil
		return
	}
	if s.now.Before(s.bound) {
		s.askAt = s.bound
		return
	}
	isFirst := s.wait == firstQuestionWait
	s.askAt = s.now.Add(s.wait)
	s.wait = min(2*s.wait, lastQuestionWait)
	req := s.question(s.term + 1)
	req.LeaderLost = true
	if !s.gone {
		s.out.preVote(Server{ID: s.leader.id, Address: s.addresses[0]}, req, s.poll)
		return
	}
	if !s.mayCampaign() || s.campaignIfBacked() { // who may not stand may still vote
		return
	}
	s.unanswered = 0
	for _, o := range s.otherVoters() {
		if !s.poll.granted[o.ID] && !s.loyal[o.ID] && o.ID != s.leader.id {
			s.out.preVote(o, req, s.poll)
			if isFirst {
				s.unanswered++
			}
		}
	}
}

// hear counts an answer, or the lack of one. Only a vote that was promised in so many words counts:
// whatever accepts connections in a dead server's place says nothing.
func (s *failureDetector) hear(e preVoteAnsweredEvent) {
	if s == nil || e.campaign != s.poll {
		return
	}
	granted := e.err == nil && e.resp.Granted
	if granted && slices.ContainsFunc(s.otherVoters(), func(o Server) bool { return o.ID == e.from }) {
		s.poll.granted[e.from] = true
	}
	if !s.gone && e.from == s.leader.id {
		refused := dial.IsRefused(e.err)
		switch {
		case refused && len(s.addresses) > 1:
			s.addresses = s.addresses[1:]
			s.poll = s.newCampaign(true) // a second refusal by the same address says nothing of the next
			s.ask()
		case granted || e.err == nil && e.resp.NotLeading || refused:
			s.logger.Info("the leader is gone", "leader", s.leader.id)
			s.gone, s.wait = true, firstQuestionWait
			s.yieldsUntil = s.now
			if s.hasDrawbacks {
				s.yieldsUntil = s.now.Add(lastQuestionWait)
			}
			s.askAt = s.yieldsUntil.Add(s.turn())
			s.check()
		case e.err == nil:
			s.election.trustLeader(s.now.Add(s.conf().HeartbeatTimeout))
		case s.wait == 2*firstQuestionWait:
			s.ask() // the first question may have gone over a connection that had ended, too
		}
		return
	}
	s.unanswered--
	if e.err == nil && !granted && !e.resp.NotLeading {
		s.loyal[e.from] = true
	}
	if s.gone && s.mayCampaign() {
		s.campaignIfBacked()
	}
}

// turn is how long this node leaves the election to the voters before it, which have lower IDs.
func (s *failureDetector) turn() time.Duration {
	var wait time.Duration
	for _, o := range s.otherVoters() {
		if o.ID < s.localID && o.ID != s.leader.id {
			wait += firstQuestionWait
		}
	}
	return wait
}

// campaignIfBacked stands for election if a majority of the voters would vote for this node, itself among
// them, and reports whether it does.
func (s *failureDetector) campaignIfBacked() bool {
	if s.now.Before(s.backedUntil) || len(s.poll.granted)+1 < s.poll.needed {
		return false
	}
	s.poll.winPreVote()
	return true
}

// objection says why this voter, which would vote for a candidate, does not tell it so: it backs another
// one, or stands itself. It is empty if the candidate is backed. last is the last entry here.
func (s *failureDetector) objection(q voteQuestion, last entryID) string {
	switch {
	case s == nil || !s.gone:
		return ""
	case s.now.Before(s.backedUntil):
		if !s.backed.from.is(q.from) && s.backed.last.atLeast(q.last) {
			return "we back another candidate"
		}
	case q.last == last && !s.loyal[q.from.id] && (s.localID < q.from.id || s.unanswered > 0) && !s.now.Before(s.yieldsUntil) && s.mayCampaign():
		return "we stand ourselves"
	}
	s.backed, s.backedUntil = q, s.now.Add(backedFor)
	s.askAt, s.wait = s.backedUntil, firstQuestionWait
	clear(s.poll.granted)
	s.unanswered = 0
	return ""
}

// answerLost makes a leader that was restarted, or has stepped down, stand soon if a server which has lost it
// asks for its vote with a shorter log: that one can't have it, and the others are ready to vote. Nobody else
// hurries: whom it has voted for may be about to lead.
func (n *node) answerLost(q voteQuestion) {
	hasLed := n.state == Follower && n.leader == (serverRef{}) && n.hard.vote.is(serverRef{n.localID, n.localAddr})
	soon := n.now.Add(firstQuestionWait)
	if hasLed && !q.last.atLeast(n.log.last) && soon.Before(n.election.at) {
		n.election.heard, n.election.at = time.Time{}, soon
	}
}
