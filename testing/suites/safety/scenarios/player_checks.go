package main

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// This file checks the promises about a cluster's members and their states.

// checkLast brings out damage that a running cluster hides. The restarts complete an upgrade. The
// new server comes last, as it would change the majority.
func (p *player) checkLast() {
	p.ledger.beginLater(len(p.list))
	if !p.areReady() || !p.step(words.Step{Word: "upgrade", Role: words.Each}) || !p.step(words.Step{Word: "cut", Role: words.Each, Number: 3}) {
		return
	}
	p.begin(words.Step{Word: "grow", Role: words.Leader}, p.head)
	if added := p.previous[0]; p.settle() && p.areReady() && !slices.Contains(votersOf(p.list), added.id) {
		p.ledger.breaks(words.LeftBehind, "%s is not added", added)
	}
}

// areReady reports whether each member passes the readiness check in time.
func (p *player) areReady() bool {
	end := time.Now().Add(selfHealing)
	for _, c := range p.targets(words.All) {
		for err := p.askReady(c); err != nil; err = p.askReady(c) {
			if hasPassed(end) {
				p.ledger.breaks(words.Unready, "%s: %v", c, err)
				return false
			}
			p.pass(time.Second)
		}
	}
	return true
}

func (p *player) askReady(c *computer) error {
	switch s := c.running(); {
	case s == nil:
		return errors.New("the server is down")
	case s.isOlder():
		return nil
	default:
		return p.await(prompt, s.call("ready", s.checkReady))
	}
}

// checkList notes a leader that has followed the cluster, and now leads by its own list of one.
func (p *player) checkList(leader *service) {
	c := leader.computer
	leadsAlone := c.hasFalseList && len(leader.Members()) == 1 && len(p.list) > 1 && !p.mayHaveOneLeft
	if leadsAlone && leader.isOlder() {
		p.ledger.observe(words.OlderLedAlone)
	} else if leadsAlone {
		p.ledger.breaks(words.LeadsAlone, "%s leads term %d", c, leader.CurrentTerm())
		isSound := func(id raft.ServerID) bool { return !p.faults.hadOneWithin(id, prompt) }
		if ailing := slices.DeleteFunc(votersOf(p.list), isSound); !isSound(c.id) || 2*len(ailing) >= len(votersOf(p.list)) {
			p.ledger.observe(words.AloneInFault)
		}
		if leader.hadVoted {
			p.ledger.observe(words.AloneAfterVote)
		}
	}
	c.hasFalseList = false
}

// settle waits for the end of the faults, and reports whether the cluster gets well by itself.
func (p *player) settle() bool {
	p.pass(time.Until(p.faults.lastEnd()))
	for begin := time.Now(); ; p.pass(tick) {
		symptom, err := p.examine()
		if err == nil {
			p.ledger.charge(words.Mending, time.Since(begin).Seconds())
			p.ledger.endRestore()
			p.term.isForgotten = false
			return p.checkCallsEnd()
		}
		if time.Since(begin) > selfHealing+10*time.Second { // the longest backoff is selfHealing
			p.ledger.breaks(symptom, "%v", err)
			p.observeLastState()
			return false
		}
	}
}

// examine returns an error unless a leader commits, and all members have its state and its voters.
func (p *player) examine() (words.Symptom, error) {
	leader, promised, err := p.leader(), p.ledger.promised(), errors.New("no leader serves")
	if leader != nil && leader.serves() {
		err = p.probe(leader)
	}
	var state []int
	var index uint64
	if err == nil {
		state, index = leader.database.all(), leader.AppliedIndex()
		p.ledger.audit(state, promised)
	}
	members := p.targets(words.All)
	for _, c := range members {
		if c.running() == nil {
			return words.NoStart, fmt.Errorf("%s: %v", c, c.startError)
		}
	}
	if err != nil {
		return words.NoWrites, err
	}
	for end := time.Now().Add(3 * time.Second); ; p.pass(tick) {
		symptom, err := p.compare(members, state, index)
		if err == nil || hasPassed(end) {
			return symptom, err
		}
	}
}

