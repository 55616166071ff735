package raft

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft/internal/protocol/health"
	"github.com/hashicorp/raft/internal/telemetry/failurelog"
)

// This file lets a leader find and correct followers that list other voters than it does.
//
// A bootstrap or a recovery writes a configuration on each server separately. Logs can therefore
// match by index and term, and yet have different voters, whose majorities need not overlap.
//
// R44: A leader asks each follower that has caught up for its configuration, and compares the IDs
// of the voters. If they differ, it appends its own configuration once more, which replaces that of
// every member. The leader's list may be the wrong one, so it only reports the difference unless:
//
//   - a majority of its voters has reported the same voters;
//   - no member has reported another address for any other member, since that address may be the
//     only one that works from there; and
//   - no voter answers that a member lists and the leader does not.

// askListEvery is how often a leader repeats its question, on requests that it sends anyway. A
// follower can be recovered between two requests.
const askListEvery = 10 * time.Second

// peerList is a leader's knowledge of one peer's configuration.
type peerList struct {
	askAt   time.Time     // requests ask for the configuration from then on
	config  Configuration // empty if the peer has reported none
	differs bool          // config has other voters than the leader's
	logged  failurelog.Log
}

// askAgain puts the peer's answer in doubt, because the peer may have restarted. The answer then
// supports no correction, but can still prevent one.
func (k *peerList) askAgain() { k.askAt, k.differs = time.Time{}, false }

// forget discards the peer's answer, because the leader has appended a configuration.
func (k *peerList) forget() { *k = peerList{logged: k.logged} }

func (k *peerList) isReported() bool { return !k.askAt.IsZero() && len(k.config.Servers) > 0 }

// question returns the flag by which a request asks for the configuration, if that is due.
func (k *peerList) question(now time.Time) Capabilities {
	if now.Before(k.askAt) {
		return 0
	}
	return AsksConfiguration
}

// configurationFor returns a follower's answer to that question, or nil. A recovery's snapshot
// hides the configurations before it, so only those at an entry of the leader's term are
// comparable.
func (n *node) configurationFor(req *AppendEntriesRequest) []byte {
	if req.Capabilities&AsksConfiguration == 0 || lastTerm(req) != req.Term {
		return nil
	}
	encoded := EncodeConfiguration(n.configs.at(req.PrevLogEntry + uint64(len(req.Entries))).config)
	if len(encoded) > maxPeersLength {
		return nil
	}
	return encoded
}

// compareVoters records the configuration in a peer's acknowledgement, if the peer has reached the
// index of this leader's.
func (l *leadership) compareVoters(p *peer, e appendAnsweredEvent) {
	latest, k := l.configs.latest(), &p.list
	if e.req.req.Capabilities&AsksConfiguration == 0 || e.req.match() < max(l.termStart, latest.index) || p.removed() {
		return
	}
	k.askAt = l.now.Add(askListEvery)
	// Older versions and some transports send none.
	k.config, _ = decodeConfiguration(e.resp.Configuration)
	k.differs = k.isReported() && !haveSameVoters(k.config, latest.config)
	if !k.differs {
		k.logged.Over(l.now, l.logger.Info, "a follower lists the same voters as this leader again", "peer", p.server.ID)
		return
	}
	k.logged.Failed(l.now, l.logger.Warn, "a follower lists other voters than this leader", "peer", p.server.ID,
		"its-voters", fmt.Sprintf("%q", k.config.voters()), "voters", fmt.Sprintf("%q", l.voters),
		"hint", "the two were bootstrapped or recovered with different lists; if this lasts, raftctl status says what to do")
}

// haveSameVoters reports whether two configurations give a vote to the same IDs.
func haveSameVoters(a, b Configuration) bool {
	x, y := a.voters(), b.voters()
	slices.Sort(x)
	slices.Sort(y)
	return slices.Equal(x, y)
}

// reviewVoterLists reports whether R44 calls for an entry now.
func (l *leadership) reviewVoterLists() bool {
	if !slices.ContainsFunc(l.peers, func(p *peer) bool { return p.list.differs }) {
		l.unlisted = nil
		return false
	}
	agrees := func(p *peer) bool { return p.list.isReported() && !p.list.differs }
	return l.isMajority(l.voters, agrees) && !slices.ContainsFunc(l.peers, l.mayNeedItsAddresses) && l.probeUnlistedVoters()
}

// mayNeedItsAddresses reports whether a peer lists a member at another address than this leader, or
// may soon say whether it does. A peer does not dial its own address.
func (l *leadership) mayNeedItsAddresses(p *peer) bool {
	mayBeRestarting := l.conditionsOf(p).Has(health.Down) && l.now.Sub(p.contact) < l.conf().lastingAfter()
	if !p.removed() && (mayBeRestarting || p.list.askAt.IsZero() && l.can(p, health.Acknowledge)) {
		return true
	}
	return slices.ContainsFunc(p.list.config.Servers, func(theirs Server) bool {
		ours, ok := l.configs.latest().config.find(theirs.ID)
		return ok && theirs.ID != p.server.ID && theirs.Address != ours.Address
	})
}

// unlistedVoter is a leader's test of a server that only its followers list as a voter.
type unlistedVoter struct {
	isAsked  bool // a request is in flight
	askAt    time.Time
	failures int // the requests that have failed in a row
}

// goneAfter is how many requests must fail in a row, an ElectionTimeout apart, before an unlisted
// voter counts as gone. A voter that merely restarts answers one of them.
const goneAfter = 10

// unlistedAskedEvent reports whether an unlisted voter has answered.
type unlistedAskedEvent struct {
	voter       *unlistedVoter
	hasAnswered bool
}

// probeUnlistedVoters reports whether no server runs that a peer lists as a voter and this leader does
// not. It sends the requests that are due.
func (l *leadership) probeUnlistedVoters() bool {
	areGone := true
	for _, p := range l.peers {
		for _, s := range p.list.config.Servers {
			if s.Suffrage == Voter && !slices.Contains(l.voters, s.ID) {
				areGone = l.probeUnlistedVoter(s) && areGone
			}
		}
	}
	return areGone
}

func (l *leadership) probeUnlistedVoter(s Server) bool {
	if p := l.peer(s.ID); p != nil && !l.isOverdue(p) {
		return false
	}
	if l.unlisted == nil {
		l.unlisted = map[Server]*unlistedVoter{}
	}
	v := l.unlisted[s]
	if v == nil {
		v = new(unlistedVoter)
		l.unlisted[s] = v
	}
	if !v.isAsked && !l.now.Before(v.askAt) {
		v.isAsked = true
		l.spawn(func() { l.deliver(unlistedAskedEvent{v, l.isRunning(s)}) })
	}
	return v.failures >= goneAfter
}

func (e *environment) handleUnlistedAsked(a unlistedAskedEvent) {
	v := a.voter
	v.isAsked, v.askAt = false, e.now.Add(e.conf().ElectionTimeout)
	v.failures++
	if a.hasAnswered {
		v.failures, v.askAt = 0, e.now.Add(askListEvery)
	}
}

// isRunning reports whether a server of any cluster answers, if only to say that it has no vote
// yet.
func (s *shared) isRunning(to Server) bool {
	err := s.ping(to, 0)
	return err == nil || isOtherCluster(err) || strings.Contains(err.Error(), errNoVote.Error())
}
