package raft

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"slices"
	"sync"
	"time"
)

// This file paces the elections of the groups in a process, and spreads their leaders (R37).
//
// When a machine dies, thousands of groups lose their leaders at once. If all campaigned together, their votes would time out under
// each other's load. So a follower needs a turn (the Coordinator's permission) to probe its leader (R21) or to begin a campaign. The
// follower returns the turn once it has a leader or cannot get a majority. A turn also expires after two ticks, so that a hung node or
// a group that cannot elect a leader does not block the others. Voting, a repeated campaign and a transfer need no turn.

// maxElections is how many Raft groups of one process may hold a turn, the permission to begin an election, at a
// time.
const maxElections = 64

// electionTurns limits concurrent elections in a process. It grants turns (permissions to campaign) in the order
// in which nodes ask.
type electionTurns struct {
	mu         sync.Mutex
	young, old []*groupMember // nodes permitted to campaign in the current and in the previous tick interval
	waiting    []*groupMember
}

// take reports whether m may campaign now, given the limit on concurrent elections. If not, m is queued, and gets a
// turnEvent when it may campaign.
func (t *electionTurns) take(m *groupMember) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.young)+len(t.old) >= maxElections {
		t.waiting = append(t.waiting, m)
		return false
	}
	t.young = append(t.young, m)
	return true
}

func (t *electionTurns) release(m *groupMember) {
	t.mu.Lock()
	defer t.mu.Unlock()
	isIt := func(o *groupMember) bool { return o == m }
	t.young, t.old = slices.DeleteFunc(t.young, isIt), slices.DeleteFunc(t.old, isIt)
	t.grant()
}

func (t *electionTurns) expire() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.young, t.old = nil, t.young
	t.grant()
}

// grant permits waiting nodes to campaign, up to the limit on concurrent elections, and wakes them. The caller
// holds mu.
func (t *electionTurns) grant() {
	for len(t.waiting) > 0 && len(t.young)+len(t.old) < maxElections {
		m := t.waiting[0]
		t.waiting[0], t.waiting = nil, t.waiting[1:]
		if !m.env.isStopping() {
			t.young = append(t.young, m)
			m.env.wakeups.give(wakeForTurn)
		}
	}
}

// turnState says whether a node holds, awaits or has not requested the Coordinator's permission to campaign.
type turnState uint8

const (
	noTurn turnState = iota
	awaitsTurn
	hasTurn
)

// turnEvent tells a waiting node that the Coordinator now permits it to campaign.
type turnEvent struct{}

// takeTurn asks the Coordinator for permission to campaign, and reports whether the node has it. If not,
// handleTurn resumes the election later.
func (m *groupMember) takeTurn() bool {
	if m == nil {
		return true
	}
	if m.turn == noTurn {
		m.turn = awaitsTurn
		if m.coordinator.turns.take(m) {
			m.turn = hasTurn
		}
	}
	return m.turn == hasTurn
}

// mayProbe reports whether the node may now check if a disconnected server is alive. If that server is the
// leader and too many groups are electing, it postpones the check and returns false.
func (m *groupMember) mayProbe(from, leader ServerID) bool {
	if m == nil || from != leader || m.takeTurn() {
		return true
	}
	m.lost = from
	return false
}

// probeNow starts the postponed probe of a disconnected leader, if there is one. The node calls probeNow when another
// voter asks for a pre-vote, even if the Coordinator has not yet permitted the probe. Otherwise that voter would wait
// in vain, because the node cannot grant the pre-vote until it has probed the leader.
func (n *node) probeNow() {
	m := n.group
	if m == nil || m.lost == "" {
		return
	}
	if n.state == Follower {
		n.suspectLeader(m.lost)
	}
	m.lost = ""
}

// handleTurn resumes the leader probe or election that was waiting for the Coordinator's permission. The group
// may have found a leader meanwhile.
func (n *node) handleTurn() {
	n.group.turn = hasTurn
	n.probeNow()
	if n.state == Follower && n.leader == (serverRef{}) {
		n.handleElectionTimeout()
	}
}

// isElecting reports whether the node is probing its leader, or is in an election that it can still win.
func (n *node) isElecting() bool {
	c := n.campaign
	return n.election.failureDetector != nil || c != nil && c.refusals < c.needed
}

// releaseTurn gives back the permission to campaign.
func (m *groupMember) releaseTurn() {
	m.turn = noTurn
	m.coordinator.turns.release(m)
}

// foundingPause returns how long a server without a log pauses between two rounds of asking the other servers whether
// the cluster exists (R31). Thousands of groups may wait for one absent machine, so with a Coordinator the pause grows
// after the first rounds.
func (c *Coordinator) foundingPause(round int) time.Duration {
	if c == nil {
		return foundingPause
	}
	return min(foundingPause<<min(round/3, 10), max(foundingPause, 2*c.timeout))
}

// foundingTimeout returns how long a server without a log waits for the other servers' responses. The timeout is longer
// with a Coordinator, because thousands of groups may ask at once.
func (c *Coordinator) foundingTimeout() time.Duration {
	if c == nil {
		return foundingTimeout
	}
	return max(foundingTimeout, 2*c.timeout)
}

// campaignSoon schedules an early first election on the server that has bootstrapped a group. The delay is long enough
// for the other servers to join, but shorter than the long HeartbeatTimeout that groups use.
func (m *groupMember) campaignSoon(t *electionTimer) {
	if m != nil {
		t.checkAt(sooner(t.at, m.env.now.Add(2*foundingPause)))
	}
}

// compareServers decides which of two servers goes first in founding a cluster (R31) or succeeding a dead leader (R21).
// If group is empty, servers are ordered by name. Otherwise each group has its own pseudo-random order. The result is
// negative if a goes first, and positive if b does.
func compareServers[S ~string](group string, a, b S) int {
	if group == "" {
		return cmp.Compare(a, b)
	}
	x, y := sha256.Sum256([]byte(group+"\x00"+string(a))), sha256.Sum256([]byte(group+"\x00"+string(b)))
	return bytes.Compare(x[:], y[:])
}
