package fleet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// This file moves replicas. A shard's desired hosts are those that should have it, as
// chooseDesiredHosts computes them. A desired host joins, the leader removes any other host once
// all desired hosts are healthy, and the removed host erases its copy. Growth, repair and
// retirement all work this way.

// These errors say what a group still waits for. None of them means that an action has failed.
var (
	errNoLeader              = errors.New("no leader of the group answers")
	errStillJoining          = errors.New("joining")
	errStillLeaving          = errors.New("leaving")
	errDesiredHostsUnhealthy = errors.New("waiting until three hosts that should have the shard have a sound replica")
)

// reconcileShards takes this host's next action in each shard, and returns an error for each shard
// in which work is under way or has failed. Replicas move only if mayMove is true. If all are in
// place, reconcileShards sends no request.
func (p *reconcilePass[S]) reconcileShards(ctx context.Context, mayMove bool) map[string]error {
	// In these shards this host has to join, leave, or act as the leader.
	var shardsWithWork []string
	pending := map[string]error{}
	for _, shard := range p.shards {
		ownStatus := p.replicas.get(shard).status()
		if err := p.retryReplicaFailure(shard, ownStatus); err != nil {
			pending[shard] = err
		} else if mayMove && !p.needsNoAction(shard, ownStatus) {
			shardsWithWork = append(shardsWithWork, shard)
			if knowsLeader(ownStatus) && !findMember(ownStatus, p.hostID).Voter {
				// A replica that is still catching up counts toward the limit on concurrent joins.
				p.numJoiningShards.Add(1)
			}
		}
	}
	maps.Copy(pending, forEachGroup(shardsWithWork, func(shard string) error { return p.reconcileShard(ctx, shard) }))
	return pending
}

// retryReplicaFailure repeats an operation that has failed on this host's replica of a group: the
// erasure, the quarantine or the start. To quarantine a replica is to stop it, and to write a file
// that keeps it stopped until an operator decides about its data. If nothing has failed,
// retryReplicaFailure only records the success of a pending join.
//
// The result is nil only if the replica needs no retry and no operator, so that the caller may go
// on with the group. Even a successful retry returns an error, such as errStillLeaving or
// errStillJoining, which leaves the group to the next pass.
func (p *reconcilePass[S]) retryReplicaFailure(group string, ownStatus raft.Status) error {
	localReplica := p.replicas.get(group)
	if localReplica.needsErasureRetry {
		return p.recordActionResult(p.eraseReplica(group, "its erasure has failed"), errStillLeaving)
	}
	// The replica is stopped, but the file that keeps it stopped could not be written.
	if localReplica.unsavedQuarantineReason != "" {
		return p.quarantineReplica(group, localReplica.unsavedQuarantineReason)
	}
	if err := localReplica.checkNeedsOperator(ownStatus); err != nil {
		return err
	}
	if localReplica.err != nil || ownStatus.Role == raft.RoleStopped {
		return p.recordActionResult(p.startReplica(group, p.Host.Open), errStillJoining)
	}
	// A join has succeeded once the replica knows a leader. Clear its start time, because
	// joinOrLeave takes an old start time as the sign of a failed join.
	if knowsLeader(ownStatus) && !localReplica.joinStartedAt.IsZero() {
		localReplica.joinStartedAt = time.Time{}
		p.replicas.set(group, localReplica)
	}
	return nil
}

// needsNoAction reports whether this host has nothing to do for a shard. That is so if the host
// neither has nor should have a replica, or if it should have one and is a voter that knows a
// leader. A leader also needs exactly the desired hosts as members, all healthy.
func (p *reconcilePass[S]) needsNoAction(shard string, ownStatus raft.Status) bool {
	switch desiredHosts := p.placement.desiredHostsByShard[shard]; {
	case !slices.Contains(desiredHosts, p.hostID):
		return !p.replicas.get(shard).isStored
	// The replica knows no leader, or the fleet's list of shards lacks its cluster ID.
	case !knowsLeader(ownStatus) || ownStatus.Cluster != p.directory.recordedClusterID(shard):
		return false
	case ownStatus.Role == raft.RoleLeader:
		return areDesiredHostsHealthy(ownStatus, desiredHosts) && len(ownStatus.Members) == replicasPerShard
	default:
		return findMember(ownStatus, p.hostID).Voter
	}
}

