package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// nemesis injects faults and operator actions into the cluster. Its actions run one after the
// other, and each ends with a healthy cluster or with an error.
type nemesis struct {
	c        *cluster
	writers  *writers
	rng      *rand.Rand
	progress func(action string)
}

const (
	// recovery is how long a cluster may take to elect a leader and bring all followers up to date.
	// It is long because hashicorp/raft waits up to ten seconds before it retries an unreachable
	// server.
	recovery = 60 * time.Second
	// callTimeout bounds a call that changes the cluster.
	callTimeout = 10 * time.Second
)

// step is an action with its name.
type step struct {
	name string
	run  func(context.Context) error
}

// do runs a step.
func (n *nemesis) do(ctx context.Context, s step) error {
	n.progress(s.name)
	start := n.c.Now()
	err := s.run(ctx)
	took := n.c.Now() - start
	n.c.count(func(st *stats) {
		a := st.actions[s.name]
		st.actions[s.name] = action{a.times + 1, max(a.slowest, took)}
	})
	if err != nil {
		return fmt.Errorf("%s: %w", s.name, err)
	}
	return nil
}

// whole waits until the cluster is healthy: all servers are running, agree on the leader, and have
// applied as many commands as the leader had at the start of the wait. If a hashicorp/raft leader
// has stopped replicating, whole restarts that leader and waits again.
func (n *nemesis) whole(ctx context.Context) error {
	var goal int
	var stall stall
	err := n.c.Await(ctx, "all follow one leader and have caught up", func() bool {
		lead := n.c.Leader()
		if lead == nil {
			return false
		}
		if s, _ := n.c.Last(lead); goal == 0 {
			goal = s.Count
		}
		if stall.see(n.c, lead) {
			return true
		}
		return !slices.ContainsFunc(n.c.members(), func(p *process) bool {
			s, up := n.c.Last(p)
			return !up || time.Since(s.At) > fresh || s.Leader != lead.id || s.Count < goal
		})
	})
	if err != nil || !stall.found {
		return err
	}
	if err := n.cure(ctx, stall.leader); err != nil {
		return err
	}
	return n.whole(ctx)
}

// converge waits until all servers have the same log and the same state, and neither has changed
// for a while. The clients must be paused.
func (n *nemesis) converge(ctx context.Context) error {
	if err := n.whole(ctx); err != nil {
		return err
	}
	lead, err := n.c.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	lead.do(ctx, callTimeout, control.Barrier, nil, nil)
	const rest = 500 * time.Millisecond
	type essence struct {
		count       int
		last        uint64
		chain, lead string
	}
	var common essence
	var since time.Time
	return n.c.Await(ctx, "all servers are the same", func() bool {
		for i, p := range n.c.members() {
			st, up := n.c.Last(p)
			now := essence{st.Count, st.Last, st.Chain, st.Leader}
			if i == 0 && now != common || since.IsZero() {
				common, since = now, time.Now()
			}
			if !up || now != common || st.At.Before(since) || st.Commit != st.Last {
				return false
			}
		}
		return time.Since(since) > rest
	})
}

// throughout makes p the leader, calls f, and reports whether p remained the leader the whole time.
// If p loses the leadership, f sends its requests to the new leader.
func (n *nemesis) throughout(ctx context.Context, p *process, f func() error) (bool, error) {
	if err := n.lead(ctx, p); err != nil {
		return false, err
	}
	before, _ := n.c.Last(p)
	if err := f(); err != nil {
		return false, err
	}
	asked := time.Now()
	var after seen
	err := n.c.Await(ctx, p.id+" tells whether it led", func() bool {
		after, _ = n.c.Last(p)
		return after.At.After(asked)
	})
	return before.State == "Leader" && after.State == "Leader" && before.Term == after.Term, err
}

// shoot kills p.
func (n *nemesis) shoot(p *process) {
	n.c.Fail(p.Kill())
	n.c.count(func(s *stats) { s.kills++ })
}

// revive starts p after a random delay of up to a second.
func (n *nemesis) revive(ctx context.Context, p *process) error {
	child.Sleep(ctx, time.Duration(n.rng.IntN(1000))*time.Millisecond)
	return n.start(ctx, p)
}

// start starts p and waits until the cluster is healthy.
func (n *nemesis) start(ctx context.Context, p *process) error {
	if err := p.start(); err != nil {
		return err
	}
	return n.whole(ctx)
}

// restartAll kills every server and starts all of them again.
func (n *nemesis) restartAll(ctx context.Context) error {
	for _, p := range n.c.members() {
		n.shoot(p)
	}
	for _, p := range n.c.members() {
		if err := p.start(); err != nil {
			return err
		}
	}
	return n.whole(ctx)
}

// The method with restarts p with additional flags, calls f, and restarts p with its usual flags.
func (n *nemesis) with(ctx context.Context, p *process, flags []string, f func() (bool, error)) (bool, error) {
	usual := p.flags()
	set := func(flags []string) error {
		p.setFlags(flags)
		return n.restart(ctx, p, n.kill)
	}
	if err := set(append(usual, flags...)); err != nil {
		return false, err
	}
	shown, err := f()
	if err != nil {
		return false, err
	}
	return shown, set(usual)
}
