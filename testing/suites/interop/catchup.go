package main

import (
	"context"
	"time"

	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// This file has the actions that make a server fall behind and then let it catch up.

// follow waits until p has applied 50 more client commands.
func (n *nemesis) follow(ctx context.Context, p *process) error {
	const more = 50
	before, _ := n.c.Last(p)
	return n.c.Await(ctx, p.id+" has applied more commands", func() bool {
		s, _ := n.c.Last(p)
		return s.Count >= before.Count+more
	})
}

// lag keeps the follower p down until the leader has compacted the entries that p needs. It reports
// whether p was then sent a snapshot. p may get none if the leader changes, because the new leader
// may still have the entries.
func (n *nemesis) lag(ctx context.Context, p *process) (bool, error) {
	n.shoot(p)
	has, err := n.lastIndex(ctx, time.Now())
	if err != nil {
		return false, err
	}
	asked := time.Now()
	err = n.c.Await(ctx, "the leader has compacted past "+p.id, func() bool {
		lead := n.c.Leader()
		if lead == nil {
			return false
		}
		if time.Since(asked) > time.Second {
			asked = time.Now()
			lead.do(ctx, callTimeout, control.Snapshot, nil, nil)
		}
		s, _ := n.c.Last(lead)
		return s.First > has+1
	})
	if err != nil {
		return false, err
	}
	if err := n.start(ctx, p); err != nil {
		return false, err
	}
	s, _ := n.c.Last(p)
	return s.Installs > 0, nil
}

// largeEntries sends the leader some large commands while p is down and the clients are paused.
// It reports whether p caught up from the log, without a snapshot.
func (n *nemesis) largeEntries(ctx context.Context, lead, p *process) (bool, error) {
	const count, size = 12, 1 << 20
	n.writers.pause()
	defer n.writers.resume()
	n.shoot(p)
	acked := n.writers.burst(lead, count, size)
	if err := n.start(ctx, p); err != nil {
		return false, err
	}
	s, _ := n.c.Last(p)
	return acked == count && s.Installs == 0, nil
}

// userRestore pauses the clients and makes the leader call Restore with a snapshot of its own
// current state. The state does not change, but the leader must still send the snapshot to every
// other server. userRestore reports whether Restore succeeded and p received the snapshot.
func (n *nemesis) userRestore(ctx context.Context, lead, p *process) (bool, error) {
	n.writers.pause()
	defer n.writers.resume()
	if err := n.converge(ctx); err != nil {
		return false, err
	}
	// hashicorp/raft takes no snapshot if the last entry is a configuration.
	n.writers.burst(lead, 1, 1)
	before, _ := n.c.Last(p)
	done := lead.do(ctx, callTimeout, control.Restore, nil, nil).Outcome == control.Acked
	if err := n.converge(ctx); err != nil {
		return false, err
	}
	after, _ := n.c.Last(p)
	return done && after.Installs > before.Installs, nil
}
