package main

import (
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// This file has the clients of a history. They write twice a second, and read as often.

// clientTimeout is how long a call may take before it counts as an outage.
const clientTimeout = 5 * time.Second

type clients struct {
	areActive bool
	mayWrite  bool
	writes    []request // the writes whose result has not been seen

	// With the trait "reader", clients write only until a command follows the entries of a new term
	// or of the operator.
	writtenTerm uint64
	isOperated  bool
}

// request is a client's call, which may take several attempts.
type request struct {
	deadline time.Time
	refund   func() // takes back the outage that the request has been charged as
	term     uint64
	result   <-chan error // of the last attempt; nil if no server was there
}

func (p *player) newRequest(outage words.Symptom) request {
	return request{deadline: time.Now().Add(clientTimeout), refund: sync.OnceFunc(p.ledger.charge(outage, (2 * tick).Seconds()))}
}

// finish takes the result of an attempt.
func (r request) finish(err error) error {
	if err == nil && !hasPassed(r.deadline) {
		r.refund()
	}
	return err
}

// contacts returns the services to which a client turns. These are all that claim to lead, so that
// a deposed leader is put to the test. With the added API, every other call goes to any member.
func (p *player) contacts() []*service {
	if turn := p.ticks / 2; p.UsesAddedAPI() && turn%2 == 0 && len(p.list) > 0 {
		if c := p.computerOf(p.list[turn/2%len(p.list)].ID); c.running() != nil && !c.isStray.Load() {
			return []*service{c.service}
		}
	}
	return slices.DeleteFunc(p.services(), func(s *service) bool { return !s.serves() })
}

func (p *player) runClients() {
	leader, c := p.leader(), &p.clients
	if !c.areActive {
		return
	}
	p.followWrites()
	isWritten := p.Has("reader") && !c.isOperated && leader != nil && leader.CurrentTerm() == c.writtenTerm
	switch {
	case p.ticks%2 == 1:
		r := p.newRequest(words.ReadOutage)
		for _, s := range p.contacts() {
			s.call("a read", func() error { return r.finish(s.read(isWritten)) })
		}
	case c.mayWrite && !isWritten:
		p.attempt(p.newRequest(words.WriteOutage))
	}
	for _, s := range p.services() {
		for i := 0; i < 50 && p.faults.has(s.id, "rush"); i++ {
			s.call("a write", func() error { return s.write(p.ledger.newRushedCommand(), 0) })
		}
	}
}

// attempt sends a write. Every fourth command is too large for one packet.
func (p *player) attempt(r request) {
	sent := request{deadline: r.deadline, refund: r.refund}
	for _, s := range p.contacts() {
		command := p.ledger.newCommand()
		sent.term = s.CurrentTerm()
		sent.result = s.call("a write", func() error { return r.finish(s.write(command, command%4/3*1500)) })
	}
	p.clients.writes = append(p.clients.writes, sent)
}

// followWrites collects the results of writes, and repeats the failed ones if that is the habit.
func (p *player) followWrites() {
	c := &p.clients
	writes := c.writes
	c.writes = nil
	for _, r := range writes {
		switch {
		case hasPassed(r.deadline):
		case r.result != nil && len(r.result) == 0:
			c.writes = append(c.writes, r)
		case r.result != nil && <-r.result == nil:
			c.writtenTerm = r.term
		case p.Has("retries"):
			p.attempt(r)
		}
	}
}

// fill writes commands of the given size, some at a time.
func (p *player) fill(count, size int) {
	const atATime = 25
	for s := p.leader(); s != nil && count > 0; count -= atATime {
		var last <-chan error
		for range atATime {
			last = s.call("a write", func() error { return s.write(p.ledger.newCommand(), size) })
		}
		_ = p.await(prompt, last)
	}
}

// write applies a command, and records the answer that its client gets.
func (s *service) write(command, padding int) error {
	err := s.propose(encodeCommand(command, padding))
	if s.isDead.Load() {
		return raft.ErrRaftShutdown
	}
	s.ledger.answered(command, err)
	return err
}

// read makes a linearizable read, which must see the last acknowledged command.
func (s *service) read(awaitsCommitIndex bool) error {
	command, index := s.ledger.lastAcknowledged(), s.CommitIndex()
	if err := s.verify(); err != nil || s.isDead.Load() {
		return err
	}
	isSeen := func() bool { return s.database.has(command) || !s.ledger.isPromised(command) }
	if !isSeen() && !s.isOlder() {
		s.ledger.breaks(words.StaleRead, "%s lacks command %d", s.id, command)
	}
	// A service of hashicorp/raft waits for its FSM.
	for end := time.Now().Add(clientTimeout); !isSeen() || awaitsCommitIndex && s.database.lastIndex() < index; time.Sleep(time.Second) {
		if hasPassed(end) {
			return errNoAnswer
		}
	}
	return nil
}
