package raft

import (
	"fmt"

	"github.com/hashicorp/raft/internal/phrase"
)

// This file has the guard against the election of a member's copy (R33).
//
// Suppose that images of B and C run at other addresses, and that the cluster loses its leader. Each
// copy counts its own vote as the member's, although the member votes too. So A can elect the copy of
// C, while C elects the copy of B in the same term, and both leaders commit entries.
//
// A voter can't tell a copy from a member that has moved, but the candidate can find out. While a
// server is at another address than its listed one and has no leader, it asks who is there. If its
// original answers, it knows that it is a copy, and stands for no election. That holds even after the
// original has fallen silent, because the original may have voted or acknowledged entries until then.
// It ends when a leader contacts the copy, or the listed address leads to it.
//
// The guard stores nothing. It can't stop a copy that has not reached its original since its start,
// or one that advertises the same address. It does not depose a leader, whose latest entries the
// original lacks. For the same reason, a machine with a shorter log does not count as the original.

// copyGuard finds out whether this server is a copy of a member that runs. The main loop owns it.
type copyGuard struct {
	isCopy bool
	search *moveCheck // the running request to the listed address, or nil
}

// lookForOriginal asks who is at this server's listed address, unless it runs there. The copy of a
// cluster's only server can do no harm, so it may lead.
func (n *node) lookForOriginal() {
	self := n.moves.self()
	if n.copyGuard.search == nil && isElsewhere(n.moves.advertised, self) && len(n.configs.latest().config.Servers) > 1 {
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
	switch own := n.currentClusterID().ID(); {
	case e.err != nil || n.leader != (serverRef{}) || c.member.Address != n.moves.self().Address:
	case e.from.addr == n.moves.advertised:
		g.isCopy = false
	case g.isCopy:
	case c.asks == ForwardIdentity:
		n.askOriginal(c.member, ForwardStatus)
	case own != 0 && e.cluster == own && e.own.Address == c.member.Address && e.lastIndex >= n.log.last.index:
		g.isCopy = true
		if n.state == Candidate {
			n.become(Follower, n.hardState.term, "")
		}
	}
}

// explainCopy returns why this server stands for no election if it is a copy, and otherwise nil.
func (n *node) explainCopy() error {
	if !n.copyGuard.isCopy {
		return nil
	}
	self := n.moves.self()
	return fmt.Errorf("%[1]s runs at %[2]s, but another %[1]s has answered at the listed address %[3]s, so it is a copy, and stands for no election. Stop it. "+
		"If it is to replace that server, stop that one, and start this one again with a join list that names a running member: see %[4]s",
		self.ID, n.moves.advertised, self.Address, phrase.MovesGuide)
}
