package fleet

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// This file keeps the directory's members equal to the living hosts.

// reconcileDirectory takes this host's next action in the directory, the Raft group that replicates
// the list of hosts and shards. The host joins the group, registers itself, or as the leader
// changes the members. p.directory is set once the directory can be read and has this host's
// current record.
//
// An error need not be a failure. After a successful action it says what the group still waits for,
// as errStillJoining does.
func (p *reconcilePass[S]) reconcileDirectory(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 3*p.reconcileInterval)
	defer cancel()
	localReplica := p.replicas.get(p.directoryGroup)
	ownStatus := localReplica.status()
	// If the local replica has failed, as by not starting, this pass only deals with that.
	if err := p.retryReplicaFailure(p.directoryGroup, ownStatus); err != nil {
		return err
	}
	// A host that knows no leader asks the other hosts who leads. A leader asks too, because its
	// cluster may be obsolete: while a majority was down, an operator may have restarted the
	// directory as a new cluster from another host's copy.
	if !knowsLeader(ownStatus) || ownStatus.Role == raft.RoleLeader {
		switch survey := p.surveyDirectory(ctx); {
		case !localReplica.isStored && len(survey.hostsWithCopy()) == 0:
			return fmt.Errorf("no answering host has a fleet of %d shards: start its hosts, or restart this one with a running host of the fleet "+
				"as a further seed; call init only if the fleet is new, because it otherwise founds a second one", len(p.shards))
		case !knowsLeader(ownStatus) || haveDifferentClusterIDs(ownStatus, survey.leaderStatus):
			// The last argument lists the hosts that belong in the group. Every host belongs in the
			// directory, so this one always joins, and never leaves.
			return p.joinOrLeave(p.directoryGroup, ownStatus, survey.leaderStatus, []raft.ServerID{p.hostID})
		}
	}
	v, err := p.readDirectory(ctx)
	if err != nil {
		return err
	}
	currentRecord := register{p.hostID, p.config.Zone, p.config.Endpoint, hashAddress(raft.ServerAddress(p.Host.Address()))}
	if h := v.recordOfHost(p.hostID); currentRecord != (register{p.hostID, h.Zone, h.Endpoint, h.AddressHash}) {
		// After a success, errStillJoining says that the next pass goes on with the new record.
		return p.recordActionResult(p.applyDirectoryCommand(ctx, currentRecord), errStillJoining)
	}
	p.directory = v
	return errors.Join(p.snapshotIfHostsChanged(localReplica), p.reconcileDirectoryMembers(ctx, localReplica))
}

// surveyDirectory asks other hosts about their replicas of the directory, the Raft group that lists
// the fleet's hosts and shards. The search starts from the configured addresses (the seeds) and the
// hosts that this host knows from its replicas.
func (f *Fleet[S]) surveyDirectory(ctx context.Context) *groupSurvey {
	addresses := f.knownAddresses(f.localDirectory())
	// Without a copy of the directory, this host may know few others, so it looks for more.
	if f.replicas.get(f.directoryGroup).status().LastIndex == 0 {
		// After the loss of a majority, an operator may have restarted the directory as a new
		// cluster. This host has then erased its old copy, and kept the new leader's address.
		if f.recoveredDirectoryAddress != "" {
			addresses = append(addresses, f.recoveredDirectoryAddress)
		}
		// Memberships finds the groups that list this host as a member. It also asks the leaders
		// that keep sending requests to this host, so it works even if all seeds have lost their
		// disks.
		//
		// Its error can be dropped: surveyGroup asks the silent hosts again, and reports them.
		groups, _ := f.Host.Memberships(ctx, addresses...)
		for _, members := range groups {
			addresses = append(addresses, members...)
		}
	}
	return f.surveyGroup(f.directoryGroup, addresses, waitForAllHosts)
}

