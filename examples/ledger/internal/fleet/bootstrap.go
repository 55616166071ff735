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

// This file bootstraps groups, which messages call founding (invariant 2). Only the first seed does
// so, during an operator's call, so no two bootstraps race, and no order is stored that could be
// carried out again. The seed bootstraps a group alone, and the background loop then moves it to
// its place like any other.

// Init bootstraps the group that lists the fleet's hosts and shards (the directory), and then those
// shards that have never existed. It waits until each has three replicas, and may be repeated.
// Never call it at every start: empty disks do not prove that a fleet is new.
func (f *Fleet[S]) Init(ctx context.Context) error {
	if err := f.bootstrapDirectory(ctx); err != nil {
		return err
	}
	// Before a shard is created, every host must confirm that it has no copy. Only dead hosts that
	// an operator has taken out of service (SetRetired) may fail to answer, and only so few that
	// they cannot hold a majority of a shard's replicas.
	const maxSilentRetired = replicasPerShard / 2
	// The shards to create are those for which the directory has no cluster ID.
	return f.bootstrapShards(ctx, maxSilentRetired, func(v *directoryView) []string {
		return slices.DeleteFunc(slices.Clone(f.shards), func(shard string) bool { return v.recordedClusterID(shard) != 0 })
	})
}

// Refound bootstraps a shard anew, empty, after all its copies were lost. Stop its clients first,
// and restore its backup next: the restore undoes all writes in between.
func (f *Fleet[S]) Refound(ctx context.Context, shard string) error {
	if !slices.Contains(f.shards, shard) {
		return f.unknownShardError(shard)
	}
	// Ask every host, and wait for its answer or a timeout. No host that answers may have a copy.
	if holders := f.surveyGroup(shard, f.knownAddresses(f.localDirectory()), waitForAllHosts).hostsWithCopy(); len(holders) > 0 {
		return refusalErrorf("the hosts %q have a copy of %s: if it has no majority, recover it as the page /fleet/ says", holders, shard)
	}
	// A host that does not answer may have a copy too, so bootstrapShards refuses unless that host
	// is dead and an operator has taken it out of service (SetRetired). There may be any number of
	// such hosts, since the operator has declared the copies lost.
	const maxSilentRetired = math.MaxInt // No limit.
	return f.bootstrapShards(ctx, maxSilentRetired, func(*directoryView) []string { return []string{shard} })
}

// checkIsFirstSeed returns an error unless this host is the first of Config.Seeds. Only that host
// may bootstrap groups, so that two hosts never create the same one.
func (f *Fleet[S]) checkIsFirstSeed() error {
	if f.Host.Address() != f.config.Seeds[0] {
		return refusalErrorf("only the first seed founds groups: call the host with the Raft address %s", f.config.Seeds[0])
	}
	return nil
}

// bootstrapDirectory bootstraps the directory, the group that lists the fleet's hosts and shards,
// on this host, unless a host has a replica already. It refuses if a host does not answer, because
// that host may have one.
func (f *Fleet[S]) bootstrapDirectory(ctx context.Context) error {
	if err := f.checkIsFirstSeed(); err != nil {
		return err
	}
	// The leaders of an existing fleet need time to call a seed that has lost its disk.
	if !sleep(ctx, 3*f.reconcileInterval-time.Since(f.openedAt)) {
		return ctx.Err()
	}
	if err := f.lockReplicas(ctx); err != nil {
		return err
	}
	defer f.unlockReplicas()
	survey := f.surveyDirectory(ctx)
	for _, r := range survey.answersByHost {
		if r.Stored { // Even an empty replica shows that its host has seen a fleet.
			return nil
		}
	}
	if len(survey.silentAddresses) > 0 {
		return refusalErrorf("the hosts %q do not answer, and may have a fleet: start them", survey.silentAddresses)
	}
	// No host that was asked has a replica, but they may know of groups elsewhere, or of a fleet
	// with another number of shards.
	groups, err := f.Host.FoundedGroups(ctx, f.config.Seeds...)
	if err := cmp.Or(f.checkGroupNames(groups), err); err != nil {
		return refusalErrorf("%v", err)
	}
	if slices.Contains(groups, f.directoryGroup) {
		return refusalErrorf("other hosts have the fleet already: name one of them as a seed")
	}
	return f.bootstrapAsSoleMember(f.directoryGroup)
}

