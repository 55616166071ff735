package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// This file has the scenarios in which Restore succeeds, or in which the leader is lost during
// Restore. They run in a cluster of five that mixes this library with another one. Each scenario
// must end with equal states on all servers of this library.
//
// A restored state is the leader's own state plus one new command, called the mark. Restoring it
// has the same effect as writing the mark, so the checks treat a restore as a write. After an
// acknowledged restore, every server must have the mark. After any other restore, either all
// servers have it or none.

// mishap describes how the leader is lost during a Restore.
type mishap struct {
	name     string
	isKilled bool // the leader is killed; otherwise it is only cut off
	isShared bool // one follower, which runs the other library, gets the restored state

	// prevails is true if the follower with the restored state is elected; if false, it is cut off
	// with the leader and the restore is lost.
	prevails bool
}

const restoreSucceeds = "Restore of another state"

var mishaps = []mishap{
	{name: "Restore alone, leader cut off"},
	{name: "Restore alone, leader killed", isKilled: true},
	{name: "Restore on two of five, both cut off", isShared: true},
	{name: "Restore on two of five, leader killed", isKilled: true, isShared: true},
	{name: "Restore on two of five, follower elected", isKilled: true, isShared: true, prevails: true},
}

// restoreJobs returns the clusters to run so that every coverage table entry from restoreCells is
// tested.
func restoreJobs(others []string) []job {
	var all []job
	for _, name := range others {
		all = append(all, job{"restores " + name, []string{ours, ours, ours, name, name}, func(o *options) {
			o.story, o.cuttable, o.duration, o.clients = restores, true, 0, min(o.clients, 2)
		}})
	}
	return all
}

// restoreCells returns the coverage table entries for Restore in clusters that include one of the
// given libraries.
func restoreCells(others []string) []cell {
	var cells []cell
	for _, name := range others {
		both := func(scenario string) { cells = append(cells, cell{scenario, ours, name}, cell{scenario, name, ours}) }
		both(restoreSucceeds)
		for _, m := range mishaps {
			both(m.name)
		}
	}
	return cells
}

// restores returns the steps in which a leader of each library calls Restore. If the leader is lost
// during the call, the next leader's library is chosen at random. If the option everyHeir is set,
// the scenario instead runs once with each library as the next leader.
func restores(s *session) []step {
	var steps []step
	for _, pair := range s.pairs() {
		show := func(name string, run play) {
			steps = append(steps, s.nemesis.show(scenario{name, run}, pair.from, pair.to), step{"check", s.checkpoint})
		}
		show(restoreSucceeds, (*nemesis).restoreWell)
		for _, m := range mishaps {
			heirs := []library{pair.to, pair.from}
			switch {
			case m.prevails:
				heirs = heirs[:1]
			case !s.o.everyHeir:
				heirs = []library{heirs[s.nemesis.rng.IntN(len(heirs))]}
			}
			for _, heir := range heirs {
				show(m.name, m.followedBy(heir))
			}
		}
	}
	return steps
}

// restoreWell calls Restore on p without any fault, and reports whether the call succeeded.
func (n *nemesis) restoreWell(ctx context.Context, p, _ *process) (bool, error) {
	n.writers.pause()
	defer n.writers.resume()
	if err := n.prepareRestore(ctx, p); err != nil {
		return false, err
	}
	return n.writers.restore(p, n.writers.newMark(), nil).Outcome == control.Acked, nil
}

// prepareRestore makes p the leader, with all commands applied. The clients must be paused.
func (n *nemesis) prepareRestore(ctx context.Context, p *process) error {
	if err := n.lead(ctx, p); err != nil {
		return err
	}
	// Write a command, because hashicorp/raft cannot take a snapshot while its last entry is a
	// configuration.
	n.writers.burst(p, 1, 1)
	return n.converge(ctx)
}

// followedBy returns a scenario in which the leader is lost during a Restore, in the way that m
// describes. The other servers continue under a new leader that runs the library given by next. The
// lost servers then rejoin the cluster.
func (m mishap) followedBy(next library) play {
	return func(n *nemesis, ctx context.Context, p, q *process) (bool, error) {
		all, few := n.c.members(), []*process{p}
		if m.isShared {
			few = append(few, q)
		}
		defer func() { n.c.setMembers(all) }()
		mark := n.writers.newMark()
		isMeant, err := n.restoreAmong(ctx, m, mark, few)
		if err != nil {
			return false, err
		}
		if isMeant {
			if err := n.goOnWithout(ctx, m, few, next); err != nil {
				return false, err
			}
		}
		n.c.setMembers(all)
		if p.Current() == nil {
			if err := p.start(); err != nil {
				return false, err
			}
		}
		if err := cut(ctx, all, nil); err != nil {
			return false, err
		}
		isKept, err := n.settleRestore(ctx, mark, few)
		all = n.c.members()
		return isMeant && isKept == m.prevails, err
	}
}

