package main

import (
	"context"
	"slices"
)

// A story is the fixed list of steps with which a run begins. It expects a healthy cluster,
// and leaves the cluster healthy.
type story func(*session) []step

// tour returns steps that run every scenario for every ordered pair of libraries. The last step
// kills all servers at once.
func tour(s *session) []step {
	var steps []step
	for _, pair := range s.pairs() {
		for _, sc := range s.scenarios(pair) {
			steps = append(steps, s.nemesis.show(sc, pair.from, pair.to))
		}
	}
	return append(steps, step{"all killed", s.nemesis.restartAll})
}

// pair is an ordered pair of libraries. A server of the first one leads or acts.
type pair struct{ from, to library }

// pairs returns all ordered pairs of the cluster's libraries. If there is only one library, it
// is paired with itself.
func (s *session) pairs() []pair {
	var libs []library
	for _, p := range s.c.members() {
		if !slices.Contains(libs, p.library()) {
			libs = append(libs, p.library())
		}
	}
	if len(libs) == 1 {
		return []pair{{libs[0], libs[0]}}
	}
	var pairs []pair
	for _, a := range libs {
		for _, b := range libs {
			if a != b {
				pairs = append(pairs, pair{a, b})
			}
		}
	}
	return pairs
}

// scenarios returns the scenarios that this cluster can run between two libraries.
func (s *session) scenarios(between pair) []scenario {
	libs := map[library]int{}
	for _, p := range s.c.members() {
		libs[p.library()]++
	}
	switch {
	case len(libs) > 2:
		return several
	case len(libs) == 1 || libs[between.from] == 1:
		return slices.Concat(directed, alone)
	default:
		return directed
	}
}

// random picks a random step. A run uses such steps after it has finished its fixed steps.
func (s *session) random() step {
	n := s.nemesis
	pairs := s.pairs()
	between := pairs[n.rng.IntN(len(pairs))]
	all := s.scenarios(between)
	i := n.rng.IntN(len(all) + 1)
	if i == len(all) {
		return step{"all killed", n.restartAll}
	}
	return step{all[i].name, func(ctx context.Context) error {
		_, err := n.try(ctx, all[i], between.from, between.to)
		return err
	}}
}

// These names in the coverage table stand for a whole sequence of steps rather than for a single
// action.
const (
	rollingUpgrade   = "rolling upgrade"
	rollingDowngrade = "rolling downgrade"
)

// upgrade returns the steps of a rolling upgrade to the named library and a rolling downgrade. For
// the upgrade each server is killed, and for the downgrade each server is stopped cleanly. Each
// server becomes the leader once with its new library. After each of the two phases, the steps
// check that no write is lost and that all servers agree.
func upgrade(name string) story {
	return func(s *session) []step {
		n, to, from := s.nemesis, s.libs[name], s.libs[s.o.mix[0]]
		var steps []step
		roll := func(scenario string, to, from library, stop func(*process) error) {
			for _, p := range s.c.members() {
				steps = append(steps,
					step{"change the library", func(ctx context.Context) error { return n.replace(ctx, p, to, stop) }},
					step{"lead", func(ctx context.Context) error {
						if err := n.lead(ctx, p); err != nil {
							return err
						}
						return n.follow(ctx, p)
					}})
			}
			steps = append(steps, step{scenario, func(ctx context.Context) error {
				if err := s.checkpoint(ctx); err != nil {
					return err
				}
				s.c.covered.note(scenario, to, from)
				return nil
			}})
		}
		roll(rollingUpgrade, to, from, n.kill)
		roll(rollingDowngrade, from, to, n.stop)
		return steps
	}
}

// mixProtocols returns the steps for a cluster that starts with protocol version 2. First the
// servers of one library switch to version 3, and then the servers of the other library do.
func mixProtocols(s *session) []step {
	n, libs := s.nemesis, s.pairs()[0]
	a, b := libs.from, libs.to
	set := func(lib library, flag string) step {
		return step{"change the protocol version", func(ctx context.Context) error {
			for _, p := range s.c.members() {
				if p.library() != lib {
					continue
				}
				p.setFlags([]string{flag})
				if err := n.restart(ctx, p, n.kill); err != nil {
					return err
				}
			}
			return nil
		}}
	}
	const two, three = "-protocol=2", "-protocol=3"
	return []step{
		n.show(protocols.both2, a, b), n.show(protocols.both2, b, a),
		set(b, three),
		n.show(protocols.lead2, a, b), n.show(protocols.lead3, b, a),
		set(b, two), set(a, three),
		n.show(protocols.lead3, a, b), n.show(protocols.lead2, b, a),
	}
}
