package raft

import (
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/protocol/health"
)

// newTestMembers returns the members of leader a, and the phrases that describe them. The voters
// are a, b and c, unless the first step names others in the notation of configOf: "members a,b,c-".
// The log ends at 10 and is durable, and no peer has answered yet.
func newTestMembers(in *stepInputs) (*members, phrases) {
	m := &members{stepInputs: in, self: "a", log: &raftLog{last: entryID{10, 1}, durable: 10}, configs: new(configurations), voteDuration: new(time.Duration)}
	change := func(c Configuration) {
		m.configs.list = append(m.configs.list, configEntry{m.log.last.index, c})
		m.reconfigure()
		for _, s := range c.Servers {
			if p := m.peer(s.ID); p != nil {
				p.reconfigure(s)
			} else if s.ID != m.self {
				m.add(&peer{server: s, contact: peerContact{at: in.now}}, func(*peer) {})
			}
		}
	}
	change(configOf("a b c"))
	answer := func(some Configuration, round uint64) {
		for _, s := range some.Servers {
			m.peer(s.ID).contact.hear(in.now, round)
			m.peer(s.ID).contact.hearHeartbeat(round, 0)
		}
	}
	return m, phrases{
		"members _":            func(c Configuration) { m.voters, m.peers = nil, nil; change(c) },
		"change to _":          func(c Configuration) { m.log.last.index++; change(c) },
		"append":               func() { m.log.last.index++ },
		"hear _":               func(some Configuration) { answer(some, 1) },
		"hear _ in round _":    answer,
		"_ stores _":           func(id ServerID, index uint64) { m.peer(id).progress.Match = index },
		"_ has condition _":    func(id ServerID, name string) { m.peer(id).health.observedConditions = health.Named(name) },
		"_ has priority _":     func(id ServerID, n int) { m.peer(id).hasPriority, m.peer(id).priority = true, n },
		"a request to _ fails": func(id ServerID) { m.peer(id).session.backOff(in.now, time.Second) },
	}
}

