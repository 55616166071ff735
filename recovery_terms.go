package raft

import (
	"errors"
	"math/rand/v2"
)

// This file keeps histories apart that were recovered separately from one cluster. A recovery with
// an FSM keeps the cluster ID, so only the terms tell such histories apart. Their entries must never
// have the same index and term, or their logs would pass for equal. There are three rules:
//
//  1. Each recovery draws its term at random.
//  2. A server that was recovered alone refuses the leader of another recovery, and keeps its term
//     to itself. Without commands it starts over instead (start_over.go).
//  3. Other servers may take their term from the other history, in which the next term is in use
//     too. A candidate whose term has leapt since its last entry therefore draws the next one.

const (
	// recoverySpread is the range from which a recovery with an FSM draws its term. It is well below
	// recoveryJump, so that the distance between two draws is never taken for a later recovery (R39).
	recoverySpread = recoveryJump / 4

	// electionSpread is the range from which a candidate draws its term after a leap.
	electionSpread = 1 << 16

	// minLeap is the least distance between two terms that is not put down to failed elections.
	minLeap = 16
)

// drawRecoveryTerm returns the term for a recovery with an FSM of a server that has seen the given term.
func drawRecoveryTerm(known uint64) uint64 {
	return known + recoveryJump + rand.Uint64N(recoverySpread)
}

// areDrawnApart reports whether two terms look like separate draws for the recovery of one cluster.
// The upper limit also bounds how far a candidate that keeps failing can raise its term by rule 3.
func areDrawnApart(a, b uint64) bool {
	distance := max(a, b) - min(a, b)
	return min(a, b) >= recoveryJump && distance >= minLeap && distance < recoverySpread*3/2
}

var errRecoveredApart = errors.New("this server " + otherCluster + ": it and the sender were recovered separately, and it has taken writes since. " +
	"To let it join, keep its directory, which has the only copy of those writes, and start it on a new one")

// isRecoveredApart reports whether this server has led a cluster since a recovery, and the given
// term is that of another recovery. The caller must know that the cluster has no other member.
func (n *node) isRecoveredApart(term uint64) bool { return areDrawnApart(n.log.last.term, term) }

// checkRecoveredApart returns an error for the request of a leader that rule 2 refuses.
func (n *node) checkRecoveredApart(cmd any) error {
	if !n.isRecoveredApart(requestedTerm(cmd)) {
		return nil
	}
	if _, isLeaders := tagOf(cmd); !isLeaders || !n.isAloneIn(n.loneLeader().configsBefore(n.senderOf(cmd))) {
		return nil
	}
	return errRecoveredApart
}

// nextTerm returns the term in which this server stands for election (rule 3).
func (n *node) nextTerm() uint64 {
	if areDrawnApart(n.log.last.term, n.hard.term) {
		return n.hard.term + 1 + n.rng.Uint64N(electionSpread)
	}
	return n.hard.term + 1
}
