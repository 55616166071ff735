package raft

import (
	"slices"

	"github.com/hashicorp/raft/internal/health"
)

// This file implements Config.LeaderPriority, the weakest of the reasons for an automatic leadership transfer (R25).
//
// Each server announces its own priority in its heartbeat responses. All servers therefore see the same order, and transfers cannot
// cycle. A server that announces no priority, such as a server of an earlier release, is never a target.
//
// Priorities never replace a leader that a caller has chosen by an explicit transfer. TimeoutNow has no field that
// marks a transfer as automatic. So the old leader first announces an automatic transfer in a round of heartbeats. The
// target treats an unannounced transfer as a caller's choice.

// announcePriority returns the Capabilities that tell a leader this server's priority. The result is 0 if neither this server nor the
// leader has set a priority.
func (c *Config) announcePriority(leaders Capabilities) Capabilities {
	if c.LeaderPriority == 0 && leaders&HasPriority == 0 {
		return 0
	}
	return priorityCapabilities(c.LeaderPriority)
}

// ranking holds the facts that determine how suitable a peer is as the next leader. They come from its last heartbeat response.
type ranking struct {
	hasPriority bool
	priority    int
	watchesDisk bool // the peer measures its disk space, and would report a shortage
}

func rankingOf(c Capabilities) ranking {
	return ranking{c&HasPriority != 0, c.priority(), c&WatchesDisk != 0}
}

// priorityOffers returns the priority-related Capabilities that this leader sends in its heartbeats.
func (l *leadership) priorityOffers() (c Capabilities) {
	if l.conf().LeaderPriority != 0 {
		c |= HasPriority
	}
	if t := l.transfer; t != nil && t.announcedIn > 0 && (t.automatic || t.isYield) {
		c |= YieldsLeadership
	}
	return c
}

// announceTransfer starts a round of heartbeats that tells the transfer's target whether a caller explicitly chose that target.
func (l *leadership) announceTransfer() {
	if slices.ContainsFunc(l.peers, func(p *peer) bool { return p.hasPriority }) {
		l.transfer.announcedIn = l.reads.round + 1
		l.sendHeartbeats()
	}
}

// outranks reports whether a peer should lead because of its priority alone.
func (l *leadership) outranks(p *peer) bool {
	return p.hasPriority && p.priority > l.conf().LeaderPriority && !l.autoTransfer.isChosen &&
		p.server.Suffrage == Voter && !p.removed() && l.can(p, health.Serve) && p.conditions().Against(health.Lead) <= l.ownDrawbacks()
}

// settleTimeouts is the number of heartbeat timeouts for which a new leader ignores priorities. The leader waits because the
// fault that caused its election may not be over, and because the election has just interrupted the clients.
const settleTimeouts = 10

// wantsToBalance reports whether this leader should transfer leadership because a peer outranks it. It returns false for a while after
// this leader's election, and after an earlier transfer for the same reason.
func (l *leadership) wantsToBalance() bool {
	return slices.ContainsFunc(l.peers, l.outranks) &&
		l.now.Sub(l.autoTransfer.electedAt)/settleTimeouts >= l.conf().HeartbeatTimeout && !l.now.Before(l.election.balanceAt)
}

// transferByPriority starts a leadership transfer to the peer with the highest priority, once that peer has kept up for a while.
func (l *leadership) transferByPriority() {
	var best *peer
	for _, p := range l.peers {
		if l.outranks(p) && l.keepsUp(p) && p.progress.Match >= l.commit && (best == nil || p.priority > best.priority) {
			best = p
		}
	}
	if best != nil && l.conf().Coordinator.permitsBalancing() {
		l.logger.Info("another server has a higher priority, transferring leadership", "to", best.server.ID)
		l.election.balanceAt = nextYield(&l.election.balanceBackoff, l.election.balanceAt, l.now)
		l.transferAutomatically(best)
	}
}
