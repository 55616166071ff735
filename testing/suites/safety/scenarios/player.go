package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// This file runs one generated fault-injection test, such as "3 old full:F:30 kill:L" (package
// words explains the notation). The player starts a cluster in virtual time, and carries out the
// line's faults and operator's acts in order while clients write and read. It then checks that the
// cluster recovers, and returns the guarantees that were broken and the costs, such as outages. The
// package comment defines the terms.

// tick is how often the player looks after the servers, and lets a client write or read.
const tick = 250 * time.Millisecond

// player is the operator, the supervisor and the clients of one history. One goroutine owns it.
// Each call that may block runs on a goroutine of its own, and reports to the ledger.
type player struct {
	words.History
	d      *deployment
	ledger *ledger
	faults *faults

	computers []*computer
	head      *computer     // the last known leader
	list      []raft.Server // its configuration
	committed uint64        // its commit index
	term      seenTerm
	lastCopy  survivingCopy
	previous  []*computer   // the targets of the previous step
	affected  [][]*computer // the targets of all steps so far

	recoveredList  []raft.Server // of the last recovery with several members; it may have other voters than list
	mayHaveOneLeft bool          // the operator has called RemoveServer in a cluster of two
	loneSurvivor   *computer     // see words.SurvivorWiped

	ticks    int
	nextTick time.Time
	clients  clients
}

func playWords(s *stage, h words.History) words.Score {
	p := &player{History: h, d: newDeployment(s), ledger: newLedger(s.logger("=====")), faults: newFaults(), nextTick: time.Now()}
	p.shapeNetwork()
	if p.found() && p.playSteps() && !p.Has("brief") {
		p.checkLast()
	}
	p.checkLastCopy()
	p.clients.areActive = false
	p.stop(p.computers...)
	p.checkCallsEnd()
	return p.ledger.result()
}

func (p *player) shapeNetwork() {
	n, l := p.d.net, line{delay: 2 * time.Millisecond}
	if p.Has("far") {
		l.delay = 30 * time.Millisecond
	}
	if p.Has("narrow") {
		l.rate = 64_000
	}
	n.shape(l)
	n.filter, n.hasProxy, n.advertisesBindAddresses = p.faults.fateOf, p.Has("proxy"), p.Has("bindaddr")
}

// found brings the cluster to the state that its traits describe, and reports whether it is well.
func (p *player) found() bool {
	founders := p.Size
	if p.Has("grown") {
		founders = 1
	}
	for range founders {
		p.list = append(p.list, p.newComputer().server())
	}
	p.head = p.computers[0]
	for _, c := range p.computers {
		c.bootstrap = p.list
	}
	p.start(p.computers...)
	p.clients.mayWrite = !p.Has("idle")
	isWell := p.settle()
	if p.Has("large") {
		p.fill(300, 2000)
	}
	for isWell && len(p.computers) < p.Size {
		p.act("grow", p.head)
		isWell = p.settle()
	}
	for i := 0; isWell && p.Has("old") && i < 2; i++ {
		p.fill(25, 0)
		p.pass(time.Second)
		p.act("snapshot", p.computers...)
		p.act("restart", p.head)
		isWell = p.settle()
	}
	p.previous = nil
	return isWell && p.settle()
}

// playSteps reports whether the cluster is well after the history's steps.
func (p *player) playSteps() bool {
	p.ledger.beginSteps()
	p.clients.areActive = true
	for _, s := range p.Steps {
		if !p.step(s) {
			return false
		}
	}
	p.ledger.endStepsAt(p.faults.lastEnd())
	if p.Has("reader", "idle") { // the write that tests the cluster could hide a stall
		p.pass(max(time.Until(p.faults.lastEnd()), 0) + 15*time.Second)
	}
	p.clients.mayWrite = true
	isWell := p.settle()
	if n := p.ledger.result().Costs[words.Elections]; n > 0 && p.Has("steady") {
		p.ledger.breaks(words.ChangesLeader, "%v elections", n)
	} else if n > 0 {
		p.ledger.observe(words.LeaderLost)
	}
	return isWell
}

// step plays a step, and waits until the next may begin. A fault goes on beside the next steps. The
// result is false if the cluster has failed to get well between two turns.
func (p *player) step(s words.Step) bool {
	if s.Role == words.Each {
		return !slices.ContainsFunc(p.targets(words.All), func(c *computer) bool {
			if p.begin(s, c); s.Word == "drift" { // the leader needs a moment to record the address
				defer p.pass(prompt / 2)
			}
			return !p.settle()
		})
	}
	targets := p.targets(s.Role)
	for _, others := range append(slices.Clip(p.affected), []*computer{p.head}) {
		p.ledger.overlaps(len(targets) - len(except(targets, others...)))
	}
	p.affected = append(p.affected, targets)
	p.begin(s, targets...)
	switch {
	case s.Kind() == words.Crash:
	case p.Has("hasty"):
		p.pass(time.Second)
	case s.Kind() == words.Fault:
		p.pass(time.Duration(s.Number) * time.Second / 2)
	default:
		p.pass(4 * time.Second)
	}
	return true
}