// restoreAmong disconnects the servers in the slice few from the rest of the cluster, and calls
// Restore on few[0]. It reports whether all of the disconnected servers got the restored state.
func (n *nemesis) restoreAmong(ctx context.Context, m mishap, mark mark, few []*process) (isMeant bool, err error) {
	n.writers.pause()
	defer n.writers.resume()
	p, rest := few[0], except(n.c.members(), few...)
	if err := n.prepareRestore(ctx, p); err != nil {
		return false, err
	}
	apart := few
	// Also disconnect the remaining servers from each other, so that they cannot elect a leader.
	if m.prevails {
		apart = n.c.members()
	}
	if err := errors.Join(cut(ctx, rest, apart), cut(ctx, few[1:], rest)); err != nil {
		return false, err
	}
	before, _ := n.c.Last(p)
	answer := make(chan control.Result, 1)
	go func() { answer <- n.writers.restore(p, mark, rest) }()
	var answered time.Time
	var res control.Result
	err = n.c.Await(ctx, "the restore has reached all reachable servers", func() bool {
		select {
		case res = <-answer:
			answered = time.Now()
		default:
		}
		isMeant = true
		isOver := !answered.IsZero()
		for _, r := range few {
			s, _ := n.c.Last(r)
			isMeant, isOver = isMeant && s.Count > before.Count, isOver && s.At.After(answered)
		}
		return isMeant || isOver
	})
	if isMeant && m.isKilled {
		n.shoot(p)
	}
	if answered.IsZero() {
		res = <-answer
	}
	if res.Outcome == control.Acked {
		return false, fmt.Errorf("%s has acknowledged a restore that reached no majority", p.id)
	}
	return isMeant, err
}

// goOnWithout commits further commands without the servers that were killed or cut off during the
// Restore. The parameter next is the library that the new leader must run.
func (n *nemesis) goOnWithout(ctx context.Context, m mishap, few []*process, next library) error {
	rest := except(n.c.members(), few...)
	heir := rest[slices.IndexFunc(rest, func(r *process) bool { return r.library() == next })]
	n.c.setMembers(rest)
	if m.prevails {
		heir = few[1]
		n.c.setMembers(append(rest, heir))
		if err := cut(ctx, few[1:], nil); err != nil {
			return err
		}
	}
	if err := n.lead(ctx, heir); err != nil {
		return err
	}
	return n.follow(ctx, heir)
}

// settleRestore waits until all servers of this library have the leader's state. It reports whether
// the restore took effect, that is, whether that state contains the given mark.
//
// The other libraries treat a restore as committed at once, so their servers keep the restored
// state even if the cluster loses the restore. In that case settleRestore replaces each server in
// few that runs such a library with an empty server.
func (n *nemesis) settleRestore(ctx context.Context, mark mark, few []*process) (isKept bool, err error) {
	doubtful := slices.DeleteFunc(slices.Clone(few), func(p *process) bool { return p.library().name == ours })
	sound := except(n.c.members(), doubtful...)
	var state []control.Record
	for _, p := range sound {
		if err := n.follow(ctx, p); err != nil {
			return false, err
		}
		applied, err := p.applied(ctx)
		if err != nil {
			return false, err
		}
		if state == nil {
			state = applied
		}
		common := min(len(state), len(applied))
		if err := checkSame(sound[0].id, p.id, state[:common], applied[:common]); err != nil {
			return false, err
		}
	}
	if slices.ContainsFunc(state, func(r control.Record) bool { return r.Client == mark.client && r.Seq == mark.seq }) {
		return true, n.whole(ctx)
	}
	for _, p := range doubtful {
		if err := n.replaceByEmpty(ctx, p); err != nil {
			return false, err
		}
	}
	return false, n.whole(ctx)
}

// replaceByEmpty removes p permanently without checking its state, and adds a new server with
// the same library.
func (n *nemesis) replaceByEmpty(ctx context.Context, p *process) error {
	n.shoot(p)
	n.c.setMembers(except(n.c.members(), p))
	if err := n.change(ctx, p, remove); err != nil {
		return err
	}
	fresh, err := n.c.add(ctx, p)
	if err != nil {
		return err
	}
	if err := fresh.start(); err != nil {
		return err
	}
	return n.change(ctx, fresh, addVoter)
}

// cut blocks connections from the servers in from to the servers in to, and allows all their
// other connections.
func cut(ctx context.Context, from, to []*process) error {
	for _, p := range from {
		if res := p.do(ctx, callTimeout, control.Cut, url.Values{"cut": addresses(to)}, nil); res.Outcome != control.Acked {
			return fmt.Errorf("cutting %s off: %s", p.id, res.Error)
		}
	}
	return nil
}

func addresses(of []*process) (addrs []string) {
	for _, p := range of {
		addrs = append(addrs, p.addr)
	}
	return addrs
}

func except(all []*process, gone ...*process) []*process {
	return slices.DeleteFunc(slices.Clone(all), func(p *process) bool { return slices.Contains(gone, p) })
}
