package main

import (
	"context"
	"fmt"
	"net/url"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// This file has the actions that change the leader.

// lead makes p the leader: by a transfer, or by a forced election if the protocol version has
// no transfers.
func (n *nemesis) lead(ctx context.Context, p *process) error {
	for range 10 {
		lead, err := n.c.AwaitLeader(ctx)
		if err != nil {
			return err
		}
		if lead == p {
			return nil
		}
		if n.c.byAddr {
			_, err = n.elect(ctx, p, n.third(lead, p), lead)
		} else {
			_, err = n.handOver(ctx, lead, p)
		}
		if err != nil {
			return err
		}
	}
	return fmt.Errorf("%s (%s) can't be made the leader\n%s", p.id, p.library().name, n.c.describe())
}

// third returns a server other than p and q.
func (n *nemesis) third(p, q *process) *process {
	for _, r := range n.c.members() {
		if r != p && r != q {
			return r
		}
	}
	return nil
}

// handOver asks the leader p to transfer its leadership to q, or to any server if q is nil. It
// returns the leader afterwards, which may still be p, because a transfer can fail.
func (n *nemesis) handOver(ctx context.Context, p, q *process) (*process, error) {
	params := url.Values{}
	if q != nil {
		params = url.Values{"id": {q.id}, "addr": {q.addr}}
	}
	if p.do(ctx, callTimeout, control.Transfer, params, nil).Outcome == control.Acked {
		n.c.count(func(s *stats) { s.transfers[p.library().name]++ })
	}
	arrived := func() bool {
		lead := n.c.Leader()
		return lead != nil && lead != p && (q == nil || lead == q)
	}
	for deadline := time.Now().Add(3 * time.Second); !arrived() && time.Now().Before(deadline); {
		child.Sleep(ctx, child.PollInterval/2)
	}
	if err := n.whole(ctx); err != nil {
		return nil, err
	}
	return n.c.AwaitLeader(ctx)
}

// killLeader kills the leader p, waits for the next leader, and restarts p. It returns the new
// leader.
func (n *nemesis) killLeader(ctx context.Context, p *process) (*process, error) {
	n.shoot(p)
	next, err := n.c.AwaitLeader(ctx, p)
	if err != nil {
		return nil, err
	}
	return next, n.revive(ctx, p)
}

// pauseLeader suspends the process of the leader p until another server is elected, and
// returns that server. When p resumes, it still believes that it leads.
func (n *nemesis) pauseLeader(ctx context.Context, p *process) (*process, error) {
	if err := p.Pause(); err != nil {
		return nil, err
	}
	next, err := n.c.AwaitLeader(ctx, p)
	child.Sleep(ctx, time.Duration(n.rng.IntN(1000))*time.Millisecond)
	if err := p.Resume(); err != nil {
		return nil, err
	}
	if err != nil {
		return nil, err
	}
	return next, n.whole(ctx)
}

// elect forces the election of p in a cluster of three servers. The other two are the follower
// named voter and the current leader, named lead. elect suspends the follower until its log has
// fallen behind, and then kills the leader and resumes the follower. Now only p can win, and p
// needs the follower's vote. elect reports whether p was elected.
func (n *nemesis) elect(ctx context.Context, p, voter, lead *process) (bool, error) {
	if err := voter.Pause(); err != nil {
		return false, err
	}
	has, err := n.lastIndex(ctx, time.Now())
	if err == nil {
		err = n.c.Await(ctx, "the others have gone on without "+voter.id, func() bool {
			s, _ := n.c.Last(lead)
			return s.Commit > has
		})
	}
	n.shoot(lead)
	if err := voter.Resume(); err != nil {
		return false, err
	}
	if err != nil {
		return false, err
	}
	next, err := n.c.AwaitLeader(ctx, lead)
	if err != nil {
		return false, err
	}
	return next == p, n.revive(ctx, lead)
}

// lastIndex returns the leader's last index. It waits for a status that was requested after the
// given time.
func (n *nemesis) lastIndex(ctx context.Context, since time.Time) (uint64, error) {
	var last uint64
	err := n.c.Await(ctx, "the leader tells its last index", func() bool {
		lead := n.c.Leader()
		if lead == nil {
			return false
		}
		s, _ := n.c.Last(lead)
		last = s.Last
		return s.At.After(since)
	})
	return last, err
}
