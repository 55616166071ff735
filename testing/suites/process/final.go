package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
)

// serve waits until every node has answered a write and a read successfully.
func (c *clients) serve(ctx context.Context) error {
	for _, n := range c.nodes {
		for _, kind := range []kind{put, get} {
			if err := c.insist(ctx, n, kind); err != nil {
				return err
			}
		}
	}
	return nil
}

// insist retries an operation on n until it succeeds, or until the recovery timeout expires.
func (c *clients) insist(ctx context.Context, n *node, k kind) error {
	var last op
	for deadline := c.now() + recovery; c.now() < deadline && ctx.Err() == nil; child.Sleep(ctx, pauseAfterFailure) {
		o := op{Client: driverClient, Kind: k, Key: "serves/" + n.id}
		if k == put {
			o.Value = c.value(0)
		}
		if last = c.do(n, o); last.Outcome == done {
			return nil
		}
	}
	return fmt.Errorf("%s does not serve: %v", n.id, last)
}

// settle waits until all nodes have applied the whole log and are at the same index, and returns
// that index. settle does not compare the nodes' states, because the polling goroutines already
// compare the state hashes at each index. The clients must be paused.
func (c *cluster) settle(ctx context.Context) (index uint64, err error) {
	if err := c.awaitWhole(ctx); err != nil {
		return 0, err
	}
	asked := time.Now()
	err = c.Await(ctx, "all have applied the same", func() bool {
		var first seen
		for i, n := range c.nodes {
			s, up := c.Last(n)
			if i == 0 {
				first = s
			}
			if !up || s.At.Before(asked) || s.Applied != s.Last || s.Last != first.Last || s.HashIndex != first.HashIndex {
				return false
			}
		}
		index = first.HashIndex
		return true
	})
	return index, err
}

// lookEverywhere waits until all nodes are at the same index, reads the keys locally on every node,
// and adds the reads to the history. An earlier write whose outcome is unknown may take effect
// during the reads. In that case lookEverywhere starts again. The clients must be paused.
func (s *session) lookEverywhere(ctx context.Context, keys map[string][]op) error {
	const attempts = 5
	for range attempts {
		index, err := s.c.settle(ctx)
		if err != nil {
			return err
		}
		found := make([][]op, len(s.c.nodes))
		var group sync.WaitGroup
		for i, n := range s.c.nodes {
			group.Go(func() {
				for key := range keys {
					found[i] = append(found[i], s.clients.attempt(n, op{Client: driverClient, Kind: look, Key: key}))
				}
			})
		}
		group.Wait()
		looks := slices.Concat(found...)
		if !slices.ContainsFunc(looks, func(o op) bool { return o.Outcome != done || o.Index != index }) {
			s.clients.record(looks...)
			return nil
		}
	}
	return errors.New("the nodes keep applying entries although no client writes")
}
