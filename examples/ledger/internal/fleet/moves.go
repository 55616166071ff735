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

// This file moves replicas. A shard's targets are the hosts that should have it, as chooseTargets
// computes them. A target joins, the leader removes any other host once all targets are healthy,
// and the removed host erases its copy. Growth, repair and retirement all work this way.

var (
	errNoLeader         = errors.New("no leader of the group answers")
	errJoining          = errors.New("joining")
	errLeaving          = errors.New("leaving")
	errTargetsUnhealthy = errors.New("waiting until three hosts that should have the shard have a sound replica")
)

// reconcileShards takes this host's next action in each shard, and returns, by shard, what is
// unfinished or has failed. Replicas move only if mayMove is true. If all are in place,
// reconcileShards sends no request.
func (p *reconcilePass[S]) reconcileShards(ctx context.Context, mayMove bool) map[string]error {
	// In these shards this host has to join, leave, or act as the leader.
	var shardsWithWork []string
	pending := map[string]error{}
	for _, shard := range p.shards {
		own := p.replicas.get(shard).status()
		if err := p.retryReplicaFailure(shard, own); err != nil {
			pending[shard] = err
		} else if mayMove && !p.isAtRest(shard, own) {
			shardsWithWork = append(shardsWithWork, shard)
			if knowsLeader(own) && !findMember(own, p.id).Voter {
				// A replica that is still catching up counts toward the limit on concurrent joins.
				p.numJoining.Add(1)
			}
		}
	}
	maps.Copy(pending, forEachGroup(shardsWithWork, func(shard string) error { return p.reconcileShard(ctx, shard) }))
	return pending
}

// retryReplicaFailure retries what has failed for this host's replica of a group: its start, its
// erasure, or the write of the quarantine file that keeps it stopped for an operator. It also notes
// that a join has ended. The result is nil only if the replica needs no retry and no operator, so
// that the caller may go on with the group. After a successful retry, errJoining or errLeaving says
// that the group is still changing.
func (p *reconcilePass[S]) retryReplicaFailure(group string, own raft.Status) error {
	local := p.replicas.get(group)
	if local.hasFailedErasure {
		return p.noteProgress(p.eraseReplica(group, "its erasure has failed"), errLeaving)
	}
	if local.unsavedQuarantineReason != "" {
		return p.quarantine(group, local.unsavedQuarantineReason)
	}
	if err := local.checkNeedsOperator(own); err != nil {
		return err
	}
	if local.err != nil || own.Role == raft.RoleStopped {
		return p.noteProgress(p.startReplica(group, p.Host.Open), errJoining)
	}
	// The replica knows a leader, so its join needs no repetition.
	if knowsLeader(own) && !local.joinedAt.IsZero() {
		local.joinedAt = time.Time{}
		p.replicas.set(group, local)
	}
	return nil
}

// isAtRest reports whether this host has nothing to do for a shard. Either the host neither has nor
// should have a replica, or it is a voter with a leader. A leader also needs exactly the right
// members, all healthy.
func (p *reconcilePass[S]) isAtRest(shard string, own raft.Status) bool {
	switch targets := p.placement.targetsByShard[shard]; {
	case !slices.Contains(targets, p.id):
		return !p.replicas.get(shard).isStored
	// The replica knows no leader, or the fleet's list of shards lacks its cluster ID.
	case !knowsLeader(own) || own.Cluster != p.directory.clusterID(shard):
		return false
	case own.Role == raft.RoleLeader:
		return areTargetsHealthy(own, targets) && len(own.Members) == replicasPerShard
	default:
		return findMember(own, p.id).Voter
	}
}

// reconcileShard takes this host's next action in one shard. The shard's leader records the cluster
// ID in the directory (the fleet's list of hosts and shards), or removes a surplus member. Any
// other host joins or leaves. After an action, the error says what the shard still waits for.
func (p *reconcilePass[S]) reconcileShard(ctx context.Context, shard string) error {
	own, recorded, targets := p.replicas.get(shard).status(), p.directory.clusterID(shard), p.placement.targetsByShard[shard]
	// The search for the leader may stop at one that has the recorded cluster ID.
	stopAtCluster := recorded
	if own.Cluster != 0 && own.Cluster != recorded {
		// Two clusters may have the name, and the higher term decides.
		stopAtCluster = waitForAllHosts
	}
	if own.Role != raft.RoleLeader || own.Cluster != recorded {
		if leader := p.surveyGroup(shard, p.knownAddresses(p.directory), stopAtCluster).leader; leader.ID != p.id {
			return p.joinOrLeave(shard, own, leader, targets)
		}
	}
	// A new shard is recorded once it can survive the loss of a disk, and a recovered one at once.
	if own.Cluster != 0 && own.Cluster != recorded && (countVoters(own) >= replicasPerShard || wasRecovered(own)) {
		ctx, cancel := context.WithTimeout(ctx, p.passInterval)
		defer cancel()
		return p.noteProgress(p.changeDirectory(ctx, record{shard, own.Cluster}), errJoining)
	}
	return p.removeSurplusMember(p.replicas.get(shard), targets)
}

