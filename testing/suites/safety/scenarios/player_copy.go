package main

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// This file checks that the last copy of the data outlives the loss of a majority's disks.

// survivingCopy is the newest state that was left when a majority lost its disks.
type survivingCopy struct {
	command int // the last acknowledged command in that state; 0 if no copy is watched
	holders []*holder
}

// A holder is a disk that had the last copy.
type holder struct {
	*computer
	disk          string   // the computer's directory at that time
	shownBy       *service // the last process whose state had the command
	isOverwritten bool
}

// watchLastCopy begins to watch the newest state that is left, unless an older one is watched.
func (p *player) watchLastCopy() {
	for _, command := range slices.Backward(p.ledger.promised()) {
		if len(p.lastCopy.holders) > 0 {
			return
		}
		for _, c := range p.computers {
			if c.database.has(command) {
				p.lastCopy = survivingCopy{command, append(p.lastCopy.holders, &holder{computer: c, disk: c.dir})}
			}
		}
	}
}

// followLastCopy notes which holders are overwritten. The state of a server that has just started
// may lack the command although its log has it, so only a change of that state counts.
func (p *player) followLastCopy() {
	last := &p.lastCopy
	last.holders = slices.DeleteFunc(last.holders, func(h *holder) bool { return h.disk != h.dir })
	hasOtherHistory := func(c *computer) bool { return c.database.hasAbove(last.command) && !c.database.has(last.command) }
	wasKept := last.isKept()
	for _, h := range last.holders {
		if h.database.has(last.command) {
			h.shownBy, h.isOverwritten = h.running(), false
		} else if hasOtherHistory(h.computer) || h.shownBy != nil && h.shownBy == h.running() {
			h.isOverwritten = true
		}
	}
	if !wasKept {
		return
	}
	if !last.isKept() && p.clients.areActive {
		p.ledger.observe(words.BothWrote)
	}
	for _, c := range p.computers {
		if hasOtherHistory(c) {
			p.ledger.observe(words.BothWrote)
		}
		if all := c.database.all(); len(all) > 0 && all[0] < last.command && !slices.Contains(all, last.command) && hasOtherHistory(c) {
			p.ledger.observe(words.StaleLed)
		}
	}
}

func (c survivingCopy) isKept() bool {
	return slices.ContainsFunc(c.holders, func(h *holder) bool { return !h.isOverwritten })
}

// checkLastCopy breaks a promise if the library has overwritten all holders, and no other server has
// their state.
func (p *player) checkLastCopy() {
	p.followLastCopy()
	last := p.lastCopy
	if len(last.holders) > 0 && !last.isKept() && !slices.ContainsFunc(p.computers, func(c *computer) bool { return c.database.has(last.command) }) {
		p.ledger.breaks(words.Erased, "%s had the last copy of command %d", last.holders[0], last.command)
	}
}

// outlive leaves a server with the only copy, and recovers it beside servers that have bootstrapped
// again, together or each alone. The clients stay away meanwhile, so those servers have no data.
func (p *player) outlive(survivor *computer, areAlone bool) {
	if survivor.service == nil || survivor.service.storedIndex() == 0 {
		return // RecoverCluster refuses an empty server
	}
	list, others := p.listWith(survivor), except(p.targets(words.All), survivor)
	state, isUndisturbed := survivor.database.all(), hasPassed(p.faults.lastEnd())
	p.clients.areActive, p.clients.writes = false, nil
	defer func() { p.clients.areActive = true }()
	p.stop(p.computers...)
	if areAlone {
		for _, c := range others {
			p.wipe([]raft.Server{c.server()}, c)
		}
	} else {
		p.wipe(list, others...)
	}
	p.start(others...)
	p.pass(5 * time.Second)
	if areAlone {
		p.stop(others...)
	}
	p.relocate(survivor)
	list = p.listWith(survivor) // a former sole voter may have replaced the cluster's list by its own
	p.recover(list, survivor)
	p.start(append(others, survivor)...)
	p.pass(10 * time.Second)
	if isUndisturbed && len(state) > 0 {
		p.checkSpread(state[0], survivor, slices.DeleteFunc(others, func(c *computer) bool {
			return !slices.ContainsFunc(list, func(s raft.Server) bool { return s.ID == c.id })
		}))
	}
}

// checkSpread breaks a promise unless a survivor's command reaches servers that have no data.
func (p *player) checkSpread(command int, survivor *computer, others []*computer) {
	end := time.Now().Add(selfHealing)
	for _, c := range others {
		for ; !c.database.has(command); p.pass(tick) {
			if hasPassed(end) {
				p.ledger.breaks(words.ShutOut, "%s lacks command %d", c, command)
				if l := p.leader(); l != nil && l.computer != survivor && l.CurrentTerm() >= p.d.disks[survivor.id].stable.term() {
					p.ledger.observe(words.SurvivorReplaced)
				}
				return
			}
		}
	}
}
