package raft

import (
	"cmp"
	"errors"
	"math"
	"slices"
)

// This file lets a server that has nothing to protect leave its cluster for that of another
// leader (R38, rule 9). Such a server has no command in its log, and is one of these:
//
//   - It was bootstrapped alone, and has no snapshot. It joins any leader, in any term (R24).
//   - It has neither a snapshot nor a live leader, did not come through JoinCluster, and its
//     configuration lists the leader with that server ID and address. The other members have then
//     lost their stores, and have been bootstrapped again. If their leader is gone too, it does the
//     same for a listed candidate that has nothing to protect either; see inviteVoter.
//   - It was recovered alone with an FSM, and the leader comes from another recovery. It keeps its
//     snapshot, which is tentative again (R39), and with it the cluster ID and the required version.
//
// The server starts over: it deletes all entries after the first one or the snapshot. Entries of
// two clusters may have the same index and term, so the logs cannot be compared. The old log could
// also win an election against servers that have commands, or deny them a vote that they need.
// For that reason the server gives up its ID, and reveals its term, only when the entries are gone
// from its disk. The leader's requests wait until then.

var errCantStartOver = errors.New("this server will join the sender's cluster when its FSM and its stores are idle: retry later")

// startsOver reports whether a request must wait until this server has started over, and begins
// that if the request is the reason. The caller must then call postpone.
func (n *node) startsOver(cmd any) bool {
	if n.cluster.isStartingOver {
		_, isLeaders := tagOf(cmd)
		return isLeaders
	}
	if !n.mayStartOverFor(cmd) || n.isOccupied() {
		return false
	}
	n.startOver(n.senderOf(cmd), requestedTerm(cmd))
	return true
}

// postpone handles a request again when the server has started over. If that fails, it calls fail.
func (n *node) postpone(handle func(), fail func(error)) {
	n.writer.whenSynced(func(err error) {
		if err != nil {
			fail(err)
			return
		}
		handle()
	})
}

// mayStartOverFor reports whether a request comes from a server of another cluster for which this
// server gives up its log.
func (n *node) mayStartOverFor(cmd any) bool {
	if n.log.hasCommands || n.log.last.index == 0 {
		return false
	}
	theirs, isLeaders := tagOf(cmd)
	if !isLeaders && !isInvitation(cmd) || n.checkHeader(RPC{Command: cmd}) != nil || isMalformed(cmd) {
		return false
	}
	from, term := n.senderOf(cmd), requestedTerm(cmd)
	own := n.cluster.record
	switch lone := n.loneLeader(); {
	case from == serverRef{} || n.hasDurableChanges():
		return false
	case n.log.snap.index > 0:
		return n.isRecoveredApart(term) && term >= n.log.snap.term+recoveryJump && !own.Tag.Refuses(theirs, true) && lone.givesWayTo(term, from)
	case isLeaders && lone.givesWayTo(term, from):
		isOther := own.Tag.ID() != 0 && own.Tag.ID() != theirs.ID() || n.leading != nil && term >= n.hard.term
		return isOther && own.Recovery.Index == 0
	default:
		member, _ := n.configs.latest().config.find(from.id)
		isOther := own.Tag.Bound().Differs(theirs.Bound()) // an ID that is only offered may come from a deposed leader of this cluster
		return isOther && theirs.ID() != own.Recovery.Former &&
			member.Address == from.addr && n.admission.Load() == nil && n.liveLeader() == serverRef{}
	}
}

// inviteVoter is called with the result of a vote or pre-vote request. If the voter has refused
// this candidate's cluster ID, and the candidate has nothing to protect, it tells the voter so by a
// pre-vote with an empty log. No server with a log grants that pre-vote.
func (n *node) inviteVoter(id ServerID, err error) {
	if err == nil || !isOtherCluster(err) || n.log.hasCommands || n.log.snap.index > 0 || n.admission.Load() != nil || n.preVoter == nil {
		return
	}
	if voter, ok := n.configs.latest().config.find(id); ok {
		n.out.ask(voter, &RequestPreVoteRequest{RPCHeader: n.header, Cluster: n.wireClusterID.Load(), Term: n.hard.term + 1}, nil)
	}
}

// isMalformed reports whether a leader's request contradicts itself (R17).
func isMalformed(cmd any) bool {
	switch req := cmd.(type) {
	case *AppendEntriesRequest:
		return checkAppend(req) != nil
	case *InstallSnapshotRequest:
		return req.checkIndexes() != nil
	default:
		return false
	}
}

func isInvitation(cmd any) bool {
	req, ok := cmd.(*RequestPreVoteRequest)
	return ok && req.LastLogIndex == 0
}

// firstEntry returns the last entry that a server keeps when it starts over.
func (n *node) firstEntry() entryID { return cmp.Or(n.log.snap, entryID{1, bootstrapTerm}) }

// hasDurableChanges reports whether a DurableFSM may have recorded the index of a configuration
// that the server would delete. After a restart the FSM would skip the entries up to that index.
func (n *node) hasDurableChanges() bool {
	f := n.fsm
	return f.durable != nil && (f.observing != nil || f.batching != nil) && f.configuration.Load() > n.firstEntry().index
}

// isOccupied reports whether the FSM or the stores are at work on a state that must stay as it is.
func (n *node) isOccupied() bool {
	w := &n.work
	return w.busy || w.broken || w.lost != nil || w.comingBase() != entryID{} || n.taking.busy || n.receiving != nil ||
		n.forks.switchover != nil || n.checkWritable() != nil || n.leading != nil && n.leading.restore != nil
}

// startOver makes this server a follower that has only its first entry or its snapshot. The
// argument term is that of the sender for which the server does so.
func (n *node) startOver(sender serverRef, term uint64) {
	first := n.firstEntry()
	n.logger.Info("this server has no commands, and gives up its log for another cluster",
		"server-id", sender.id, "address", sender.addr, "last-index", n.log.last.index)
	n.become(Follower, n.hard.term, string(n.localID)+" joins the cluster of "+sender.String())
	n.dropSettled(math.MaxUint64)
	n.commitment.abandonAfter(first.index)
	n.forwarding.commit = 0
	n.forks.startOver()
	if n.log.last.index > first.index {
		n.truncate(first.index + 1)
	}
	n.rewindFSM(first)
	if term < n.hard.term && n.isAloneIn(n.configs.list) { // the leader will step down, and must be elected again before this server is
		n.election.checkAt(n.now.Add(n.cluster.patience()))
	}
	n.cluster.isStartingOver = true
	n.writer.whenSynced(func(err error) {
		if n.cluster.isStartingOver = false; err == nil && n.log.snap.index == 0 {
			n.cluster.giveUp(n.hard.term)
			n.versions.drop(&n.writer)
		}
	})
}

// rewindFSM makes the given entry the last one that counts as applied. The FSM must be idle, and
// must have applied no later command.
func (n *node) rewindFSM(to entryID) {
	f := n.fsm
	f.awaited.Restored(math.MaxUint64, 0) // the new log says nothing about commands that were sent to the old leader
	f.awaited.Restored(to.index, to.term)
	if n.work.applying <= to.index {
		return
	}
	f.last, n.work.applying = to, to.index
	f.configuration.Store(n.configs.at(to.index).index)
	f.applied.Store(to.index)
	f.waiters.advance(to.index)
}

// isAloneIn reports whether this server is the only member in all of the given configurations.
func (s *shared) isAloneIn(configs []configEntry) bool {
	return !slices.ContainsFunc(configs, func(c configEntry) bool {
		return slices.ContainsFunc(c.config.Servers, func(member Server) bool { return member.ID != s.localID })
	})
}