// probe makes a leader commit an entry.
func (p *player) probe(leader *service) error {
	if !p.clients.mayWrite {
		return p.await(prompt, leader.call("Barrier", leader.Barrier))
	}
	return p.await(prompt, leader.call("a write", func() error { return leader.write(p.ledger.newCommand(), 0) }))
}

// compare returns an error unless the members have passed through the leader's state at an index.
func (p *player) compare(members []*computer, state []int, index uint64) (words.Symptom, error) {
	for _, c := range members {
		s, own := c.running(), c.database.all()
		if s == nil || s.AppliedIndex() < index || len(state) > 0 && !slices.Contains(own, state[len(state)-1]) {
			return words.LeftBehind, fmt.Errorf("%s has %d of %d commands", c, len(own), len(state))
		}
		if len(own) < len(state) || !slices.Equal(own[:len(state)], state) {
			return words.Diverged, fmt.Errorf("%s has another state than the leader", c)
		}
	}
	for _, s := range p.list {
		if s.Suffrage != raft.Voter && s.Suffrage != raft.Nonvoter {
			return words.LeftBehind, fmt.Errorf("%s is not promoted", s.ID)
		}
	}
	for _, c := range members {
		if own, leaders := votersOf(c.service.Members()), votersOf(p.list); !slices.Equal(own, leaders) {
			return words.VotersDiffer, fmt.Errorf("%s lists %v, and the leader %v", c, own, leaders)
		}
	}
	return "", nil
}

// votersOf returns the sorted IDs of the voters in a list.
func votersOf(list []raft.Server) (ids []raft.ServerID) {
	for _, s := range list {
		if s.Suffrage == raft.Voter {
			ids = append(ids, s.ID)
		}
	}
	slices.Sort(ids)
	return ids
}

// checkCallsEnd reports whether the calls end that have begun by now.
func (p *player) checkCallsEnd() bool {
	begin := time.Now().Add(-tick)
	for _, c := range p.computers {
		for s := c.service; s != nil && !s.isOlder() && !s.isFrozen.Load() && s.callFrom(begin) != ""; p.pass(tick) {
			if time.Since(begin) > time.Minute {
				p.ledger.breaks(words.Hangs, "%s on %s", s.callFrom(begin), c)
				return false
			}
		}
	}
	return true
}

// observeLastState notes the circumstances of a cluster that does not get well.
func (p *player) observeLastState() {
	voters, agreeing, waiting, misled := votersOf(p.list), 0, 0, 0
	for _, c := range p.targets(words.All) {
		switch s := c.running(); {
		case s == nil, !slices.Contains(voters, c.id):
		case c.hasJoinedStray: // this server has no wrong list of its own
			misled++
		case s.LastIndex() == 0:
			waiting++
		case slices.Equal(votersOf(s.Members()), voters):
			agreeing++
		}
	}
	if 2*(agreeing+waiting) <= len(voters)-misled {
		p.ledger.observe(words.ListInMinority)
	}
	if 2*waiting >= len(voters) {
		p.ledger.observe(words.HalfEmpty)
	}
	for _, s := range p.list {
		switch c := p.computerOf(s.ID); {
		case s.Address == c.server().Address, c.running() == nil:
		case !p.Has("node") && !p.Has("host"):
			p.ledger.observe(words.MovedUnasked)
		case c.service.LastIndex() <= 1 || c.isStray.Load():
			p.ledger.observe(words.MovedEmpty)
		}
	}
	if p.hasMajorityMoved() {
		p.ledger.observe(words.MajorityMoved)
	}
}

// hasMajorityMoved reports whether the voters that are at their listed addresses are no majority. It
// goes by the list of the running server with the longest log.
func (p *player) hasMajorityMoved() bool {
	var list []raft.Server
	var longest uint64
	for _, c := range p.targets(words.All) {
		if s := c.running(); s != nil && s.LastIndex() > longest {
			list, longest = s.Members(), s.LastIndex()
		}
	}
	moved := 0
	for _, s := range list {
		if c := p.computerOf(s.ID); s.Suffrage == raft.Voter && s.Address != c.server().Address {
			moved++
		}
	}
	voters := len(votersOf(list))
	return voters > 1 && 2*moved >= voters
}
