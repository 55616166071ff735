package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// This file founds groups (invariant 2). Only the first seed does so, during an operator's call,
// so no two foundings race, and no order is stored that could be carried out again. The seed founds
// a group alone, and the rounds then move it to its place like any other.

// Init bootstraps the group that lists the fleet's hosts and shards (the directory), and then those
// shards that have never existed. It waits until each has three replicas, and may be repeated.
// Never call it at every start: empty disks do not prove that a fleet is new.
func (f *Fleet[S]) Init(ctx context.Context) error {
	if err := f.foundDirectory(ctx); err != nil {
		return err
	}
	// Up to copies/2 retired, dead hosts may be silent: so few cannot hold a majority of a shard's
	// replicas. The shards to create are those without a recorded cluster ID.
	return f.found(ctx, copies/2, func(v *view) []string {
		return slices.DeleteFunc(slices.Clone(f.shards), func(shard string) bool { return v.cluster(shard) != 0 })
	})
}

// Refound bootstraps a shard anew, empty, after all its copies were lost. Stop its clients first,
// and restore its backup next: the restore undoes all writes in between.
func (f *Fleet[S]) Refound(ctx context.Context, shard string) error {
	if !slices.Contains(f.shards, shard) {
		return f.errNoShard(shard)
	}
	// survey asks all known hosts about the shard; with 0 it waits for every answer.
	if holders := f.survey(shard, f.addresses(f.localView()), 0).holders(); len(holders) > 0 {
		return refused("the hosts %q have a copy of %s: if it has no majority, recover it as the page /fleet/ says", holders, shard)
	}
	// Any number of retired, dead hosts may be silent, since the operator has declared the copies
	// lost.
	return f.found(ctx, math.MaxInt, func(*view) []string { return []string{shard} })
}

// checkFounder returns an error unless this host is the first of Config.Seeds. Only that host may
// found (bootstrap) groups, so that two hosts never create the same one.
func (f *Fleet[S]) checkFounder() error {
	if f.Host.Address() != f.config.Seeds[0] {
		return refused("only the first seed founds groups: call the host with the Raft address %s", f.config.Seeds[0])
	}
	return nil
}

// foundDirectory bootstraps the directory, the group that lists the fleet's hosts and shards, on
// this host, unless a host has a replica already. It refuses if a host does not answer, because
// that host may have one.
func (f *Fleet[S]) foundDirectory(ctx context.Context) error {
	if err := f.checkFounder(); err != nil {
		return err
	}
	// The leaders of an existing fleet need time to call a seed that has lost its disk.
	if !sleep(ctx, 3*f.tick-time.Since(f.openedAt)) {
		return ctx.Err()
	}
	// takeTurn acquires the lock for starting and erasing replicas.
	if err := f.takeTurn(ctx); err != nil {
		return err
	}
	defer f.endTurn()
	s := f.surveyDirectory(ctx)
	for _, r := range s.answers {
		if r.Stored { // Even an empty replica shows that its host has seen a fleet.
			return nil
		}
	}
	if len(s.silent) > 0 {
		return refused("the hosts %q do not answer, and may have a fleet: start them", s.silent)
	}
	// No host that was asked has a replica, but they may know of groups elsewhere, or of a fleet
	// with another number of shards.
	groups, err := f.Host.FoundedGroups(ctx, f.config.Seeds...)
	if err := cmp.Or(f.checkNames(groups), err); err != nil {
		return refused("%v", err)
	}
	if slices.Contains(groups, f.directory) {
		return refused("other hosts have the fleet already: name one of them as a seed")
	}
	return f.foundAlone(f.directory)
}

// found bootstraps those of the chosen shards that no host has, and waits until the directory (the
// fleet's list of hosts and shards) has them all. Every host must confirm that it has no copy,
// except for up to maxGone that are retired and dead.
func (f *Fleet[S]) found(ctx context.Context, maxGone int, choose func(*view) []string) error {
	if err := f.checkFounder(); err != nil {
		return err
	}
	// awaitSettled waits until the set of hosts is stable.
	if err := f.awaitSettled(ctx); err != nil {
		return err
	}
	v, err := f.currentView(ctx)
	if err != nil {
		return err
	}
	shards := choose(v)
	if err := f.foundMissing(ctx, v, shards, maxGone); err != nil {
		return err
	}
	for _, shard := range shards {
		// A shard's leader records the new cluster ID once the shard has three voters.
		for f.localView().cluster(shard) == v.cluster(shard) {
			if !sleep(ctx, f.tick/hurry) {
				return fmt.Errorf("%s does not have three replicas yet: %w", shard, ctx.Err())
			}
		}
	}
	return nil
}

