package raft

// This file has the guard against the election of a member's copy (R33).
//
// Suppose that images of B and C run at other addresses, and that the cluster loses its leader. Each
// copy counts its own vote as the member's, although the member votes too. So A can elect the copy of
// C, while C elects the copy of B in the same term, and both leaders commit entries.
//
// A voter can't tell a copy from a member that has moved, but the candidate can find out. While a
// server is at another address than its listed one and has no leader, it asks who is there. If its
// original answers, it knows that it is a copy, and stands for no election.
//
// Once the original falls silent, nothing tells a copy from its successor, which the cluster may need
// for a majority. The server may then stand for election, as with hashicorp/raft.
//
// The guard stores nothing. It can't stop a copy that does not reach its original, one that advertises
// the same address, or one of a cluster without an ID. It does not depose a leader, whose latest
// entries the original lacks. For the same reason, a machine whose log is behind this server's does
// not count as the original. Release 20 does not name its last entry, so there the commit index must
// show it, which may be 0 until that server has a leader.

// copyGuard finds out whether this server is a copy of a member that runs. The main loop owns it.
type copyGuard struct {
	originalAt ServerAddress // where the original has answered, or ""
	search     *moveCheck    // the running request to the listed address, or nil
}

// isCopy reports whether this server has found its original at the address that is listed for both.
func (n *node) isCopy() bool {
	return n.copyGuard.originalAt != "" && n.copyGuard.originalAt == n.moves.self().Address
}

// isReachedAsMember reports whether a leader reaches this server at its listed address. At another
// member's address, it gets the requests that are meant for that member.
func (n *node) isReachedAsMember() bool {
	_, isDisplacing := n.moves.displacedMember()
	return n.leader != (serverRef{}) && !isDisplacing
}

// lookForOriginal asks who is at this server's listed address, unless it runs there. The copy of a
// cluster's only server can do no harm, so it may lead.
func (n *node) lookForOriginal() {
	self := n.moves.self()
	mayBeCopy := isElsewhere(n.moves.advertised, self) && len(n.configs.latest().config.Servers) > 1
	if mayBeCopy && n.copyGuard.search == nil && n.currentClusterID().ID() != 0 {
		n.askOriginal(self, ForwardIdentity)
	}
}

func (n *node) askOriginal(self Server, kind ForwardKind) {
	n.copyGuard.search = &moveCheck{member: self, asks: kind}
	n.outbound.identify(self, n.withHeader(plainRequest(kind)), n.copyGuard.search)
}

// hearFromOriginal takes the answer from this server's listed address. If another server with this
// one's ID is there, its status must show that it is the member.
func (n *node) hearFromOriginal(e identifiedEvent) {
	g, c := &n.copyGuard, e.check
	g.search = nil
	hasAll := e.last.atLeast(n.log.last) || e.commit >= n.log.last.index
	switch {
	case n.isReachedAsMember() || c.member.Address != n.moves.self().Address:
	case e.err == nil && e.from.addr == n.moves.advertised:
		g.originalAt = ""
	case e.err == nil && c.asks == ForwardIdentity:
		n.askOriginal(c.member, ForwardStatus)
	case e.err == nil && e.cluster == n.currentClusterID().ID() && e.own.Address == c.member.Address && hasAll:
		g.originalAt = c.member.Address
		if n.state == Candidate {
			n.become(Follower, n.hardState.term, "")
		}
	default:
		g.originalAt = ""
	}
}