// TestQuorumContact tests which contact a majority has.
func TestMembersRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		m, common := newTestMembers(in)
		target := func(id *ServerID) (ServerID, error) {
			s, err := m.transferTarget(transferCall{id: id}, func(s Server) Server { return s })
			return s.ID, err
		}
		return common.and(phrases{
			"sync":                   func() { m.log.durable = m.log.last.index },
			"a vote took _":          func(d time.Duration) { *m.voteDuration = d },
			"_ is _ away":            func(id ServerID, trip time.Duration) { m.peer(id).contact.hearHeartbeat(1, trip) },
			"the last peer learns _": func(index uint64) { p := &m.peers[len(m.peers)-1].progress; p.Match, p.SentCommit = index, index },
			"peers":                  func() int { m.dropRemoved(func(*peer) {}); return len(m.peers) },
			"majority answered":      func() bool { return m.isMajority(m.voters, func(p *peer) bool { return p.contact.hasAnswered }) },
			"match of _":             m.matchOf,
			"conditions of _":        func(id ServerID) health.Conditions { return m.conditionsOf(m.peer(id)) },
			"last quorum":            m.lastQuorum,
			"adding _ needs it":      func(id ServerID) bool { return m.needsNewVoter(membershipChange{command: AddVoter, server: id}) },
			"may demote _":           func(id ServerID) bool { return m.mayDemote(m.peer(id)) },
			"_ misses a heartbeat":   func(id ServerID) { m.peer(id).contact.missHeartbeat(in.now, time.Second) },
			"target":                 func() (ServerID, error) { return target(nil) },
			"target _":               func(id ServerID) (ServerID, error) { return target(&id) },
			"second voter":           m.pendingSecondVoter,
			"commits alone":          func() uint64 { return m.soleVoterCommit(10) },
		})
	}, []rule{
		{"a majority counts the leader, but no nonvoter",
			"members a,b,c,d-; hear d; majority answered = false; hear b; majority answered = true"},
		{"a leader without a vote does not count", "members b,c,d; hear b; majority answered = false; hear c; majority answered = true"},
		{"the leader counts only its durable entries", "append; match of a = 10; sync; match of a = 11"},
		{"a server that is removed and added again starts anew",
			"c stores 10; match of c = 10; change to a,b; match of c = 0; change to a,b,c; match of c = 0; peers = 2"},
		{"a removed peer is kept until it knows", "change to a,b; the last peer learns 10; peers = 2; the last peer learns 11; peers = 1"},
		{"a removed peer is kept for four election timeouts at most",
			"change to a,b; wait 3s; change to a,b; peers = 2; wait 1s; peers = 1"},
		{"a peer is down after a LeaderLeaseTimeout of silence", "wait 499ms; conditions of b = none; wait 1ms; conditions of b = down"},
		{"a peer is down at once if it misses a heartbeat", "hear b; wait 1ms; b misses a heartbeat; conditions of b = down"},
		{"a failed request means down only before the first answer",
			"a request to b fails; conditions of b = down; hear b; conditions of b = none"},
		{"an answer's time on the way is no silence", "hear b; b is 200ms away; wait 600ms; conditions of b = none; last quorum = -400ms"},
		{"that time counts for a LeaderLeaseTimeout at most", "hear b; b is 5s away; wait 2s; last quorum = -1.5s"},
		{"the time of a vote stands in for the first round trip", "a vote took 200ms; wait 600ms; conditions of b = none"},
		{"a new voter is needed unless the healthy voters are a majority without it",
			`hear b; adding d needs it = true; adding c needs it = false; hear c; adding d needs it = false;
			c has condition no_entries; adding d needs it = true`},
		{"a sole voter needs no new voter", "members a; adding b needs it = false"},
		{"a voter is demoted only if the others are known to commit and to elect",
			"may demote b = false; hear c; may demote b = true; c has condition lost_log; may demote b = false"},
		{"only a voter is the target of a transfer",
			"members a,b,c-; target = b ok; target b = b ok; target c = not a voter; target x = cannot find"},
		{"a sole voter has no successor", "members a,b-; target = cannot find peer"},
		{"a second voter is pending until it stores its addition",
			"members a; change to a,b; second voter = b; b stores 11; second voter = none"},
		{"a later change ends that", "members a; change to a,b; change to a,b,c-; second voter = none"},
		{"a sole voter commits the addition after giving the new voter time",
			"members a; change to a,b; sync; commits alone = 10; wait 1s; commits alone = 11"},
		{"an unreachable second voter gets no time, but the entry must be durable",
			"members a; change to a,b; a request to b fails; commits alone = 0; sync; commits alone = 11"},
		{"a new nonvoter is not waited for", "members a,b-; change to a,b-,c; c stores 11; second voter = none"},
		{"one of two voters commits nothing alone", "members a,b; change to a,b,c; sync; wait 1s; commits alone = 0"},
	})
}

func TestQuorumCheckRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		q := &quorumCheck{stepInputs: in}
		return phrases{
			"tick":              q.noteRunning,
			"passes if heard _": q.passes,
			"hear _":            q.extend,
			"excuse":            q.excuse,
			"fails again":       q.failsAgain,
			"next check":        func() time.Time { return q.at },
		}
	}, []rule{
		{"a contact lasts a LeaderLeaseTimeout", "passes if heard -400ms = true; next check = 100ms; passes if heard -500ms = false"},
		{"the leader's own pause is no silence", "tick; wait 2s; tick; passes if heard -2s = true; next check = 400ms"},
		{"the check must fail twice, a moment apart", "fails again = false; next check = 10ms; fails again = true"},
		{"a check that passes forgets the failure", "fails again; passes if heard 0s; fails again = false"},
		{"so does a contact", "fails again; hear 0s; fails again = false"},
		{"so does an excuse, for a whole lease", "fails again; excuse; next check = 500ms; fails again = false"},
		{"an old contact does not bring the check forward", "hear 0s; hear -300ms; next check = 500ms"},
	})
}