// removeSurplusMember has a shard's leader remove one member that the shard no longer needs, or
// that keeps a host from joining. targets are the hosts that should have the shard. If no member
// can go and all targets are healthy, a leader that is no target hands over the leadership. After a
// change the result is errLeaving, which only says that the move is under way.
func (p *reconcilePass[S]) removeSurplusMember(local replica[S], targets []raft.ServerID) error {
	index, own := local.node.GetConfiguration().Index(), local.status()
	for _, m := range own.Members {
		// A member's address is stale if its host lives at a new one, and the old one has long been
		// silent. Even a target is then removed, so that it can join again.
		hasStaleAddress := p.directory.isLiveHost(m.ID) && p.directory.liveHosts[m.ID].Address != m.Address &&
			m.Replication != nil && m.Replication.LastContact.Duration > p.config.DeadAfter
		// A member that is damaged, or may have data that the others lack, always stays, so that
		// raftctl status keeps reporting it.
		if m.ID == p.id || slices.Contains(targets, m.ID) && !hasStaleAddress || integrityProblem(own, m.ID) != "" {
			continue
		}
		// A target cannot join while a member has its address. Hosts that swap places keep their
		// configured addresses, so the addresses that they have registered decide.
		holdsTargetAddress := slices.ContainsFunc(targets, func(id raft.ServerID) bool {
			return !hasMember(own, id) && p.directory.host(id).AddressHash == hashAddress(m.Address)
		})
		// A member is replaced if its host is dead, and three others are healthy.
		isReplaced := !p.directory.isLiveHost(m.ID) && p.countHealthy(own) >= replicasPerShard
		isSurplus := areTargetsHealthy(own, targets) || !m.Voter || isReplaced
		blocksJoin := holdsTargetAddress || hasStaleAddress
		if isSurplus || blocksJoin {
			return p.noteProgress(local.node.RemoveServer(m.ID, index, p.passInterval).Error(), errLeaving)
		}
	}
	switch {
	case !areTargetsHealthy(own, targets):
		return errTargetsUnhealthy
	case !slices.Contains(targets, p.id):
		return p.noteProgress(local.node.YieldLeadership().Error(), errLeaving)
	}
	return nil
}

// countHealthy returns how many of a leader's members are healthy voters (see [isHealthy]) on hosts
// that the fleet has not declared dead for their long silence.
func (p *reconcilePass[S]) countHealthy(leader raft.Status) (n int) {
	for _, m := range leader.Members {
		if p.directory.isLiveHost(m.ID) && isHealthy(leader, m.ID) {
			n++
		}
	}
	return n
}

// joinOrLeave joins or leaves a group whose leader is on another host, depending on whether this
// host is among the targets, the hosts that should have the group. own is the local replica's
// status, which was read before the leader's. errJoining says that a join is under way or has to
// wait.
func (p *reconcilePass[S]) joinOrLeave(group string, own, leader raft.Status, targets []raft.ServerID) error {
	switch joinedAt := p.replicas.get(group).joinedAt; {
	case leader.Cluster == 0 || leader.ID == p.id:
		return errNoLeader
	case isOtherCluster(own, leader):
		return p.resolveClusterConflict(group, own, leader)
	case !slices.Contains(targets, p.id):
		return p.leave(group, own, leader, targets)
	// The replica is in touch with the group, or is a member that has entries.
	case knowsLeader(own), hasMember(leader, p.id) && own.LastIndex > 0:
		return errJoining // The leader does the rest.
	case hasMember(leader, p.id) && string(findMember(leader, p.id).Address) != p.Host.Address():
		return fmt.Errorf("the group has %s at %s: give a host with a new disk its old address, or a new ID", p.id, findMember(leader, p.id).Address)
	// The last attempt to join, at joinedAt, gets time to succeed.
	case time.Since(joinedAt) < joinTimeoutIntervals*p.passInterval:
		return errJoining
	// An attempt to join has failed, and the local log is longer than the leader's, so the leader
	// does not take this copy back. A shard's replica is then stopped and kept for an operator. The
	// group that lists the fleet's hosts is joined again even so.
	case !joinedAt.IsZero() && own.LastIndex > leader.LastIndex && own.Term <= leader.Term && group != p.directoryGroup:
		return p.quarantine(group, longerLogMessage(own, leader))
	case p.numJoining.Add(1) > maxConcurrentJoins:
		return errJoining
	}
	return p.join(group, leader)
}

