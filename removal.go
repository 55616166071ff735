package raft

import "time"

// This file lets a server find out that it was removed from the cluster. A server can miss its removal if it was down
// or partitioned, or if it has restarted and forgotten the commit index. No leader contacts such a server and nobody
// votes for it, so it asks the other members.

// ownRemoval is the state of a leaderless server's inquiry into whether it has been removed.
type ownRemoval struct {
	pause time.Duration // the current pause between two inquiries; it doubles each time
	askAt time.Time     // when to ask next; zero if there is a leader or nobody to ask
	index uint64        // the index of a committed configuration that omits this server, as reported by a member; 0 if none
}

const (
	// askMembershipAfter is how many HeartbeatTimeouts a server waits without a leader before it asks whether
	// it was removed. A normal election is over by then.
	askMembershipAfter = 2

	maxMembershipPause = time.Minute
)

// check asks the other members, with exponential backoff, whether this server has been removed. It
// does so only while no leader is known.
func (r *ownRemoval) check(w *addressBook, leader serverRef) {
	switch {
	case leader != (serverRef{}) || !w.canSearch() || w.configs.latest().index == 0:
		*r = ownRemoval{}
	case r.askAt.IsZero():
		r.pause = askMembershipAfter * w.conf().HeartbeatTimeout
		r.askAt = w.now.Add(r.pause)
	case !w.now.Before(r.askAt):
		r.pause = min(2*r.pause, maxMembershipPause)
		r.askAt = w.now.Add(r.pause)
		for _, s := range w.configs.latest().config.Servers {
			if s.ID != w.localID {
				w.out.identify(w.locate(s), w.signed(plainRequest(ForwardMembership)), nil)
			}
		}
	}
}

// membership builds the response for a server that asks whether it was removed from the cluster. If the latest
// configuration is committed and omits that server, the response holds the configuration's index.
func (s *shared) membership(of ServerID) *ForwardResponse {
	st, resp := s.status(), s.forwardResponse()
	if _, ok := st.latest.config.find(of); !ok && st.latest.index <= st.commit {
		resp.setIndex(st.latest.index)
	}
	return resp
}

// hasOtherAddress returns the ID and address of a request's sender, and whether the sender is a member whose address
// differs from the configured one. The leader cannot reach such a member (R33). If the member used the configured
// address only briefly, the member itself may be unaware of the mismatch.
func (s *shared) hasOtherAddress(req *ForwardRequest) (asker serverRef, ok bool) {
	asker = serverRef{ServerID(req.ID), s.trans.DecodePeer(req.Addr)}
	member, ok := s.status().latest.config.find(asker.id)
	return asker, ok && asker.addr != "" && member.Address != asker.addr
}

// handleRemoval handles another server's report that the committed configuration at index omits this server. It logs a
// warning unless the removal was already known. The report is kept in memory until a leader makes contact. This node
// still campaigns, because the reporter's configuration may be outdated.
func (n *node) handleRemoval(index uint64) {
	wasRemoved := n.isRemoved()
	n.ownRemoval.index = max(n.ownRemoval.index, index)
	if n.isRemoved() && !wasRemoved {
		n.logger.Warn("this server was removed from the cluster: stop it, or have the leader add it again", "configuration-index", index)
	}
}

// isRemoved reports whether this server knows that it is no longer a member.
func (n *node) isRemoved() bool {
	latest := n.configs.latest()
	if n.leader != (serverRef{}) {
		// Entries after the removal mean that the leader is adding this server again.
		return n.log.last.index == latest.index && n.configs.isRemoved(n.localID, n.commit)
	}
	_, isMember := latest.config.find(n.localID)
	return n.configs.isRemoved(n.localID, n.commit) || n.ownRemoval.index > latest.index || n.ownRemoval.index == latest.index && latest.index > 0 && !isMember
}
