package raft

import (
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/dial"
)

// This file implements fast failover. When a process dies its connections close, so followers
// can detect a dead leader long before the heartbeat timeout.
//
// R21: When the other side closes a follower's last connection from its leader, the follower at
// once asks the leader whether it still leads, and changes nothing else. Silence and closed
// connections prove nothing. The leader is gone only if its addresses (the configured one and the
// one that it advertises) refuse connections, or if the server there responds that it does not
// lead. Only then does the follower act as if it had no leader: it grants votes, and campaigns if a
// quorum grants it a pre-vote. Lease promises (R20) hold whatever happens to connections.
//
// All followers notice at the same moment. To avoid a split vote:
//   - voters request pre-votes in the order of their IDs, 10 ms apart;
//   - among voters with equal logs, the one with the lowest ID campaigns;
//   - a voter that has granted a pre-vote grants no other for 100 ms, except to a candidate with a
//     newer log.
//
// A candidate that a majority has rejected retries before its ElectionTimeout, with a growing
// delay.
//
// A write that a follower was forwarding waits up to an ElectionTimeout more if the dead leader's
// address does not refuse connections promptly, or if the errors of a custom Forward don't match
// syscall.ECONNREFUSED. If a living leader's proxy refuses connections until another is elected,
// such a write ends with an unknown outcome. If nobody writes, and a follower restarts between two
// heartbeats, its first read can wait for a HeartbeatTimeout.

// connectionsLostEvent reports that the last connection from another server to this one has closed.
type connectionsLostEvent struct{ from ServerID }

// failureDetector probes whether a follower's leader is still alive, and runs a pre-vote if it is
// not. It gives up after a HeartbeatTimeout, when the normal election timer takes over.
type failureDetector struct {
	env *environment
	candidacy

	leader        serverRef // the leader being probed
	term          uint64    // the leader's term; any term change ends the detector
	since         time.Time
	promisedUntil time.Time // a lease promise forbids campaigning and voting until this time (R20)

	// addresses lists the leader's addresses that have not yet refused a connection. There are two
	// if the leader advertises another address than the configured one, because it has moved or one
	// is a host name.
	addresses []ServerAddress

	// poll tallies the responses to this node's pre-vote request. The request goes first to the
	// leader, as a probe, and then to the other voters. It is repeated with exponential backoff.
	poll  *campaign
	askAt time.Time
	wait  time.Duration

	// unanswered counts the pre-vote requests of the first round that are still in flight. While
	// the count is positive, this node may be about to campaign. The next round of requests resets
	// the count.
	unanswered int

	isLeaderGone bool // the leader is confirmed dead or deposed

	// hasDrawbacks is true if this node would make a poor leader, and lets others campaign first.
	hasDrawbacks bool

	// Until supportsOthersUntil, this node supports any candidate with an equal log.
	supportsOthersUntil time.Time

	// loyal is the set of hashicorp/raft voters that still follow the old leader. They are not
	// asked again, because until their own election timers fire they reject every request and log a
	// warning for each.
	loyal map[ServerID]bool

	// backed is the last pre-vote request that this node granted. Until backedUntil, this node
	// grants another candidate's pre-vote only if that candidate has a newer log, because the first
	// candidate may already have counted the grant.
	backed      voteRequest
	backedUntil time.Time
}

// candidacy is the subset of the node's methods that the failure detector needs.
type candidacy interface {
	checkEligibility() bool
	otherVoters() []Server
	newCampaign(pre bool) *campaign
	preVoteRequest(term uint64) *RequestPreVoteRequest
	endSuspicion(isLeaderAlive bool)
}

const (
	firstQuestionWait = 10 * time.Millisecond
	lastQuestionWait  = 100 * time.Millisecond

	// backedFor is how long a granted pre-vote excludes other candidates. A candidate with a quorum
	// starts its election within that time.
	backedFor = 100 * time.Millisecond
)