// awaitSettled waits until the set of hosts in the directory, the fleet's replicated list of hosts,
// has not changed for settleTicks times Config.Host.Silence (f.tick). It gives up once this host
// has been unable to read the directory for as long as a join may take.
func (f *Fleet[S]) awaitSettled(ctx context.Context) error {
	for readAt := time.Now(); ; {
		// f.last is the result of the background loop's latest pass over the groups.
		last := f.last.Load()
		switch reason := last.pending[f.directory]; {
		case last.isSettled:
			return nil
		case errors.Is(reason, errSettling):
			// The directory can be read, but its hosts have changed recently.
			readAt = time.Now()
		case time.Since(readAt) > rejoinTicks*f.tick:
			// The leader's configuration may show why: another member may have this host's address.
			leader := f.survey(f.directory, f.addresses(f.localView()), 0).leader
			return fmt.Errorf("%s cannot read the directory: %w", f.id, cmp.Or(f.checkAddress(leader), reason, errNoDirectory))
		}
		if !sleep(ctx, f.tick/hurry) {
			return errors.Join(ctx.Err(), last.pending[f.directory])
		}
	}
}

// foundMissing creates each of the shards of which no host has a copy. It refuses a shard if a host
// that may have a copy does not answer; up to maxGone retired and dead hosts are exempt. v is a
// copy of the fleet's list of hosts.
func (f *Fleet[S]) foundMissing(ctx context.Context, v *view, shards []string, maxGone int) error {
	// Candidates are the hosts that are neither dead nor retired.
	if n := len(v.candidates()); n < copies {
		return refused("the fleet needs %d hosts, and has %d: start more, and repeat the call", copies, n)
	}
	// takeTurn acquires the lock for starting and erasing replicas.
	if err := f.takeTurn(ctx); err != nil {
		return err
	}
	defer f.endTurn()
	known := f.knownHosts(v)
	// each handles the shards concurrently and yields only failures, of which one is returned.
	for _, err := range each(shards, func(shard string) error {
		s := f.survey(shard, f.addresses(v), 0)
		if len(s.holders()) > 0 {
			return nil
		}
		silent := slices.DeleteFunc(slices.Clone(known), func(id raft.ServerID) bool { return s.answers[id].Host == id })
		for _, id := range silent {
			// A host counts as dead once it is no member of the directory's Raft group.
			if v.isMember(id) || !v.host(id).Retired {
				return refused("%s does not answer, and may have %s: start that host; if its disk is lost for good, retire it and wait until it counts as dead", id, shard)
			}
		}
		if len(silent) > maxGone {
			return refused("the retired hosts %q may have %s: start them; if their disks are lost for good, call refound for the shard", silent, shard)
		}
		return f.foundAlone(shard)
	}) {
		return err
	}
	return nil
}

// knownHosts returns the sorted IDs of this host, of its peers in any group, and of all hosts in v,
// a copy of the fleet's list of hosts.
func (f *Fleet[S]) knownHosts(v *view) []raft.ServerID {
	ids := append(slices.Collect(maps.Keys(v.members)), f.id)
	for id := range v.Hosts.All() {
		ids = append(ids, id)
	}
	for _, p := range f.last.Load().peers {
		ids = append(ids, p.ID)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// foundAlone creates a group with this host as its only member. It first erases an empty replica
// that has waited to join.
func (f *Fleet[S]) foundAlone(group string) error {
	if r := f.replicas.get(group); r.isStored { // The replica has waited in vain to join.
		// The expected last index is 0, so a replica that has entries is not erased.
		if err := f.eraseUnchanged(group, raft.Status{Term: r.status().Term}, "it is empty"); err != nil {
			return err
		}
	}
	f.config.Host.Logger.Info("founding a group", "group", group)
	return f.start(group, f.Host.Open, f.Host.Address())
}
