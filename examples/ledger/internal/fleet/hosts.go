package fleet

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// This file keeps the directory's members equal to the living hosts.

// reconcileDirectory takes this host's next action in the directory, the Raft group that replicates
// the list of hosts and shards: it joins the group, registers itself, or as the leader changes the
// members. It sets p.directory once the directory can be read and has this host's current record.
func (p *reconcilePass[S]) reconcileDirectory(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 3*p.passInterval)
	defer cancel()
	local := p.replicas.get(p.directoryGroup)
	own := local.status()
	if err := p.retryReplicaFailure(p.directoryGroup, own); err != nil {
		return err
	}
	// A host that knows no leader asks the others. A leader asks too: the directory may have been
	// recovered as another cluster while its majority was away.
	if !knowsLeader(own) || own.Role == raft.RoleLeader {
		switch s := p.surveyDirectory(ctx); {
		case !local.isStored && len(s.hostsWithCopy()) == 0:
			return fmt.Errorf("no answering host has a fleet of %d shards: start its hosts, or restart this one with a running host of the fleet "+
				"as a further seed; call init only if the fleet is new, because it otherwise founds a second one", len(p.shards))
		case !knowsLeader(own) || isOtherCluster(own, s.leader):
			// Every host belongs in the directory, so this one joins the leader's group.
			return p.joinOrLeave(p.directoryGroup, own, s.leader, []raft.ServerID{p.id})
		}
	}
	v, err := p.readDirectory(ctx)
	if err != nil {
		return err
	}
	self := register{p.id, p.config.Zone, p.config.Endpoint, hashAddress(raft.ServerAddress(p.Host.Address()))}
	if h := v.host(p.id); self != (register{p.id, h.Zone, h.Endpoint, h.AddressHash}) {
		// After a success, errJoining says that the next pass goes on with the new record.
		return p.noteProgress(p.changeDirectory(ctx, self), errJoining)
	}
	p.directory = v
	return errors.Join(p.snapshotIfHostsChanged(local), p.reconcileDirectoryMembers(ctx, local))
}

// surveyDirectory asks all known hosts about their replicas of the directory, the group that lists
// the fleet's hosts and shards. If this host has no copy, the survey also covers the members of
// every group that those hosts know of. That finds the fleet even if all seeds have lost their
// disks, since the leaders of the seeds' former groups still send them requests.
func (f *Fleet[S]) surveyDirectory(ctx context.Context) *groupSurvey {
	hosts := f.knownAddresses(f.localDirectory())
	if f.replicas.get(f.directoryGroup).status().LastIndex == 0 {
		// This host may have erased its copy because the directory was recovered on another host.
		if f.recoveredDirectoryAddress != "" {
			hosts = append(hosts, f.recoveredDirectoryAddress)
		}
		groups, _ := f.Host.Memberships(ctx, hosts...) // The survey finds the same hosts silent.
		for _, members := range groups {
			hosts = append(hosts, members...)
		}
	}
	return f.surveyGroup(f.directoryGroup, hosts, waitForAllHosts)
}

// snapshotIfHostsChanged takes a snapshot of local, this host's replica of the fleet's list of
// hosts and shards, whenever the hosts have changed. After a restart, this host then knows them
// even if no leader says which entries are committed.
func (p *reconcilePass[S]) snapshotIfHostsChanged(local replica[S]) error {
	if hosts := p.directory.Hosts.String(); hosts != p.hostsInSnapshot {
		if err := local.node.Snapshot().Error(); err != nil && !errors.Is(err, raft.ErrNothingNewToSnapshot) {
			return err
		}
		p.hostsInSnapshot = hosts
	}
	return nil
}

// reconcileDirectoryMembers makes one change to the members of the directory, the Raft group of all
// living hosts, if this host leads it: it removes a dead host, promotes or demotes a host, or
// yields the leadership if this host is retired. A retired host has no vote, so that stopping it
// does not cost the majority. After a change, the error says what the group still waits for.
func (p *reconcilePass[S]) reconcileDirectoryMembers(ctx context.Context, local replica[S]) error {
	index, own := local.node.GetConfiguration().Index(), local.status()
	if own.Role != raft.RoleLeader {
		return nil
	}
	// Retired hosts keep their votes while too few hosts are neither dead nor retired.
	hasEnoughHosts := len(p.directory.eligibleHosts()) >= replicasPerShard
	mayVote := func(id raft.ServerID) bool { return !p.directory.host(id).Retired || !hasEnoughHosts }
	for _, m := range own.Members {
		// Only the leader's own entry lacks Replication.
		if m.Replication == nil {
			continue
		}
		switch silence := m.Replication.LastContact.Duration; {
		// A dead voter goes only if three voters remain, or if another host needs its address.
		case silence > p.config.DeadAfter && (!m.Voter || countVoters(own) > replicasPerShard || p.isAddressTakenOver(m)):
			p.config.Host.Logger.Warn("a host counts as dead, and its replicas will be rebuilt", "host", m.ID, "silence", silence)
			return p.noteProgress(local.node.RemoveServer(m.ID, index, p.passInterval).Error(), errHostsChanging)
		case m.Voter && !mayVote(m.ID) && p.hasMajorityWithout(own, m.ID):
			return p.noteProgress(local.node.DemoteVoter(m.ID, index, p.passInterval).Error(), errHostsChanging)
		case !m.Voter && !m.Staging && mayVote(m.ID) && silence < p.passInterval:
			return p.noteProgress(local.node.AddServer(ctx, m.ID, m.Address), errHostsChanging)
		}
	}
	if !mayVote(p.id) {
		return p.noteProgress(local.node.YieldLeadership().Error(), errLeaving)
	}
	return nil
}

// hasMajorityWithout reports whether the directory, the Raft group of all living hosts, would have
// a majority of healthy, answering voters without the voter id. leader is the status of that
// group's leader.
func (p *reconcilePass[S]) hasMajorityWithout(leader raft.Status, id raft.ServerID) bool {
	left := 0
	for host, answer := range p.surveyGroup(p.directoryGroup, p.knownAddresses(p.directory), waitForAllHosts).answers {
		if host != id && answer.Status != nil && mayHaveCopy(answer) && isHealthy(leader, host) {
			left++
		}
	}
	return 2*left > countVoters(leader)-1
}

// isAddressTakenOver reports whether another host answers at a member's address. That host cannot
// join a group while the member is in it.
func (f *Fleet[S]) isAddressTakenOver(m raft.Member) bool {
	// Any group would do for this question, since every answer has the host's ID.
	answer, err := f.askReplica(f.directoryGroup, string(m.Address))
	return err == nil && answer.Host != m.ID
}

// checkAddressIsFree returns an error if this host cannot join the directory, the Raft group of all
// living hosts, because a member with another ID has its address. leader is the status of that
// group's leader.
func (f *Fleet[S]) checkAddressIsFree(leader raft.Status) error {
	for _, m := range leader.Members {
		if string(m.Address) == f.Host.Address() && !hasMember(leader, f.id) {
			return fmt.Errorf("%s is the address of %s: wait until that host counts as dead, which takes %v of silence even if it is retired",
				m.Address, m.ID, f.config.DeadAfter)
		}
	}
	return nil
}
