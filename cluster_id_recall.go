package raft

import (
	"slices"

	"github.com/hashicorp/raft/internal/clusterid"
)

// This file takes back a server that still has the cluster ID from before a recovery (R38, rule 7).
//
// AddVoter and AddNonvoter put the server on the list of recalled members. The leader sends the list
// and the former ID with its entries, and each member stores both before the entries. So every
// server that has the new configuration knows of the recall, and can continue it as a candidate or a
// leader. The recall ends when the server has acknowledged an entry of the leader's term, or is
// removed. The former ID comes only from the recovery, never from a server's refusal.
//
// If a recalled server refuses the new ID, a candidate asks for its vote under the former ID. A
// leader sends its next heartbeat with the former ID, marked as not final. That makes the server's
// own ID non-final too, so the server then accepts the new ID.

// recall is true if the next heartbeat to a peer carries the former ID, provided that the peer is recalled.
type recall bool

// failed is called after a heartbeat has failed. It alternates between the two IDs while the peer refuses them.
func (r *recall) failed(err error) { *r = recall(!bool(*r) && isOtherCluster(err)) }

// beginRecall recalls the server that a membership change has added, if that server may still have
// the cluster ID from before a recovery.
func (l *leadership) beginRecall(c membershipChange) {
	p, record := l.peer(c.server), l.cluster.record
	if p != nil && !p.answered && (c.command == AddVoter || c.command == AddNonvoter) && record.Recovery.Former != 0 {
		l.setRecalled(append(record.Recalled.IDs(), string(c.server)))
	}
}

// endRecalls ends the recall of each server that has followed this leader or is no longer a member.
func (l *leadership) endRecalls() {
	if recalled := l.cluster.record.Recalled; recalled != "" {
		l.setRecalled(slices.DeleteFunc(recalled.IDs(), func(id string) bool {
			p := l.peer(ServerID(id))
			return p == nil || p.progress.Match >= l.termStart
		}))
	}
}

// setRecalled replaces the list of recalled members, and schedules a request with it for each peer.
func (l *leadership) setRecalled(ids []string) {
	if l.cluster.setRecall(l.cluster.record.Recovery.Former, clusterid.ServersOf(ids)) {
		for _, p := range l.peers {
			p.progress.SentCommit = 0
		}
	}
}

// setRecall queues a write of the former cluster ID and the recalled members, and reports whether they have changed.
func (c *clusterIdentity) setRecall(former clusterid.ID, recalled clusterid.Servers) (isChanged bool) {
	if c.record.Recovery.Former == former && c.record.Recalled == recalled {
		return false
	}
	c.record.Recovery.Former, c.record.Recalled = former, recalled
	c.writer.setCluster(c.record)
	c.publishRecall()
	return true
}

// hearRecall stores the recall in a request of this cluster's leader. A leader that knows of no
// recovery, such as one of an earlier release, leaves the stored recall unchanged.
func (c *clusterIdentity) hearRecall(req *AppendEntriesRequest) {
	if len(req.Recall) == 0 || c.record.Tag.ID() == 0 || c.record.Tag.ID() != clusterid.Tag(req.Cluster).ID() {
		return
	}
	if former, recalled, ok := clusterid.DecodeRecall(req.Recall); ok {
		c.setRecall(former, recalled)
	}
}

func (c *clusterIdentity) publishRecall() {
	record := c.record
	c.recallField = record.EncodeRecall()
	c.formerID.Store(uint64(record.Recovery.Former))
	c.recalled.Store(&record.Recalled)
}

// formerTagOf returns the tag from before the recovery if the given server is recalled, and otherwise 0.
func (s *shared) formerTagOf(id ServerID) clusterid.Tag {
	if recalled := s.recalled.Load(); recalled != nil && slices.Contains(recalled.IDs(), string(id)) {
		return clusterid.ID(s.formerID.Load()).Binding()
	}
	return clusterid.Absent
}

// askForVote calls ask with this candidate's cluster tag, and again with the former one if a
// recalled voter refuses the first.
func (s *shared) askForVote(voter ServerID, tag uint64, ask func(tag uint64) error) error {
	err := ask(tag)
	if former := s.formerTagOf(voter); err != nil && former != clusterid.Absent && isOtherCluster(err) {
		return ask(uint64(former))
	}
	return err
}

// heartbeatTag returns the value of the field Cluster in a heartbeat to a peer.
func (l *leadership) heartbeatTag(p *peer) uint64 {
	if p.recall {
		if former := l.formerTagOf(p.server.ID); former != clusterid.Absent {
			return uint64(former.ID().Offer())
		}
	}
	return l.wireClusterID.Load()
}
