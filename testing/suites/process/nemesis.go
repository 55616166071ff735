package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
)

// nemesis injects faults into the cluster, one after the other. Each kind of fault has a function
// that injects the fault, waits until it has had an effect, and then ends it. If the fault had no
// effect, the function returns an error. After each fault the cluster must recover by itself.
type nemesis struct {
	c   *cluster
	rng *rand.Rand
}

// fault is a named kind of fault, with the function that injects it.
type fault struct {
	name string
	run  func(context.Context) error
}

// faults returns all kinds of faults that this machine supports.
func (n *nemesis) faults() []fault {
	all := []fault{
		{"kill follower", n.killFollower},
		{"kill leader", n.killLeader},
		{"kill most", n.killMost},
		{"kill all", n.killAll},
		{"stop follower", n.stopFollower},
		{"stop leader", n.stopLeader},
		{"limit follower", func(ctx context.Context) error { return n.onFollower(ctx, n.limit) }},
		{"limit leader", n.limitLeader},
		{"reset all", n.resetAll},
	}
	if n.smallDisk() != nil {
		all = append(all, fault{"full disk", n.fullDisk})
	}
	for _, p := range netFaults {
		all = append(all, fault{p.name(), func(ctx context.Context) error { return n.disturb(ctx, p) }})
	}
	return all
}

// hold keeps a fault in force for a random time of up to a second.
func (n *nemesis) hold(ctx context.Context) {
	child.Sleep(ctx, time.Duration(n.rng.Int64N(int64(time.Second))))
}

// onFollower calls f with a node that doesn't lead.
func (n *nemesis) onFollower(ctx context.Context, f func(context.Context, *node) error) error {
	lead, err := n.c.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	rest := n.c.others(lead)
	return f(ctx, rest[n.rng.IntN(len(rest))])
}

func (n *nemesis) killFollower(ctx context.Context) error {
	return n.onFollower(ctx, func(ctx context.Context, p *node) error {
		if err := p.Kill(); err != nil {
			return err
		}
		n.hold(ctx)
		return p.start()
	})
}

// killLeader kills the leader, waits until another node is elected, and restarts the old
// leader.
func (n *nemesis) killLeader(ctx context.Context) error {
	lead, err := n.c.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	if err := lead.Kill(); err != nil {
		return err
	}
	if _, err := n.c.AwaitLeader(ctx, lead); err != nil {
		return err
	}
	n.hold(ctx)
	return lead.start()
}

// killMost kills the leader and enough other nodes that the rest has no quorum, and then
// restarts them.
func (n *nemesis) killMost(ctx context.Context) error {
	lead, err := n.c.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	victims := append(n.shuffled(n.c.others(lead))[:len(n.c.nodes)/2], lead)
	if err := each(victims, (*node).Kill); err != nil {
		return err
	}
	n.hold(ctx)
	return each(victims, (*node).start)
}

// killAll kills all nodes and restarts them. The old leader stays down until the others have
// elected a new leader. This tests that the followers have stored every entry that they
// acknowledged.
func (n *nemesis) killAll(ctx context.Context) error {
	lead, err := n.c.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	if err := each(n.c.nodes, (*node).Kill); err != nil {
		return err
	}
	if err := each(n.c.others(lead), (*node).start); err != nil {
		return err
	}
	if _, err := n.c.AwaitLeader(ctx, lead); err != nil {
		return err
	}
	n.hold(ctx)
	return lead.start()
}

// each calls f for all nodes concurrently.
func each(nodes []*node, f func(*node) error) error {
	errs := make([]error, len(nodes))
	var group sync.WaitGroup
	for i, p := range nodes {
		group.Go(func() { errs[i] = f(p) })
	}
	group.Wait()
	return errors.Join(errs...)
}

func (n *nemesis) shuffled(nodes []*node) []*node {
	nodes = slices.Clone(nodes)
	n.rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	return nodes
}

// stopFollower suspends a follower's process until the other nodes have made progress without it.
func (n *nemesis) stopFollower(ctx context.Context) error {
	return n.onFollower(ctx, func(ctx context.Context, p *node) error {
		return n.stopped(ctx, p, func() error {
			has := n.c.newest()
			return n.c.Await(ctx, "the others have gone on without "+p.id, func() bool { return n.c.newest() > has+20 })
		})
	})
}

// stopLeader suspends the leader until another node is elected. When the old leader resumes,
// it still believes that it leads, and has client requests waiting.
func (n *nemesis) stopLeader(ctx context.Context) error {
	lead, err := n.c.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	return n.stopped(ctx, lead, func() error {
		_, err := n.c.AwaitLeader(ctx, lead)
		return err
	})
}

// stopped suspends p while the function wait runs.
func (n *nemesis) stopped(ctx context.Context, p *node, wait func() error) error {
	if err := p.Pause(); err != nil {
		return err
	}
	err := wait()
	n.hold(ctx)
	return errors.Join(err, p.Resume())
}

// limits are the file size limits to test. A node's writes beyond the limit fail. The first limit
// allows no write at all. The second allows writes only to the first of bbolt's two meta pages, and
// the third allows writes only to those two pages.
var limits = []uint64{0, 4 << 10, 8 << 10}

// limitLeader limits the size of the leader's files, so that its writes fail and it must step
// down.
func (n *nemesis) limitLeader(ctx context.Context) error {
	lead, err := n.c.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	return n.limit(ctx, lead)
}