// join starts a replica that asks the members in the leader's status to add this host. It returns
// errJoining if the replica has started, since the join goes on in the background.
func (p *reconcilePass[S]) join(group string, leader raft.Status) error {
	var members []string
	for _, m := range leader.Members {
		members = append(members, string(m.Address))
	}
	return p.noteProgress(p.startReplica(group, p.Host.Join, members...), errJoining)
}

// resolveClusterConflict handles a local replica that has another cluster ID than the leader of the
// group with its name. An empty replica is erased. If the leader's cluster comes from a later
// recovery, a replica of the directory (the fleet's list of hosts and shards) is replaced, and that
// of a shard is quarantined: stopped, and kept for an operator. Otherwise an operator must choose.
func (p *reconcilePass[S]) resolveClusterConflict(group string, own, leader raft.Status) error {
	switch {
	case own.LastIndex == 0:
		return p.noteProgress(p.eraseIfUnchanged(group, own, "it is empty"), errJoining)
	case !wasRecoveredSince(leader.Term, own.Term):
		return markNeedsOperator(fmt.Errorf("%s leads another group of this name, and either may be the right one", leader.ID))
	case group == p.directoryGroup: // Hosts and shards record themselves again.
		// The new replica needs a snapshot of its own, and later searches must also ask this
		// leader.
		p.hostsInSnapshot, p.recoveredDirectoryAddress = "", string(leader.Address)
		if err := p.eraseReplica(group, "the directory was recovered elsewhere"); err != nil {
			return err
		}
		return p.join(group, leader) // Only the erased replica may have had the leader's address.
	default:
		return p.quarantine(group, "the shard was recovered elsewhere, and this copy may have later writes")
	}
}

// leave erases this host's replica of a shard that has moved away, once the leader has committed
// the host's removal and the targets, the hosts that should have the shard, all have healthy
// replicas. Until then it returns errLeaving. A replica whose log goes beyond a current leader's
// commit index is instead quarantined: stopped, and kept for an operator.
func (p *reconcilePass[S]) leave(shard string, own, leader raft.Status, targets []raft.ServerID) error {
	if hasMember(leader, p.id) || !areTargetsHealthy(leader, targets) {
		return errLeaving
	}
	// The leader's configuration is committed once all of its present log is, so the leader is
	// asked again after a short pause.
	time.Sleep(p.passInterval / pollsPerInterval)
	later, err := p.askReplica(shard, string(leader.Address))
	switch now := later.Status; {
	case err != nil:
		return err
	case now == nil || now.Term != leader.Term || now.CommitIndex < leader.LastIndex:
		return errLeaving // The removal is not known to be committed.
	case hasMember(*now, p.id) || !areTargetsHealthy(*now, targets):
		return errLeaving // The shard needs this copy again.
	case now.CommitIndex < own.LastIndex && now.Term < own.Term:
		return errLeaving // The leader may be deposed.
	// The other members may have been restored from old disk images, and lost committed entries.
	case now.CommitIndex < own.LastIndex:
		return p.quarantine(shard, longerLogMessage(own, *now))
	}
	return p.noteProgress(p.eraseIfUnchanged(shard, own, "it has moved"), nil)
}

// longerLogMessage returns the message that tells an operator why a replica whose log is longer
// than its leader's was stopped and kept. The message's "old images" are disk images.
func longerLogMessage(own, leader raft.Status) string {
	return fmt.Sprintf("this copy's log ends at %d, and the leader's at %d: either other hosts have returned from old images, "+
		"or this host led when it was lost, and the rest was never acknowledged", own.LastIndex, leader.LastIndex)
}
