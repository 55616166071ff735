package main

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// This file has the scenarios in which a cluster without a cluster ID is upgraded under load,
// and must end up with an ID.

const (
	idAfterUpgrade = "one ID after an upgrade"
	idAfterReturn  = "one ID after going back and upgrading again"
	idWithoutOne   = "one ID with a member dead throughout"
)

// idJobs returns the test jobs, one per cluster, that together cover all entries of idCells.
func idJobs(earlier []string) []job {
	var all []job
	for _, name := range earlier {
		add := func(kind string, tell story) {
			all = append(all, job{kind + " " + name, []string{name, name, name}, func(o *options) {
				o.story, o.others, o.duration = tell, []string{ours}, 0
			}})
		}
		add("ID, twice upgraded", upgradeTwice)
		add("ID, dead member", upgradeWithoutOne)
	}
	return all
}

// idCells returns the coverage table entries for upgrades from the given libraries.
func idCells(earlier []string) []cell {
	var cells []cell
	for _, scenario := range []string{idAfterUpgrade, idAfterReturn, idWithoutOne} {
		for _, name := range earlier {
			cells = append(cells, cell{scenario, ours, name})
		}
	}
	return cells
}

// upgradeTwice upgrades all servers, downgrades them, and upgrades them again. The cluster ID
// must stay the same.
func upgradeTwice(s *session) []step {
	n, earlier := s.nemesis, s.libs[s.o.mix[0]]
	var id string
	return []step{
		s.roll(s.libs[ours], n.stop), s.identified(&id), s.shown(idAfterUpgrade),
		s.roll(earlier, n.stop),
		s.roll(s.libs[ours], n.kill), s.identified(&id), s.shown(idAfterReturn),
	}
}

// upgradeWithoutOne upgrades all servers except one, which is down. That server then restarts with
// the old library and is upgraded too. It must adopt the cluster ID of the other servers.
func upgradeWithoutOne(s *session) []step {
	n, all := s.nemesis, s.c.members()
	dead := all[n.rng.IntN(len(all))]
	var id string
	return []step{
		{"a member dies", func(ctx context.Context) error {
			n.shoot(dead)
			s.c.setMembers(slices.DeleteFunc(slices.Clone(all), func(p *process) bool { return p == dead }))
			return n.whole(ctx)
		}},
		s.roll(s.libs[ours], n.stop), s.identified(&id),
		{"the dead member comes back", func(ctx context.Context) error {
			s.c.setMembers(all)
			return n.start(ctx, dead)
		}},
		s.roll(s.libs[ours], n.stop), s.identified(&id), s.shown(idWithoutOne),
	}
}

// roll returns a step that switches all servers to the library lib in random order, skipping those
// that already run it. After each restart, the step waits until the restarted server has applied
// new commands.
func (s *session) roll(lib library, stop func(*process) error) step {
	return step{"change all libraries", func(ctx context.Context) error {
		n, members := s.nemesis, s.c.members()
		for _, i := range n.rng.Perm(len(members)) {
			if members[i].library() == lib {
				continue
			}
			if err := n.replace(ctx, members[i], lib, stop); err != nil {
				return err
			}
			if err := n.follow(ctx, members[i]); err != nil {
				return err
			}
		}
		return nil
	}}
}

// identified returns a step that waits until all servers report the same cluster ID. If *id is
// empty, the step stores the cluster ID there. Otherwise the cluster ID must equal *id.
func (s *session) identified(id *string) step {
	return step{"one ID", func(ctx context.Context) error {
		var ids []string
		asked := time.Now()
		err := s.c.Await(ctx, "all servers have one cluster ID", func() bool {
			ids = ids[:0]
			for _, p := range s.c.members() {
				st, up := s.c.Last(p)
				if !up || st.At.Before(asked) {
					return false
				}
				ids = append(ids, st.Cluster)
			}
			return slices.Min(ids) != "" && slices.Min(ids) == slices.Max(ids)
		})
		switch {
		case err != nil:
			return fmt.Errorf("the IDs are %q: %w", ids, err)
		case *id != "" && *id != ids[0]:
			return fmt.Errorf("the cluster ID has changed from %s to %s", *id, ids[0])
		}
		*id = ids[0]
		fmt.Fprintf(s.o.out, "%d servers have the ID %s\n", len(ids), *id)
		return nil
	}}
}

// shown returns a step that runs all checks. If they pass, the step marks the scenario as passed in
// the coverage table. The table entry is the one for an upgrade from the cluster's initial library.
func (s *session) shown(scenario string) step {
	return step{scenario, func(ctx context.Context) error {
		if err := s.checkpoint(ctx); err != nil {
			return err
		}
		s.c.covered.note(scenario, s.libs[ours], s.libs[s.o.mix[0]])
		return nil
	}}
}