// limit makes p's writes fail with EFBIG, until p has logged the error and another node leads.
func (n *nemesis) limit(ctx context.Context, p *node) error {
	live := p.Current()
	if live == nil {
		return fmt.Errorf("%s: %w", p.id, child.ErrDown)
	}
	limit := limits[n.rng.IntN(len(limits))]
	limitTo := func(limit uint64) error {
		// ESRCH means that the process has exited.
		if err := limitFileSize(live.Pid(), limit); !errors.Is(err, syscall.ESRCH) {
			return err
		}
		return nil
	}
	return n.sickDisk(ctx, p, syscall.EFBIG,
		func() error { return limitTo(limit) }, func() error { return limitTo(noLimit) })
}

// smallDisk returns a node that has its own file system, or nil if there is none.
func (n *nemesis) smallDisk() *node {
	for _, p := range n.c.nodes {
		if p.disk.tmpfs != nil {
			return p
		}
	}
	return nil
}

// fullDisk fills the file system of a node.
func (n *nemesis) fullDisk(ctx context.Context) error {
	p := n.smallDisk()
	return n.sickDisk(ctx, p, syscall.ENOSPC, p.disk.fill, p.disk.empty)
}

// sickDisk makes p's disk fail until p has logged the error and another node is the leader. It then
// repairs the disk. The node p is allowed to exit if it cannot save its vote, and sickDisk then
// restarts it. If p has not exited, it must recover by itself.
func (n *nemesis) sickDisk(ctx context.Context, p *node, want error, fail, heal func() error) error {
	p.AllowFailure(true)
	defer p.AllowFailure(false)
	log := p.LogSize()
	var wrong error
	err := n.c.Await(ctx, fmt.Sprintf("%s says %q and another node leads", p.id, want), func() bool {
		wrong = fail() // repeated, because the node may have freed space
		lead := n.c.Leader()
		return wrong != nil || lead != nil && lead != p && p.logSays(log, want.Error())
	})
	n.hold(ctx)
	if err = errors.Join(err, wrong, heal()); err != nil {
		return err
	}
	err = n.c.Await(ctx, "all have recovered from the full disk of "+p.id, func() bool {
		if p.Current() == nil {
			wrong = p.start()
		}
		return wrong != nil || n.c.whole()
	})
	return errors.Join(err, wrong)
}

// resetAll resets all connections again and again.
func (n *nemesis) resetAll(ctx context.Context) error {
	const rounds, pause = 20, 100 * time.Millisecond
	ls := all(n.c.net.links)
	before := ls.hits()
	for range rounds {
		ls.reset()
		child.Sleep(ctx, pause)
	}
	if ls.hits() == before {
		return errors.New("there was no connection to reset")
	}
	return nil
}

// netFault is a fault of the network links between two sides of the cluster.
type netFault struct {
	mode  mode
	where string
	// deposes is true if the fault makes the nodes that are cut off from the leader elect a new
	// leader.
	deposes bool
	links   func(net *network, side, rest []int) links
	side    func(n *nemesis, lead *node) []*node
}

func (p netFault) name() string { return p.mode.String() + " " + p.where }

var netFaults = []netFault{
	{cut, "leader", true, bothWays, theLeader},
	{cut, "leader out", true, outward, theLeader},
	{cut, "leader in", false, inward, theLeader},
	{cut, "follower", false, bothWays, aFollower},
	{cut, "minority", true, bothWays, aMinority},
	{swallow, "leader", true, bothWays, theLeader},
	{swallow, "follower in", false, inward, aFollower},
	{stall, "leader", true, bothWays, theLeader},
	{stall, "follower in", false, inward, aFollower},
	{delay, "all", false, outward, everybody},
	{slow, "leader out", false, outward, theLeader},
}

func bothWays(net *network, side, rest []int) links {
	return append(net.between(side, rest), net.between(rest, side)...)
}
func outward(net *network, side, rest []int) links { return net.between(side, rest) }
func inward(net *network, side, rest []int) links  { return net.between(rest, side) }

func theLeader(_ *nemesis, lead *node) []*node { return []*node{lead} }
func everybody(n *nemesis, _ *node) []*node    { return n.c.nodes }

func aFollower(n *nemesis, lead *node) []*node { return n.shuffled(n.c.others(lead))[:1] }

// aMinority returns the largest minority that includes the leader.
func aMinority(n *nemesis, lead *node) []*node {
	return append(n.shuffled(n.c.others(lead))[:(len(n.c.nodes)-1)/2-1], lead)
}

// disturb applies a network fault, and keeps it in force until it has affected some traffic. If the
// fault cuts off the leader, disturb also waits until the other nodes have elected a new leader.
func (n *nemesis) disturb(ctx context.Context, p netFault) error {
	lead, err := n.c.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	side := p.side(n, lead)
	rest := n.c.others(side...)
	if len(rest) == 0 {
		rest = side
	}
	ls := p.links(n.c.net, indexes(side), indexes(rest))
	before := ls.hits()
	ls.set(p.mode)
	if p.deposes {
		_, err = n.c.AwaitLeader(ctx, side...)
	}
	if err == nil {
		err = n.c.Await(ctx, "the fault has affected some traffic", func() bool { return ls.hits() > before })
	}
	n.hold(ctx)
	ls.set(open)
	return err
}

func indexes(nodes []*node) (is []int) {
	for _, p := range nodes {
		is = append(is, p.index)
	}
	return is
}