// suspectLeader starts the failure detector if the server whose connections have closed is this
// follower's leader.
func (n *node) suspectLeader(from ServerID) {
	c := n.conf()
	isEnabled := !c.FastFailoverDisabled && !c.PreVoteDisabled && n.preVoter != nil // the probes are pre-votes
	isLeader := from == n.leader.id && from != ""
	if !isEnabled || !n.isVoter() || !isLeader || n.failureDetector != nil || !n.election.maySuspect() {
		return
	}
	n.logger.Debug("no connection from the leader is left, asking whether it still leads", "leader", n.leader.id)
	n.failureDetector = &failureDetector{
		env: &n.environment, candidacy: n,
		leader: n.leader, term: n.hardState.term, since: n.now, promisedUntil: n.leasePromise.until,
		addresses: addressesOf(n.leader, n.configs.latest().config, n.localAddr), poll: n.newCampaign(true), wait: firstQuestionWait,
		loyal: map[ServerID]bool{}, hasDrawbacks: n.shouldDelayCampaign(),
	}
	n.failureDetector.ask()
}

// endSuspicion stops the failure detector, if it runs.
func (n *node) endSuspicion(isLeaderAlive bool) {
	if n.failureDetector != nil && isLeaderAlive {
		n.election.trustLeader()
	}
	n.failureDetector = nil
}

func (n *node) isLeaderGone() bool { return n.failureDetector != nil && n.failureDetector.isLeaderGone }

// describeSilence returns the text that tells operators why a follower has given up on its leader.
func (n *node) describeSilence() string {
	if n.isLeaderGone() {
		return fmt.Sprintf("%s exited or stopped leading", n.leader)
	}
	return fmt.Sprintf("no contact with %s for %v", n.leader, n.now.Sub(n.election.heard).Round(time.Millisecond))
}

// addressesOf returns the addresses at which a leader may be: the configured address, if the leader
// is a member, and then the advertised address. The advertised address is skipped if it names no
// host, or equals this node's own.
func addressesOf(leader serverRef, c Configuration, own ServerAddress) []ServerAddress {
	s, ok := c.find(leader.id)
	if !ok || s.Address == leader.addr {
		return []ServerAddress{leader.addr}
	}
	if leader.addr == own || dial.IsOnlyBound(leader.addr, s.Address) {
		return []ServerAddress{s.Address}
	}
	return []ServerAddress{s.Address, leader.addr}
}

// deadline returns when the next probe or pre-vote is due, or the zero time if no leader is
// suspected.
func (d *failureDetector) deadline() time.Time {
	if d == nil {
		return time.Time{}
	}
	return d.askAt
}

// check sends the next probe to a suspected leader, or the next pre-vote requests, if they are due.
func (d *failureDetector) check() {
	if d != nil && !d.env.now.Before(d.askAt) {
		d.ask()
	}
}

// ask probes whether the leader still leads or, once the leader is gone, requests pre-votes from
// the other voters.
func (d *failureDetector) ask() {
	if d.env.now.Sub(d.since) > d.env.conf().HeartbeatTimeout {
		d.endSuspicion(false)
		return
	}
	if d.env.now.Before(d.promisedUntil) {
		d.askAt = d.promisedUntil
		return
	}
	isFirst := d.wait == firstQuestionWait
	d.askAt = d.env.now.Add(d.wait)
	d.wait = min(2*d.wait, lastQuestionWait)
	req := d.preVoteRequest(d.term + 1)
	req.LeaderLost = true
	if !d.isLeaderGone {
		d.env.outbound.preVote(Server{ID: d.leader.id, Address: d.addresses[0]}, req, d.poll)
		return
	}
	// A node that may not campaign keeps its detector running, so that it can vote.
	if !d.checkEligibility() || d.campaignIfBacked() {
		return
	}
	d.unanswered = 0
	for _, o := range d.otherVoters() {
		if !d.poll.granted[o.ID] && !d.loyal[o.ID] && o.ID != d.leader.id {
			d.env.outbound.preVote(o, req, d.poll)
			if isFirst {
				d.unanswered++
			}
		}
	}
}