// reconcileShard takes this host's next action in one shard. The shard's leader records the cluster
// ID in the directory (the fleet's list of hosts and shards), or removes a surplus member. Any
// other host joins or leaves.
//
// The result is nil only if this host has nothing left to do. A successful action that needs a
// further pass returns errStillJoining or errStillLeaving, which are not failures.
func (p *reconcilePass[S]) reconcileShard(ctx context.Context, shard string) error {
	ownStatus, desiredHosts := p.replicas.get(shard).status(), p.placement.desiredHostsByShard[shard]
	recordedID := p.directory.recordedClusterID(shard)
	// surveyGroup asks all hosts who leads the shard. It normally stops waiting for answers once it
	// has found a leader with the cluster ID that the directory has recorded.
	stopAtCluster := recordedID
	if ownStatus.Cluster != 0 && ownStatus.Cluster != recordedID {
		// The local replica has another ID, so two clusters may be running under the shard's name.
		// The leader with the higher term counts, and only the answers of all hosts show which that
		// is. waitForAllHosts is an ID that no cluster has.
		stopAtCluster = waitForAllHosts
	}
	if ownStatus.Role != raft.RoleLeader || ownStatus.Cluster != recordedID {
		if leaderStatus := p.surveyGroup(shard, p.knownAddresses(p.directory), stopAtCluster).leaderStatus; leaderStatus.ID != p.hostID {
			return p.joinOrLeave(shard, ownStatus, leaderStatus, desiredHosts)
		}
	}
	// A new shard is recorded once it can survive the loss of a disk, and a recovered one at once.
	if ownStatus.Cluster != 0 && ownStatus.Cluster != recordedID && (countVoters(ownStatus) >= replicasPerShard || wasRecovered(ownStatus)) {
		ctx, cancel := context.WithTimeout(ctx, p.reconcileInterval)
		defer cancel()
		return p.recordActionResult(p.applyDirectoryCommand(ctx, record{shard, ownStatus.Cluster}), errStillJoining)
	}
	return p.removeSurplusMember(p.replicas.get(shard), desiredHosts)
}

// removeSurplusMember has a shard's leader remove one member that the shard no longer needs, or
// that keeps a host from joining. If no member can go and all desired hosts are healthy, a leader
// that is not among them hands over the leadership. After either change the result is
// errStillLeaving.
func (p *reconcilePass[S]) removeSurplusMember(localReplica replica[S], desiredHosts []raft.ServerID) error {
	configIndex, ownStatus := localReplica.node.GetConfiguration().Index(), localReplica.status()
	for _, m := range ownStatus.Members {
		// A member's address is stale if its host lives at a new one, and the old one has long been
		// silent. Even a desired host is then removed, so that it can join again.
		hasStaleAddress := p.directory.isLiveHost(m.ID) && p.directory.liveHosts[m.ID].Address != m.Address &&
			m.Replication != nil && m.Replication.LastContact.Duration > p.config.DeadAfter
		// A member that is damaged, or may have data that the others lack, always stays, so that
		// raftctl status keeps reporting it.
		if m.ID == p.hostID || slices.Contains(desiredHosts, m.ID) && !hasStaleAddress || integrityProblem(ownStatus, m.ID) != "" {
			continue
		}
		// A desired host cannot join while a member has its address. Hosts that swap places keep
		// their configured addresses, so the addresses that they have registered decide.
		holdsDesiredHostAddress := slices.ContainsFunc(desiredHosts, func(id raft.ServerID) bool {
			return !hasMember(ownStatus, id) && p.directory.recordOfHost(id).AddressHash == hashAddress(m.Address)
		})
		// A member is replaced if its host is dead, and three others are healthy.
		isReplaced := !p.directory.isLiveHost(m.ID) && p.countHealthyLiveVoters(ownStatus) >= replicasPerShard
		isSurplus := areDesiredHostsHealthy(ownStatus, desiredHosts) || !m.Voter || isReplaced
		blocksJoin := holdsDesiredHostAddress || hasStaleAddress
		if isSurplus || blocksJoin {
			return p.recordActionResult(localReplica.node.RemoveServer(m.ID, configIndex, p.reconcileInterval).Error(), errStillLeaving)
		}
	}
	switch {
	case !areDesiredHostsHealthy(ownStatus, desiredHosts):
		return errDesiredHostsUnhealthy
	case !slices.Contains(desiredHosts, p.hostID):
		return p.recordActionResult(localReplica.node.YieldLeadership().Error(), errStillLeaving)
	}
	return nil
}

