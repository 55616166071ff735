package hosttest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/pacing"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/testing/internal/sim"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file has the checks at the end of a simulation of hosts.

const (
	// balanceWithin is how long the leaders may take to return to their preferred hosts. The limit
	// is high because a leader backs off after several leadership transfers.
	balanceWithin = 20 * time.Minute

	// quietTime is how long the leaders must remain unchanged after the clients have stopped and
	// the faults have ended.
	quietTime = 5 * time.Second
)

// checkEnd stops the clients and checks the states, the status, the leaders and the resources of
// the recovered hosts.
func (f *fleet) checkEnd() {
	for _, g := range f.groups {
		g.endClients()
	}
	f.calls.Wait()
	for _, g := range f.groups {
		g.checkStates()
	}
	if !f.await(f.opts.SettleWithin, 3*time.Second, wrongHostStatus, func() error { return firstError(f.hosts, (*machine).checkStatus) }) ||
		!f.await(balanceWithin, 3*time.Second, unbalanced, func() error { return firstError(f.groups, (*simGroup).checkLeader) }) ||
		!f.await(f.opts.SettleWithin, 3*time.Second, leakedResource, func() error { return firstError(f.hosts, (*machine).checkResources) }) {
		return
	}
	before := f.terms()
	time.Sleep(quietTime)
	after := f.terms()
	for name, term := range before {
		if after[name] != term {
			f.fail(unbalanced, "%s has lost its leader of term %d although there was no fault", name, term)
		}
	}
	if err := sim.Pick(f.rng, f.hosts...).checkMemberships(); err != nil {
		f.fail(wrongHostStatus, "%v", err)
	}
}

func firstError[T any](all []T, check func(T) error) error {
	for _, one := range all {
		if err := check(one); err != nil {
			return err
		}
	}
	return nil
}

// terms returns the term of each group's leader. It leaves out a leader that was the target of a
// requested transfer.
func (f *fleet) terms() map[string]uint64 {
	terms := map[string]uint64{}
	for _, g := range f.groups {
		if m, r := g.leader(); r != nil && !g.chosen[m] {
			terms[g.name] = r.Status().Term
		}
	}
	return terms
}

// checkStates commits one more write, and then compares every replica with a replay of the history.
func (g *simGroup) checkStates() {
	f := g.fleet
	call := func(m *machine, do func(context.Context, *simReplica) error) error {
		f.tend()
		if r := m.replica(g); r != nil {
			return within(f.opts.SettleWithin, func(ctx context.Context) error { return do(ctx, r) })
		}
		return fmt.Errorf("%s does not run on %s", g, m)
	}
	write := func(ctx context.Context, r *simReplica) error { return g.write(ctx, r, f.rng, 0, 0) }
	if !f.await(f.opts.SettleWithin, time.Second, unsettledHosts, func() error { return call(sim.Pick(f.rng, g.members...), write) }) {
		return
	}
	log, err := g.ledger.log(g.history.Operations())
	if err != nil {
		return // checkHistory reports this error
	}
	replay := &markedState{FSM: f.opts.NewFSM(g.name)}
	defer sim.CloseFSM(replay.FSM)
	var tickets sim.Tickets
	for i := range log {
		tickets.Watch(func() { replay.Apply(&log[i]) })
	}
	if err := tickets.Err(); err != nil {
		f.fail(sim.AllRefused, "in %s %v", g, err)
	}
	compare := func(ctx context.Context, r *simReplica) error {
		if err := g.read(ctx, r, f.rng, 0); err != nil {
			return err
		}
		r.fsm.mu.Lock()
		defer r.fsm.mu.Unlock()
		if own := r.fsm.state; own.last == replay.last && !f.opts.SameState(own.FSM, replay.FSM) {
			f.fail(divergedReplica, "%s on %s has the state %s", g, r.fsm.server, sim.StatesApart(own.FSM, replay.FSM))
		}
		return nil
	}
	for _, m := range g.members {
		f.await(f.opts.SettleWithin, time.Second, unsettledHosts, func() error { return call(m, compare) })
	}
}