// snapshotIfHostsChanged takes a snapshot of this host's replica of the fleet's list of hosts
// whenever the hosts have changed. After a restart, this host then knows them even if no leader
// says which entries are committed.
func (p *reconcilePass[S]) snapshotIfHostsChanged(localReplica replica[S]) error {
	if hosts := p.directory.Hosts.String(); hosts != p.hostsInSnapshot {
		if err := localReplica.node.Snapshot().Error(); err != nil && !errors.Is(err, raft.ErrNothingNewToSnapshot) {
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
func (p *reconcilePass[S]) reconcileDirectoryMembers(ctx context.Context, localReplica replica[S]) error {
	configIndex, ownStatus := localReplica.node.GetConfiguration().Index(), localReplica.status()
	if ownStatus.Role != raft.RoleLeader {
		return nil
	}
	// Retired hosts keep their votes while too few hosts are neither dead nor retired.
	hasEnoughHosts := len(p.directory.eligibleHosts()) >= replicasPerShard
	mayVote := func(id raft.ServerID) bool { return !p.directory.recordOfHost(id).Retired || !hasEnoughHosts }
	for _, m := range ownStatus.Members {
		// Only the leader's own entry lacks Replication.
		if m.Replication == nil {
			continue
		}
		switch silence := m.Replication.LastContact.Duration; {
		// A dead voter goes only if three voters remain, or if another host needs its address.
		case silence > p.config.DeadAfter && (!m.Voter || countVoters(ownStatus) > replicasPerShard || p.isAddressTakenOver(m)):
			p.config.Host.Logger.Warn("a host counts as dead, and its replicas will be rebuilt", "host", m.ID, "silence", silence)
			return p.recordActionResult(localReplica.node.RemoveServer(m.ID, configIndex, p.reconcileInterval).Error(), errHostsChanging)
		case m.Voter && !mayVote(m.ID) && p.hasMajorityWithout(ownStatus, m.ID):
			return p.recordActionResult(localReplica.node.DemoteVoter(m.ID, configIndex, p.reconcileInterval).Error(), errHostsChanging)
		case !m.Voter && !m.Staging && mayVote(m.ID) && silence < p.reconcileInterval:
			return p.recordActionResult(localReplica.node.AddServer(ctx, m.ID, m.Address), errHostsChanging)
		}
	}
	if !mayVote(p.hostID) {
		return p.recordActionResult(localReplica.node.YieldLeadership().Error(), errStillLeaving)
	}
	return nil
}

// hasMajorityWithout reports whether the directory, the Raft group of all living hosts, would have
// a majority of healthy, answering voters without the voter id.
func (p *reconcilePass[S]) hasMajorityWithout(leaderStatus raft.Status, id raft.ServerID) bool {
	healthyVoters := 0
	for host, answer := range p.surveyGroup(p.directoryGroup, p.knownAddresses(p.directory), waitForAllHosts).answersByHost {
		if host != id && answer.Status != nil && mayHaveCopy(answer) && isHealthyVoter(leaderStatus, host) {
			healthyVoters++
		}
	}
	return 2*healthyVoters > countVoters(leaderStatus)-1
}

// isAddressTakenOver reports whether another host answers at a member's address. That host cannot
// join a group while the member is in it.
func (f *Fleet[S]) isAddressTakenOver(m raft.Member) bool {
	// Any group would do for this question, since every answer has the host's ID.
	answer, err := f.askReplica(f.directoryGroup, string(m.Address))
	return err == nil && answer.Host != m.ID
}

// checkAddressIsFree returns an error if this host cannot join the directory, the Raft group of all
// living hosts, because that group's leader lists another host at this host's address.
func (f *Fleet[S]) checkAddressIsFree(leaderStatus raft.Status) error {
	for _, m := range leaderStatus.Members {
		if string(m.Address) == f.Host.Address() && !hasMember(leaderStatus, f.hostID) {
			return fmt.Errorf("%s is the address of %s: wait until that host counts as dead, which takes %v of silence even if it is retired",
				m.Address, m.ID, f.config.DeadAfter)
		}
	}
	return nil
}
