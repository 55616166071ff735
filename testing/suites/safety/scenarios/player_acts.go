package main

import (
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// This file has the acts and the mistakes of the operator.

// act does something to servers. An act that stops servers stops them all before it starts any.
func (p *player) act(word string, targets ...*computer) {
	switch first := targets[0]; word {
	case "restart":
		p.stop(targets...)
	case "upgrade", "downgrade":
		p.stop(targets...)
		for _, c := range targets {
			c.isOlder = word == "downgrade"
		}
	case "kill":
		p.kill(targets...)
	case "wipe":
		p.wipe(nil, targets...)
	case "wipeboot":
		p.wipe(p.listWith(first), targets...)
	case "wipeshort":
		list := p.listWith(first)
		if i := slices.IndexFunc(list, func(s raft.Server) bool { return s.ID != first.id }); i >= 0 {
			list = slices.Delete(list, i, i+1)
		}
		p.wipe(list, first)
	case "wipealone":
		p.wipe([]raft.Server{first.server()}, first)
	case "recover":
		if len(except(p.targets(words.All), targets...)) == 0 {
			p.relocate(targets...)
		}
		p.recover(p.listWith(first), targets...)
	case "recoveralone":
		p.recover([]raft.Server{first.server()}, first)
	case "survive", "survivekeep":
		p.survive(first, word == "survivekeep")
		return // a server that was not added stays down
	case "outlive", "outlivealone":
		p.outlive(first, word == "outlivealone")
	default:
		for _, c := range targets {
			p.actOn(c, word)
		}
	}
	p.start(targets...)
}

func (p *player) actOn(c *computer, word string) {
	switch word {
	case "remove":
		p.remove(c)
	case "demote":
		p.ask("DemoteVoter", func(r *service) error { return r.DemoteVoter(c.id) })
	case "add":
		p.add(c)
	case "rejoin", "replace":
		if p.remove(c) {
			p.act(map[string]string{"rejoin": "restart", "replace": "wipe"}[word], c)
			p.add(c)
		}
	case "swap":
		if p.grow("grow") {
			p.remove(c)
		}
	case "move", "drift":
		p.changeAddresses(c)
		if p.start(c); word == "move" && !p.add(c) {
			p.ledger.observe(words.MoveRefused)
		}
	case "grow", "grownonvoter", "growearly", "growlone":
		p.grow(word)
	case "transfer":
		p.transfer(c)
	case "snapshot":
		_ = p.await(prompt, p.requestSnapshot(c))
	case "restore":
		p.restore()
	default:
		panic("no code for the act " + word)
	}
}

// changeAddresses stops servers, and gives them new addresses.
func (p *player) changeAddresses(targets ...*computer) {
	p.stop(targets...)
	for _, c := range targets {
		p.d.addresses[c.id] = "new-" + p.d.address(c.id)
	}
}

// relocate changes the addresses of servers before their recovery, if the history has that trait.
func (p *player) relocate(targets ...*computer) {
	if p.Has("relocated") {
		p.changeAddresses(targets...)
	}
}

// ask makes a call on the leader, repeats it for half a minute, and reports whether it succeeded.
func (p *player) ask(name string, call func(leader *service) error) bool {
	p.clients.isOperated = true
	defer func() { p.clients.isOperated, p.clients.writtenTerm = false, 0 }()
	for end := time.Now().Add(30 * time.Second); !hasPassed(end); p.pass(time.Second) {
		if s := p.leader(); s != nil {
			err := p.await(prompt, s.call(name, func() error { return call(s) }))
			if p.ledger.log.Info(name, "on", s.id, "error", err); err == nil {
				p.list = s.Members() // the call may have ended the leadership
				return true
			} else if strings.Contains(err.Error(), "unable to commit") {
				p.ledger.observe(words.ChangeChecked)
			}
		}
	}
	p.ledger.charge(words.Refusals, 1)
	return false
}

func (p *player) add(c *computer) bool {
	s := c.server()
	return p.ask("AddVoter", func(r *service) error { return r.AddVoter(s) })
}

func (p *player) remove(c *computer) bool {
	p.mayHaveOneLeft = p.mayHaveOneLeft || len(p.list) <= 2
	return p.ask("RemoveServer", func(r *service) error { return r.RemoveServer(c.id) })
}

// listWith returns the members at their present addresses, with c as a voter among them.
func (p *player) listWith(c *computer) []raft.Server {
	list := slices.Clone(p.list)
	for i, s := range list {
		list[i].Address = p.d.address(s.ID)
	}
	if i := slices.IndexFunc(list, func(s raft.Server) bool { return s.ID == c.id }); i >= 0 {
		list[i].Suffrage = raft.Voter
		return list
	}
	return append(list, c.server())
}

// grow adds a new server, which becomes the target of the step.
func (p *player) grow(word string) bool {
	c := p.newComputer()
	s := c.server()
	p.previous = []*computer{c}
	switch word {
	case "grownonvoter":
		p.start(c)
		return p.ask("AddNonvoter", func(r *service) error { return r.AddNonvoter(s) })
	case "growearly":
		defer p.start(c)
	case "growlone":
		p.wipe([]raft.Server{s}, c)
		for range 2 {
			p.act("restart", c)
			p.pass(3 * time.Second)
		}
	default:
		p.start(c)
	}
	return p.add(c)
}

// wipe stops servers, and gives them new disks and a list for their bootstrap.
func (p *player) wipe(list []raft.Server, targets ...*computer) {
	p.leader()
	p.stop(targets...)
	for _, c := range targets {
		if list != nil && slices.Contains(votersOf(p.list), c.id) {
			p.ledger.forgets(p.d.disks[c.id].stable.term())
		}
		p.replaceDisk(c)
		c.bootstrap = list
		p.noteStray(c, list)
	}
	isVoterWiped := slices.ContainsFunc(targets, func(c *computer) bool { return slices.Contains(votersOf(p.list), c.id) })
	if isVoterWiped && (len(targets) > 1 || !hasPassed(p.faults.lastEnd())) {
		p.ledger.observe(words.NotWipedAlone)
		if slices.Contains(targets, p.loneSurvivor) {
			p.ledger.observe(words.SurvivorWiped)
		}
	}
	switch {
	case !isVoterWiped || !p.hasMajorityForgotten(p.list) && !p.hasMajorityForgotten(p.recoveredList):
	case p.ledger.lastNumber() == 0:
		p.ledger.observe(words.Refounded)
	default:
		p.term.isForgotten = true
		p.watchLastCopy()
		p.leader()
	}
}

// hasMajorityForgotten reports whether most voters of a list lack a committed entry.
func (p *player) hasMajorityForgotten(list []raft.Server) bool {
	hasAll := func(id raft.ServerID) bool {
		s := p.computerOf(id).service
		return s != nil && s.storedIndex() >= p.committed
	}
	return 2*len(slices.DeleteFunc(votersOf(list), hasAll)) > len(votersOf(list))
}

// noteStray keeps clients from a server whose new list has no other voter, if the cluster has one.
func (p *player) noteStray(c *computer, list []raft.Server) {
	alone := []raft.ServerID{c.id}
	c.strayedAt = p.ledger.lastNumber()
	c.isStray.Store(slices.Equal(votersOf(list), alone) && !slices.Equal(votersOf(p.list), alone))
	c.hasFalseList = c.isStray.Load()
}

// recover stops servers, and gives them a list for their recovery.
func (p *player) recover(list []raft.Server, targets ...*computer) {
	if len(except(p.targets(words.All), targets...)) > 0 {
		p.ledger.observe(words.PartlyRecovered)
	}
	p.stop(targets...)
	p.supervise() // ends an earlier recovery
	if len(list) > 1 {
		p.recoveredList = list
	}
	for _, c := range targets {
		c.recovery = list
		p.noteStray(c, list)
	}
}

// survive follows the manual for a lost majority, if the others do not keep their disks.
func (p *player) survive(c *computer, keepDisks bool) {
	if c.service == nil || c.service.storedIndex() == 0 {
		return // RecoverCluster refuses an empty server
	}
	others := except(p.targets(words.All), c)
	p.stop(p.computers...)
	p.relocate(c)
	p.ledger.keepOnly(c.database.all())
	p.lastCopy = survivingCopy{}
	p.head, p.list, p.committed = c, []raft.Server{c.server()}, 0
	p.loneSurvivor = c
	p.recover(p.list, c)
	p.start(c)
	for _, o := range others {
		if !keepDisks {
			p.wipe(nil, o)
		}
		// Two servers that have not joined could form the old cluster again.
		if !p.ask("Barrier", (*service).Barrier) {
			return
		}
		if p.start(o); !p.add(o) {
			return
		}
	}
	if hasPassed(p.faults.lastEnd()) { // during a fault, a member may be added without joining
		p.loneSurvivor = nil
	}
}

func (p *player) transfer(c *computer) {
	to, isAway := c.server(), c == p.head
	p.ask("LeadershipTransfer", func(r *service) error {
		switch {
		case isAway != (r.id == to.ID):
			return nil
		case isAway:
			return r.LeadershipTransfer()
		default:
			return r.LeadershipTransferToServer(to)
		}
	})
}

func (p *player) requestSnapshot(c *computer) <-chan error {
	s := c.running()
	if s == nil {
		return nil
	}
	p.faults.expectSnapshot(c.id)
	return s.call("Snapshot", s.Snapshot)
}

// restore gives up all commands. An attempt without a clear outcome may take effect until the
// cluster is well again, so only a prompt success begins a new record of writes.
func (p *player) restore() {
	backup, begin := p.ledger.beginRestore(), time.Now()
	p.lastCopy = survivingCopy{}
	state := string(encodeDatabase(0, []int{backup}))
	if p.ask("Restore", func(r *service) error {
		return r.Restore(&raft.SnapshotMeta{Version: 1, Index: 3, Term: 2, Size: int64(len(state))}, strings.NewReader(state))
	}) && time.Since(begin) < prompt {
		p.ledger.endRestore(backup)
	}
}