// checkLeader returns nil if the group's leader is on the host with the highest leadership
// priority, or was the target of a requested leadership transfer.
func (g *simGroup) checkLeader() error {
	leader, own := g.leader()
	if leader == nil {
		return fmt.Errorf("%s has no leader%s", g, g.describe())
	}
	for _, m := range g.members {
		if r := m.replica(g); r != nil && r.conf.LeaderPriority > own.conf.LeaderPriority && !r.conf.AvoidLeadership && !own.conf.AvoidLeadership && !g.chosen[leader] {
			return fmt.Errorf("%s leads %s, although %s has a higher priority%s", leader, g, m, g.describe())
		}
	}
	return nil
}

func (m *machine) checkStatus() error {
	p := m.running()
	if p == nil {
		return fmt.Errorf("%s is down", m)
	}
	s := p.Status()
	if len(s.Leaderless)+len(s.Stopped)+len(s.Removed)+len(s.Joining)+len(s.Silent) > 0 || s.Running != len(m.groups()) || s.Disk.Stalled || s.Disk.Space.Low {
		return fmt.Errorf("%s should run the groups %v without trouble, but reports the status %+v and the disk space %+v", m, m.groups(), s, s.Disk.Space)
	}
	return nil
}

// checkResources returns an error if an idle host still uses some of its memory budget, or if its
// log holds too much garbage.
func (m *machine) checkResources() error {
	// A generous allowance: the log keeps four segments, and each may exceed its size limit by one
	// batch.
	const garbage = 16 * hostSegment
	p := m.running()
	if held := private.BudgetOfHost(p.Host).InUse(); held != (pacing.Use{}) {
		return fmt.Errorf("%s is idle, but still uses %+v of its memory budget", m, held)
	}
	if d := p.Status().Disk; d.LogBytes > 2*d.LiveBytes+garbage {
		return fmt.Errorf("the log of %s has %d bytes, of which only %d are live", m, d.LogBytes, d.LiveBytes)
	}
	return nil
}

func (m *machine) checkMemberships() error {
	var all []string
	for _, other := range m.fleet.hosts {
		all = append(all, other.id)
	}
	found, err := m.running().Memberships(context.Background(), all...)
	if names := slices.Sorted(maps.Keys(found)); err != nil || !slices.Equal(names, m.groups()) {
		return fmt.Errorf("%s is a member of %v, but Memberships returns %v, %v", m, m.groups(), names, err)
	}
	return nil
}

// groups returns the sorted names of the groups of which the host is a member.
func (m *machine) groups() (names []string) {
	for _, g := range m.fleet.groups {
		if slices.Contains(g.members, m) {
			names = append(names, g.name)
		}
	}
	slices.Sort(names)
	return names
}

// checkHistory checks that the group's calls are linearizable, and counts them.
func (g *simGroup) checkHistory() {
	f, ops := g.fleet, g.history.Operations()
	log, err := g.ledger.log(ops)
	if err != nil {
		f.fail(divergedReplica, "%s: %v", g, err)
		return
	}
	var replays []raft.FSM
	model := rafttest.Model{
		NewFSM: func() raft.FSM {
			fsm := f.opts.NewFSM(g.name)
			replays = append(replays, fsm)
			return &markedState{FSM: fsm}
		},
		Read: func(fsm raft.FSM, query any) any { return fsm.(*markedState).read(f.opts.Read, query) },
		Equal: func(a, b any) bool {
			if x, isRead := a.(markedRead); isRead {
				y := b.(markedRead)
				return x.After == y.After && (f.opts.Read == nil || f.opts.Equal(x.Result, y.Result))
			}
			return a == nil && b == nil || f.opts.Equal(a, b)
		},
	}
	if v, ok := errors.AsType[*rafttest.Violation](model.Check(ops, log)); ok {
		f.fail(v.Property, "%s: %s", g, v.Detail)
	}
	for _, fsm := range replays {
		// The error is ignored: Close was already checked on the replicas' FSMs.
		_ = sim.CloseFSM(fsm)
	}
	for _, op := range ops {
		switch {
		case op.Outcome != rafttest.Done:
		case op.Via == viaRestore:
			f.report.Restores++
		case op.Kind == rafttest.Read:
			f.report.Reads++
		default:
			f.report.Writes++
		}
	}
}