// handleAnswer processes the result of a request by the failure detector: it decides whether the
// leader is gone, or counts a voter's pre-vote. Only an explicit grant counts, since a closed
// connection may come from a proxy in front of a dead server.
func (d *failureDetector) handleAnswer(e preVoteAnsweredEvent) {
	if d == nil || e.campaign != d.poll {
		return
	}
	d.poll.guardHearPreVote(e)
	granted := e.err == nil && e.resp.Granted
	if granted && slices.ContainsFunc(d.otherVoters(), func(o Server) bool { return o.ID == e.from }) {
		d.poll.granted[e.from] = true
	}
	if !d.isLeaderGone && e.from == d.leader.id {
		refused := dial.IsRefused(e.err)
		hasSteppedDown := e.err == nil && e.resp.NotLeading
		switch {
		case refused && len(d.addresses) > 1:
			d.addresses = d.addresses[1:]
			d.poll = d.newCampaign(true) // ignore further results from the address just dropped
			d.ask()
		case granted || hasSteppedDown || refused:
			d.env.logger.Info("the leader is gone", "leader", d.leader.id)
			d.isLeaderGone, d.wait = true, firstQuestionWait
			d.supportsOthersUntil = d.env.now
			if d.hasDrawbacks {
				d.supportsOthersUntil = d.env.now.Add(lastQuestionWait)
			}
			d.askAt = d.supportsOthersUntil.Add(d.preVoteDelay())
			d.check()
		case e.err == nil:
			d.endSuspicion(true)
		case d.wait == 2*firstQuestionWait:
			// Retry at once: the first probe may have used a pooled connection that was closed.
			d.ask()
		}
		return
	}
	d.unanswered--
	if e.err == nil && !granted && !e.resp.NotLeading {
		d.loyal[e.from] = true
	}
	if d.isLeaderGone && d.checkEligibility() {
		d.campaignIfBacked()
	}
}

// goesBefore reports whether this node should campaign itself, and not support a candidate whose
// log equals its own. The order of the voters breaks the tie, unless this node has pre-vote
// requests that are still unanswered.
func (d *failureDetector) goesBefore(candidate ServerID) bool {
	isFirst := d.precedes(d.env.localID, candidate) || d.unanswered > 0
	return isFirst && !d.loyal[candidate] && !d.env.now.Before(d.supportsOthersUntil)
}

// precedes reports whether the voter a campaigns before the voter b.
func (d *failureDetector) precedes(a, b ServerID) bool {
	return compareServers(d.env.conf().Group, a, b) < 0
}

// preVoteDelay returns how long this node waits, after its leader has died, before it requests
// pre-votes. Voters go in a fixed order to avoid a split vote.
func (d *failureDetector) preVoteDelay() time.Duration {
	var wait time.Duration
	for _, o := range d.otherVoters() {
		if d.precedes(o.ID, d.env.localID) && o.ID != d.leader.id {
			wait += firstQuestionWait
		}
	}
	return wait
}

// campaignIfBacked starts an election if a quorum, including this node, has granted the pre-vote.
// It reports whether it did.
func (d *failureDetector) campaignIfBacked() bool {
	if !d.env.now.Before(d.backedUntil) {
		d.poll.tally(d.env.localID)
	}
	return d.poll.node.state != Follower
}

// supportOrRefuse decides on an otherwise acceptable pre-vote. It returns the reason to reject it
// if this node supports another candidate, or is about to campaign itself. Otherwise it records its
// support for the candidate and returns "". last is this node's last log entry.
func (d *failureDetector) supportOrRefuse(q voteRequest, last entryID) string {
	switch {
	case d == nil || !d.isLeaderGone:
		return ""
	case d.env.now.Before(d.backedUntil):
		if !d.backed.from.is(q.from) && d.backed.last.atLeast(q.last) {
			return "we back another candidate"
		}
	case q.last == last && d.goesBefore(q.from.id) && d.checkEligibility():
		return "we stand ourselves"
	}
	d.backed, d.backedUntil = q, d.env.now.Add(backedFor)
	d.askAt, d.wait = d.backedUntil, firstQuestionWait
	clear(d.poll.granted)
	d.unanswered = 0
	return ""
}

// campaignIfFormerLeader handles a pre-vote request from a follower that has lost its leader. This
// node campaigns early if it was that leader, before a restart or a step-down, and has the newer
// log. In that case it will not vote for the follower, and the other voters are ready to vote. Any
// other node waits for its timer, since the candidate that it voted for may be about to win.
func (n *node) campaignIfFormerLeader(q voteRequest) {
	hasLed := n.state == Follower && n.leader == (serverRef{}) && n.hardState.vote.is(serverRef{n.localID, n.localAddr})
	if hasLed && !q.last.atLeast(n.log.last) {
		n.election.campaignEarly(n.hardState.term)
	}
}