// bootstrapShards bootstraps those of the chosen shards that no host has, and waits until the
// directory (the fleet's list of hosts and shards) has them all. Every host must confirm that it
// has no copy, except for up to maxSilentRetired that are retired and dead.
func (f *Fleet[S]) bootstrapShards(ctx context.Context, maxSilentRetired int, choose func(*directoryView) []string) error {
	if err := f.checkIsFirstSeed(); err != nil {
		return err
	}
	if err := f.awaitStableHosts(ctx); err != nil {
		return err
	}
	v, err := f.readDirectory(ctx)
	if err != nil {
		return err
	}
	shards := choose(v)
	if err := f.bootstrapMissingShards(ctx, v, shards, maxSilentRetired); err != nil {
		return err
	}
	for _, shard := range shards {
		// A shard's leader records the new cluster ID once the shard has three voters.
		for f.localDirectory().recordedClusterID(shard) == v.recordedClusterID(shard) {
			if !sleep(ctx, f.pollInterval()) {
				return fmt.Errorf("%s does not have three replicas yet: %w", shard, ctx.Err())
			}
		}
	}
	return nil
}

// awaitStableHosts waits until the background loop reports that the directory, the fleet's
// replicated list of hosts, has had the same hosts for long enough to move replicas. It gives up
// once this host has been unable to read the directory for as long as a join may take.
func (f *Fleet[S]) awaitStableHosts(ctx context.Context) error {
	for readAt := time.Now(); ; {
		last := f.lastReconcile.Load()
		switch reason := last.pendingByGroup[f.directoryGroup]; {
		case last.hasStableHosts:
			return nil
		case errors.Is(reason, errHostsChanging):
			// The directory can be read, but its hosts have changed recently.
			readAt = time.Now()
		case time.Since(readAt) > f.joinTimeout():
			// The leader's configuration may show why: another member may have this host's address.
			leaderStatus := f.surveyGroup(f.directoryGroup, f.knownAddresses(f.localDirectory()), waitForAllHosts).leaderStatus
			return fmt.Errorf("%s cannot read the directory: %w", f.hostID, cmp.Or(f.checkAddressIsFree(leaderStatus), reason, errNoDirectory))
		}
		if !sleep(ctx, f.pollInterval()) {
			return errors.Join(ctx.Err(), last.pendingByGroup[f.directoryGroup])
		}
	}
}

// bootstrapMissingShards creates each of the shards of which no host has a copy. It refuses a shard
// if a host that may have a copy does not answer; up to maxSilentRetired retired and dead hosts are
// exempt. v is a copy of the fleet's list of hosts.
func (f *Fleet[S]) bootstrapMissingShards(ctx context.Context, v *directoryView, shards []string, maxSilentRetired int) error {
	// Eligible hosts are neither dead nor retired.
	if n := len(v.eligibleHosts()); n < replicasPerShard {
		return refusalErrorf("the fleet needs %d hosts, and has %d: start more, and repeat the call", replicasPerShard, n)
	}
	if err := f.lockReplicas(ctx); err != nil {
		return err
	}
	defer f.unlockReplicas()
	hosts := f.knownHosts(v)
	// forEachGroup handles the shards concurrently and yields only failures, of which one is
	// returned.
	for _, err := range forEachGroup(shards, func(shard string) error {
		survey := f.surveyGroup(shard, f.knownAddresses(v), waitForAllHosts)
		if len(survey.hostsWithCopy()) > 0 {
			return nil
		}
		silent := slices.DeleteFunc(slices.Clone(hosts), func(id raft.ServerID) bool { return survey.answersByHost[id].Host == id })
		for _, id := range silent {
			// A host counts as dead once it is no member of the directory's Raft group.
			if v.isLiveHost(id) || !v.recordOfHost(id).Retired {
				return refusalErrorf("%s does not answer, and may have %s: start that host; if its disk is lost for good, retire it and wait until it counts as dead", id, shard)
			}
		}
		if len(silent) > maxSilentRetired {
			return refusalErrorf("the retired hosts %q may have %s: start them; if their disks are lost for good, call refound for the shard", silent, shard)
		}
		return f.bootstrapAsSoleMember(shard)
	}) {
		return err
	}
	return nil
}

// knownHosts returns the sorted IDs of this host, of its peers in any group, and of all hosts in v,
// a copy of the fleet's list of hosts.
func (f *Fleet[S]) knownHosts(v *directoryView) []raft.ServerID {
	ids := append(slices.Collect(maps.Keys(v.liveHosts)), f.hostID)
	for id := range v.Hosts.All() {
		ids = append(ids, id)
	}
	for _, p := range f.lastReconcile.Load().peers {
		ids = append(ids, p.ID)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// bootstrapAsSoleMember creates a group with this host as its only member. It first erases an empty
// replica that has waited to join.
func (f *Fleet[S]) bootstrapAsSoleMember(group string) error {
	if r := f.replicas.get(group); r.isStored { // The replica has waited in vain to join.
		// The expected last index is 0, so a replica that has entries is not erased.
		if err := f.eraseIfUnchanged(group, raft.Status{Term: r.status().Term}, "it is empty"); err != nil {
			return err
		}
	}
	f.config.Host.Logger.Info("founding a group", "group", group)
	return f.startReplica(group, f.Host.Open, f.Host.Address())
}
