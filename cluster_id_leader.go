package raft

import (
	"slices"

	"github.com/hashicorp/raft/internal/clusterid"
)

// This file implements the leader's part in agreeing on the cluster ID (R38). The code here collects the peers'
// responses, and package clusterid makes the decisions.

// beginAgreement chooses the cluster ID tag that a new leader puts on its messages.
func (l *leadership) beginAgreement() {
	l.agreement = clusterid.Begin(l.cluster.record.Tag, l.log.last.index <= 1, l.cluster.draw)
	l.announceTag()
}

// announceTag sets the cluster tag for the leader's messages, and schedules a request with that tag for each peer.
// While the leader is still asking the peers for their cluster IDs, its stored cluster ID is left unchanged.
func (l *leadership) announceTag() {
	if l.agreement.Tag.ID() != 0 {
		l.cluster.set(l.agreement.Tag, l.term)
	}
	l.wireClusterID.Store(uint64(l.agreement.Tag))
	for _, p := range l.peers {
		p.progress.SentCommit = 0
	}
}

// advanceAgreement takes the next steps in agreeing on the cluster ID, as far as the peers' responses allow. The leader
// may propose an ID, make the proposed ID final, or turn a final ID back into a proposal.
func (l *leadership) advanceAgreement() {
	l.endRecalls()
	tag := l.agreement.Tag
	census := clusterid.Census{IsCommitted: l.commit >= l.termStart}
	if slices.Contains(l.voters, l.localID) {
		census.CountLeader(l.writer.clusterDurable())
	}
	for _, p := range l.peers {
		if p.removed() {
			continue
		}
		census.Count(tag, p.cluster, p.server.Suffrage == Voter)
		if tag == clusterid.None && !p.cluster.HasReported() {
			census.IsWaiting = census.IsWaiting || l.cluster.hasLostID || l.now.Sub(p.contact) < l.cluster.patience()
		}
	}
	if l.agreement.Advance(census, l.cluster.draw); l.agreement.Tag != tag {
		l.announceTag()
	}
}

// hearAcknowledgedTag records the cluster ID tag in a peer's successful response to AppendEntries.
func (l *leadership) hearAcknowledgedTag(p *peer, e appendAnsweredEvent) {
	tag := clusterid.Tag(e.resp.Cluster)
	if p.cluster.Hear(tag); e.req.match() >= l.termStart {
		l.agreement.Acknowledged(&p.cluster, clusterid.Tag(e.req.req.Cluster), tag)
	}
}

// hearHeartbeatTag records the cluster ID tag in a peer's heartbeat response. A peer adopts the leader's tag only from
// an AppendEntries request that matches the peer's log, not from a heartbeat. If the peer lacks the tag, the leader
// triggers such a request by resending the commit index.
func (l *leadership) hearHeartbeatTag(p *peer, field uint64) {
	p.cluster.Hear(clusterid.Tag(field))
	p.recall = false
	if l.agreement.Owes(p.cluster) {
		p.progress.SentCommit = 0
	}
}

// expectedTag returns the cluster tag that a batched heartbeat expects of a peer, or 0 if either server uses no cluster IDs.
func (l *leadership) expectedTag(p *peer) clusterid.Tag {
	if l.agreement.Tag == clusterid.Absent {
		return clusterid.Absent
	}
	return p.cluster.Last
}