func (p *player) begin(s words.Step, targets ...*computer) {
	p.pass(time.Until(p.nextTick) + rand.N(3*p.d.net.line.delay)) // a client's call is in flight
	p.ledger.log.Info(s.String(), "servers", fmt.Sprint(targets))
	p.previous = targets
	if s.Kind() == words.Act {
		p.act(s.Word, targets...)
	} else {
		p.inflict(s, targets)
	}
}

// targets resolves a role. In a cluster of one, every role means the leader.
func (p *player) targets(role words.Role) []*computer {
	p.leader()
	var all []*computer
	for _, s := range p.list {
		all = append(all, p.computerOf(s.ID))
	}
	var chosen []*computer
	switch followers := except(all, p.head); role {
	case words.All:
		chosen = all
	case words.Same:
		chosen = p.previous
	case words.Rest:
		chosen = except(all, p.previous...)
	case words.Others:
		chosen = followers
	case words.Follower:
		chosen = append(except(followers, p.previous...), followers...)[:min(1, len(followers))]
	}
	if len(chosen) == 0 {
		return []*computer{p.head}
	}
	return chosen
}

func except(all []*computer, some ...*computer) []*computer {
	return slices.DeleteFunc(slices.Clone(all), func(c *computer) bool { return slices.Contains(some, c) })
}

// services returns the running services that clients know.
func (p *player) services() (list []*service) {
	for _, c := range p.computers {
		if s := c.running(); s != nil && !c.isStray.Load() {
			list = append(list, s)
		}
	}
	return list
}

// leader returns the service that leads the highest term, or nil, and notes its view.
func (p *player) leader() (best *service) {
	claims := 0
	for _, s := range p.services() {
		if !s.noteLeadership() {
			continue
		}
		if claims++; best == nil || s.CurrentTerm() > best.CurrentTerm() {
			best = s
		}
	}
	if p.term.isForgotten && (best == nil || best.CurrentTerm() != p.term.number || claims > 1) {
		p.ledger.observe(words.MajorityForgot)
	}
	if best != nil {
		p.checkList(best)
		p.head, p.list, p.committed = best.computer, best.Members(), max(p.committed, best.CommitIndex())
		p.watchTerm(best)
	}
	return best
}

// seenTerm describes the leadership that the player has last seen.
type seenTerm struct {
	number      uint64
	isAiling    bool // see words.AilingLeaderLeft
	isLaggard   bool // see words.LaggardLeft
	isForgotten bool // a majority has lost a committed entry, and the cluster is not well yet

	// The player waits for the commit of one entry at a time.
	awaited      uint64
	since        time.Time
	hasCommitted bool
}

func (p *player) watchTerm(leader *service) {
	switch t, number := &p.term, leader.CurrentTerm(); {
	case number != t.number:
		if t.isAiling {
			p.ledger.observe(words.AilingLeaderLeft)
		}
		if t.isLaggard {
			p.ledger.observe(words.LaggardLeft)
		}
		*t = seenTerm{number: number, awaited: leader.LastIndex(), since: time.Now()}
		t.isLaggard = p.hasSlowFSM(leader.id) && len(slices.DeleteFunc(votersOf(p.list), p.hasSlowFSM)) > 0
	case leader.CommitIndex() >= t.awaited:
		t.awaited, t.since, t.hasCommitted = leader.LastIndex(), time.Now(), true
	case time.Since(t.since) > 9*time.Second && !hasPassed(p.faults.lastEnd()):
		if p.ledger.observe(words.CommitStalled); !t.hasCommitted {
			p.ledger.observe(words.FutileTerm)
		}
	}
	p.term.isAiling = slices.ContainsFunc([]string{"slowdisk", "hungdisk", "blockfsm"}, func(word string) bool { return p.faults.has(leader.id, word) })
}

func (p *player) hasSlowFSM(id raft.ServerID) bool {
	return p.faults.has(id, "slowfsm") || p.faults.has(id, "blockfsm")
}

// pass lets time go by.
func (p *player) pass(d time.Duration) { _ = p.await(d, nil) }

var errNoAnswer = errors.New("no answer in time")

// await waits for a result, while the supervisor and the clients go on.
func (p *player) await(limit time.Duration, result <-chan error) error {
	for end := time.Now().Add(limit); !hasPassed(end); {
		select {
		case err := <-result:
			return err
		case <-time.After(min(time.Until(p.nextTick), time.Until(end))):
		}
		if hasPassed(p.nextTick) {
			p.ticks, p.nextTick = p.ticks+1, time.Now().Add(tick)
			p.supervise()
			p.followLastCopy()
			p.runClients()
		}
	}
	return errNoAnswer
}