// countHealthyLiveVoters counts the healthy voters in a leader's status, apart from those on hosts
// that the fleet has declared dead.
func (p *reconcilePass[S]) countHealthyLiveVoters(leaderStatus raft.Status) (n int) {
	for _, m := range leaderStatus.Members {
		if p.directory.isLiveHost(m.ID) && isHealthyVoter(leaderStatus, m.ID) {
			n++
		}
	}
	return n
}

// joinOrLeave makes this host join a group that another host leads if this host is among
// desiredHosts, and leave the group otherwise. errStillJoining says that a join is under way or has
// to wait.
//
// leaderStatus is zero if no leader has answered. ownStatus must have been read before
// leaderStatus. Otherwise entries that arrive in between would make the local log seem longer than
// the leader's.
func (p *reconcilePass[S]) joinOrLeave(group string, ownStatus, leaderStatus raft.Status, desiredHosts []raft.ServerID) error {
	switch joinStartedAt := p.replicas.get(group).joinStartedAt; {
	// No other host has answered as the leader of a known cluster.
	case leaderStatus.Cluster == 0 || leaderStatus.ID == p.hostID:
		return errNoLeader
	case haveDifferentClusterIDs(ownStatus, leaderStatus):
		return p.resolveClusterConflict(group, ownStatus, leaderStatus)
	case !slices.Contains(desiredHosts, p.hostID):
		return p.eraseMovedReplica(group, ownStatus, leaderStatus, desiredHosts)
	// The replica is in touch with the group, or is a member that has entries.
	case knowsLeader(ownStatus), hasMember(leaderStatus, p.hostID) && ownStatus.LastIndex > 0:
		return errStillJoining // The leader does the rest.
	case hasMember(leaderStatus, p.hostID) && string(findMember(leaderStatus, p.hostID).Address) != p.Host.Address():
		return fmt.Errorf("the group has %s at %s: give a host with a new disk its old address, or a new ID", p.hostID, findMember(leaderStatus, p.hostID).Address)
	// The last attempt to join gets time to succeed.
	case time.Since(joinStartedAt) < p.joinTimeout():
		return errStillJoining
	// The last attempt has failed, and the local log is longer than the leader's, so the leader
	// does not take this copy back. The extra entries may be acknowledged writes, so the replica is
	// stopped and kept for an operator. In two cases the join is repeated instead:
	//   - The local term is higher than the leader's, so the leader may be deposed.
	//   - The group is the directory, the fleet's list of hosts and shards, which may go back in
	//     time. A missing host or shard adds itself again, but a lost SetRetired must be repeated.
	case !joinStartedAt.IsZero() && ownStatus.LastIndex > leaderStatus.LastIndex && ownStatus.Term <= leaderStatus.Term && group != p.directoryGroup:
		return p.quarantineReplica(group, longerLogMessage(ownStatus, leaderStatus))
	// Count this join, and postpone it if there are too many. The count is never lowered, because
	// each pass over the groups has a new p, and starts from zero.
	case p.numJoiningShards.Add(1) > maxConcurrentJoins:
		return errStillJoining
	}
	return p.startJoin(group, leaderStatus)
}

