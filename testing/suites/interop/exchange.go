package main

import (
	"context"
	"fmt"
)

// This file has the actions in which one library runs on the data that another has written.

// replace calls the given stop function on p. It then restarts p on the same data directory, with
// the library lib.
func (n *nemesis) replace(ctx context.Context, p *process, lib library, stop func(*process) error) error {
	if err := stop(p); err != nil {
		return err
	}
	p.setLibrary(lib)
	p.setFlags(n.c.flags(lib.name))
	way := fmt.Sprintf("%s -> %s", p.writer().name, lib.name)
	if err := n.start(ctx, p); err != nil {
		return err
	}
	n.c.count(func(s *stats) { s.taken[way]++ })
	return nil
}

// kill and stop are the two ways to end a process: by SIGKILL, or by a clean shutdown.
func (n *nemesis) kill(p *process) error { n.shoot(p); return nil }
func (n *nemesis) stop(p *process) error { return p.stop() }

// restart calls the given function to stop p, and then starts p again.
func (n *nemesis) restart(ctx context.Context, p *process, end func(*process) error) error {
	if err := end(p); err != nil {
		return err
	}
	return n.start(ctx, p)
}

// electAcross checks that p can be elected after q has changed its library. It forces two elections
// in which p needs q's vote. In the first, q runs p's library, so p learns that q supports that
// library's features. In the second, q runs its usual library again. electAcross reports whether p
// won both elections.
func (n *nemesis) electAcross(ctx context.Context, p, q *process) (bool, error) {
	usual := q.library()
	if err := n.replace(ctx, q, p.library(), n.kill); err != nil {
		return false, err
	}
	before, err := elected(n, ctx, p, q)
	if err != nil {
		return false, err
	}
	if err := n.replace(ctx, q, usual, n.kill); err != nil {
		return false, err
	}
	after, err := elected(n, ctx, p, q)
	return before && after, err
}

// takeOver restarts p with the library lib, makes it the leader, and then restarts it with its
// usual library.
func (n *nemesis) takeOver(ctx context.Context, p *process, lib library) error {
	usual := p.library()
	if err := n.replace(ctx, p, lib, n.kill); err != nil {
		return err
	}
	if err := n.lead(ctx, p); err != nil {
		return err
	}
	return n.replace(ctx, p, usual, n.stop)
}

// recoverAll waits until all servers have converged, kills them, rewrites their configuration with
// RecoverCluster, and starts them again. For p it uses the RecoverCluster of the library lib. Every
// other server is recovered with its own library.
func (n *nemesis) recoverAll(ctx context.Context, p *process, lib library) error {
	n.writers.pause()
	defer n.writers.resume()
	if err := n.converge(ctx); err != nil {
		return err
	}
	var servers []forced
	for _, q := range n.c.members() {
		n.shoot(q)
		servers = append(servers, forced{q.id, q.addr})
	}
	for _, q := range n.c.members() {
		by := q.library()
		if q == p {
			by = lib
		}
		if err := q.recover(ctx, by, servers); err != nil {
			return err
		}
	}
	for _, q := range n.c.members() {
		if err := q.start(); err != nil {
			return err
		}
	}
	return n.whole(ctx)
}
