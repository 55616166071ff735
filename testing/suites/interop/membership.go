package main

import (
	"context"
	"fmt"
	"net/url"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// This file has the actions that change the configuration.

// change is a call that changes a server's membership.
type change struct {
	op   string // the value of the "op" parameter in the control.Member request
	want string // the server's suffrage after the change; empty if the server is then not a member
}

var (
	addVoter    = change{"voter", "Voter"}
	addNonvoter = change{"nonvoter", "Nonvoter"}
	addServer   = change{"server", "Voter"}
	demote      = change{"demote", "Nonvoter"}
	remove      = change{"remove", ""}
)

// change applies the given changes to p's membership, in order. It sends each change to the current
// leader, and retries until the change has taken effect.
func (n *nemesis) change(ctx context.Context, p *process, changes ...change) error {
	for _, ch := range changes {
		if err := n.changeOnce(ctx, p, ch); err != nil {
			return err
		}
	}
	return nil
}

func (n *nemesis) changeOnce(ctx context.Context, p *process, ch change) error {
	var last control.Result
	deadline := time.Now().Add(recovery)
	for time.Now().Before(deadline) {
		lead, err := n.c.AwaitLeader(ctx)
		if err != nil {
			return err
		}
		last = lead.do(ctx, callTimeout, control.Member, url.Values{"op": {ch.op}, "id": {p.id}, "addr": {p.addr}}, nil)
		if last.Outcome == control.Acked {
			n.c.count(func(s *stats) { s.members[ch.op]++ })
			return n.c.Await(ctx, fmt.Sprintf("%s is known as %q", p.id, ch.want), func() bool {
				lead := n.c.Leader()
				return lead != nil && n.suffrage(lead, p) == ch.want
			})
		}
		child.Sleep(ctx, 100*time.Millisecond)
	}
	return fmt.Errorf("%s of %s: %s\n%s", ch.op, p.id, last.Error, n.c.describe())
}

// suffrage returns p's suffrage in the configuration of the server lead, or "" if p is not a
// member.
func (n *nemesis) suffrage(lead, p *process) string {
	s, _ := n.c.Last(lead)
	for _, srv := range s.Servers {
		if srv.ID == p.id {
			return srv.Suffrage
		}
	}
	return ""
}

// join replaces the server old with a new server that runs the same library. It applies the given
// membership changes to the new server, and then removes old permanently.
func (n *nemesis) join(ctx context.Context, old *process, changes ...change) error {
	fresh, err := n.c.add(ctx, old)
	if err != nil {
		return err
	}
	if err := fresh.start(); err != nil {
		return err
	}
	for _, ch := range changes {
		if err := n.change(ctx, fresh, ch); err != nil {
			return err
		}
		if err := n.whole(ctx); err != nil {
			return err
		}
	}
	if err := n.change(ctx, old, remove); err != nil {
		return err
	}
	if err := n.c.retire(ctx, old); err != nil {
		return err
	}
	return n.whole(ctx)
}

// removeLeader makes the leader p remove itself, and then makes the next leader add p again. It
// returns the next leader.
func (n *nemesis) removeLeader(ctx context.Context, p *process) (*process, error) {
	if err := n.change(ctx, p, remove); err != nil {
		return nil, err
	}
	next, err := n.c.AwaitLeader(ctx, p)
	if err != nil {
		return nil, err
	}
	if err := n.change(ctx, p, addVoter); err != nil {
		return nil, err
	}
	return next, n.whole(ctx)
}