// startJoin starts a replica that asks the group's members to add this host. The join goes on in
// the background, so the result of a successful start is errStillJoining.
func (p *reconcilePass[S]) startJoin(group string, leaderStatus raft.Status) error {
	var addresses []string
	for _, m := range leaderStatus.Members {
		addresses = append(addresses, string(m.Address))
	}
	return p.recordActionResult(p.startReplica(group, p.Host.Join, addresses...), errStillJoining)
}

// resolveClusterConflict handles a local replica that has another cluster ID than the leader of the
// group with its name. An empty replica is erased. If the leader's cluster comes from a later
// recovery, a replica of the directory (the fleet's list of hosts and shards) is replaced, and that
// of a shard is quarantined: stopped, and kept for an operator. Otherwise an operator must choose.
func (p *reconcilePass[S]) resolveClusterConflict(group string, ownStatus, leaderStatus raft.Status) error {
	switch {
	case ownStatus.LastIndex == 0:
		return p.recordActionResult(p.eraseIfUnchanged(group, ownStatus, "it is empty"), errStillJoining)
	case !wasRecoveredSince(leaderStatus.Term, ownStatus.Term):
		return markNeedsOperator(fmt.Errorf("%s leads another group of this name, and either may be the right one", leaderStatus.ID))
	case group == p.directoryGroup: // Hosts and shards record themselves again.
		// The new replica needs a snapshot of its own, and later searches must also ask this
		// leader.
		p.hostsInSnapshot, p.recoveredDirectoryAddress = "", string(leaderStatus.Address)
		if err := p.eraseReplica(group, "the directory was recovered elsewhere"); err != nil {
			return err
		}
		return p.startJoin(group, leaderStatus) // Only the erased replica may have had the leader's address.
	default:
		return p.quarantineReplica(group, "the shard was recovered elsewhere, and this copy may have later writes")
	}
}

// eraseMovedReplica erases this host's replica of a shard that has moved away. It returns
// errStillLeaving until the leader has committed the host's removal and all desired hosts have
// healthy replicas. A replica whose log goes beyond a current leader's commit index is not erased,
// but stopped and kept for an operator.
func (p *reconcilePass[S]) eraseMovedReplica(shard string, ownStatus, leaderStatus raft.Status, desiredHosts []raft.ServerID) error {
	if hasMember(leaderStatus, p.hostID) || !areDesiredHostsHealthy(leaderStatus, desiredHosts) {
		return errStillLeaving
	}
	// The leader's configuration is committed once all of its present log is, so the leader is
	// asked again after a short pause.
	time.Sleep(p.pollInterval())
	laterAnswer, err := p.askReplica(shard, string(leaderStatus.Address))
	switch laterStatus := laterAnswer.Status; {
	case err != nil:
		return err
	case laterStatus == nil || laterStatus.Term != leaderStatus.Term || laterStatus.CommitIndex < leaderStatus.LastIndex:
		return errStillLeaving // The removal is not known to be committed.
	case hasMember(*laterStatus, p.hostID) || !areDesiredHostsHealthy(*laterStatus, desiredHosts):
		return errStillLeaving // The shard needs this copy again.
	case laterStatus.CommitIndex < ownStatus.LastIndex && laterStatus.Term < ownStatus.Term:
		return errStillLeaving // The leader may be deposed.
	// The other members may have been restored from old disk images, and lost committed entries.
	case laterStatus.CommitIndex < ownStatus.LastIndex:
		return p.quarantineReplica(shard, longerLogMessage(ownStatus, *laterStatus))
	}
	return p.recordActionResult(p.eraseIfUnchanged(shard, ownStatus, "it has moved"), nil)
}

// longerLogMessage tells an operator why a replica whose log is longer than its leader's was
// stopped and kept. The message's "old images" are disk images.
func longerLogMessage(ownStatus, leaderStatus raft.Status) string {
	return fmt.Sprintf("this copy's log ends at %d, and the leader's at %d: either other hosts have returned from old images, "+
		"or this host led when it was lost, and the rest was never acknowledged", ownStatus.LastIndex, leaderStatus.LastIndex)
}
