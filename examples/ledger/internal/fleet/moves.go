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

// This file moves replicas. A host is wanted for a shard if the function place chooses it. A wanted
// host joins, the leader removes an unwanted one once all wanted ones are healthy, and the removed
// host erases its copy. Growth, repair and retirement all work this way.

var (
	errNoLeader   = errors.New("no leader of the group answers")
	errJoining    = errors.New("joining")
	errLeaving    = errors.New("leaving")
	errIncomplete = errors.New("waiting until three hosts that should have the shard have a sound replica")
)

// tendShards takes this host's next step in each shard, and returns, by shard, what is unfinished
// or has failed. Replicas move only if mayMove is true. If all are in place, it sends no request.
func (r *round[S]) tendShards(ctx context.Context, mayMove bool) map[string]error {
	var restless []string
	pending := map[string]error{}
	for _, shard := range r.shards {
		own := r.replicas.get(shard).status()
		if err := r.tendReplica(shard, own); err != nil {
			pending[shard] = err
		} else if mayMove && !r.isAtRest(shard, own) {
			restless = append(restless, shard)
			if isLed(own) && !member(own, r.id).Voter {
				r.joins.Add(1)
			}
		}
	}
	maps.Copy(pending, each(restless, func(shard string) error { return r.tend(ctx, shard) }))
	return pending
}

// tendReplica retries what has failed for this host's replica of a group: its start, its erasure,
// or the write of its aside file. It returns nil if the replica needs none of that and no operator,
// so that the round may go on with the group.
func (r *round[S]) tendReplica(group string, own raft.Status) error {
	local := r.replicas.get(group)
	if local.isCondemned {
		return r.noteStep(r.erase(group, "its erasure has failed"), errLeaving)
	}
	if local.unsavedAside != "" {
		return r.setAside(group, local.unsavedAside)
	}
	if err := local.trouble(own); err != nil {
		return err
	}
	if local.err != nil || own.Role == raft.RoleStopped {
		return r.noteStep(r.start(group, r.Host.Open), errJoining)
	}
	if isLed(own) && !local.joinedAt.IsZero() {
		local.joinedAt = time.Time{}
		r.replicas.set(group, local)
	}
	return nil
}

// isAtRest reports whether this host has nothing to do for a shard. Either the host neither has nor
// should have a replica, or it is a voter with a leader. A leader also needs exactly the right
// members, all healthy.
func (r *round[S]) isAtRest(shard string, own raft.Status) bool {
	switch wanted := r.placement.wanted[shard]; {
	case !slices.Contains(wanted, r.id):
		return !r.replicas.get(shard).isStored
	case !isLed(own) || own.Cluster != r.view.cluster(shard):
		return false
	case own.Role == raft.RoleLeader:
		return isComplete(own, wanted) && len(own.Members) == copies
	default:
		return member(own, r.id).Voter
	}
}

// tend takes this host's next step in one shard. The shard's leader records it in the directory, or
// removes a surplus member. Any other host joins or leaves.
func (r *round[S]) tend(ctx context.Context, shard string) error {
	own, recorded, wanted := r.replicas.get(shard).status(), r.view.cluster(shard), r.placement.wanted[shard]
	enough := recorded
	if own.Cluster != 0 && own.Cluster != recorded {
		enough = 0 // Two clusters may have the name, and the higher term decides.
	}
	if own.Role != raft.RoleLeader || own.Cluster != recorded {
		if leader := r.survey(shard, r.addresses(r.view), enough).leader; leader.ID != r.id {
			return r.follow(shard, own, leader, wanted)
		}
	}
	// A new shard counts as founded once it can survive the loss of a disk.
	if own.Cluster != 0 && own.Cluster != recorded && (voters(own) >= copies || wasRecovered(own)) {
		ctx, cancel := context.WithTimeout(ctx, r.tick)
		defer cancel()
		return r.noteStep(r.changeDirectory(ctx, record{shard, own.Cluster}), errJoining)
	}
	return r.trim(r.replicas.get(shard), wanted)
}

// trim has a shard's leader remove one member that is not among the wanted hosts, or else hand over
// the leadership if the leader itself is not. A voter goes only once the shard is complete without
// it, if it is dead and three others are healthy, or if it keeps a wanted host from joining: that
// host has its address, or has its ID with a new address and a new disk.
func (r *round[S]) trim(local replica[S], wanted []raft.ServerID) error {
	index, own := local.node.GetConfiguration().Index(), local.status()
	for _, m := range own.Members {
		isStranded := r.view.isMember(m.ID) && r.view.members[m.ID].Address != m.Address &&
			m.Replication != nil && m.Replication.LastContact.Duration > r.config.DeadAfter
		if m.ID == r.id || slices.Contains(wanted, m.ID) && !isStranded || suspicion(own, m.ID) != "" {
			continue // A suspect member stays, so that raftctl status keeps reporting it.
		}
		// Hosts that swap places keep their configured addresses, so the records decide.
		isInTheWay := slices.ContainsFunc(wanted, func(id raft.ServerID) bool {
			return !lists(own, id) && r.view.host(id).AddressHash == hashOf(m.Address)
		})
		isReplaced := !r.view.isMember(m.ID) && r.countHealthy(own) >= copies
		isSpare := isComplete(own, wanted) || !m.Voter || isReplaced
		blocksJoin := isInTheWay || isStranded
		if isSpare || blocksJoin {
			return r.noteStep(local.node.RemoveServer(m.ID, index, r.tick).Error(), errLeaving)
		}
	}
	switch {
	case !isComplete(own, wanted):
		return errIncomplete
	case !slices.Contains(wanted, r.id):
		return r.noteStep(local.node.YieldLeadership().Error(), errLeaving)
	}
	return nil
}

// countHealthy returns how many of a leader's members are healthy, and do not count as dead.
func (r *round[S]) countHealthy(leader raft.Status) (n int) {
	for _, m := range leader.Members {
		if r.view.isMember(m.ID) && isHealthy(leader, m.ID) {
			n++
		}
	}
	return n
}

// follow joins or leaves a group whose leader is on another host, depending on whether this host is
// among the wanted ones. own is the local replica's status, which was read before the leader's.
func (r *round[S]) follow(group string, own, leader raft.Status, wanted []raft.ServerID) error {
	switch joinedAt := r.replicas.get(group).joinedAt; {
	case leader.Cluster == 0 || leader.ID == r.id:
		return errNoLeader
	case isForeign(own, leader):
		return r.giveWay(group, own, leader)
	case !slices.Contains(wanted, r.id):
		return r.leave(group, own, leader, wanted)
	case isLed(own), lists(leader, r.id) && own.LastIndex > 0:
		return errJoining // The leader does the rest.
	case lists(leader, r.id) && string(member(leader, r.id).Address) != r.Host.Address():
		return fmt.Errorf("the group has %s at %s: give a host with a new disk its old address, or a new ID", r.id, member(leader, r.id).Address)
	case time.Since(joinedAt) < rejoinTicks*r.tick:
		return errJoining
	case !joinedAt.IsZero() && own.LastIndex > leader.LastIndex && own.Term <= leader.Term && group != r.directory:
		return r.setAside(group, longerLog(own, leader)) // The leader does not take this copy back.
	case r.joins.Add(1) > maxJoins:
		return errJoining
	}
	return r.join(group, leader)
}

// join starts a replica that asks the members in the leader's status to add this host.
func (r *round[S]) join(group string, leader raft.Status) error {
	var members []string
	for _, m := range leader.Members {
		members = append(members, string(m.Address))
	}
	return r.noteStep(r.start(group, r.Host.Join, members...), errJoining)
}

// giveWay handles a local replica that has another cluster ID than the leader of the group with its
// name. An empty replica is erased. If the leader's cluster comes from a later recovery, a replica
// of the directory is replaced, and that of a shard is set aside. Otherwise an operator must
// choose.
func (r *round[S]) giveWay(group string, own, leader raft.Status) error {
	switch {
	case own.LastIndex == 0:
		return r.noteStep(r.eraseUnchanged(group, own, "it is empty"), errJoining)
	case !wasRecoveredSince(leader.Term, own.Term):
		return kept(fmt.Errorf("%s leads another group of this name, and either may be the right one", leader.ID))
	case group == r.directory: // Hosts and shards record themselves again.
		r.savedHosts, r.successor = "", string(leader.Address)
		if err := r.erase(group, "the directory was recovered elsewhere"); err != nil {
			return err
		}
		return r.join(group, leader) // Only the erased replica may have had the leader's address.
	default:
		return r.setAside(group, "the shard was recovered elsewhere, and this copy may have later writes")
	}
}

// leave erases this host's replica of a shard that has moved away, once the leader has committed
// the host's removal and all wanted hosts have healthy replicas (invariant 3 in doc.go).
func (r *round[S]) leave(shard string, own, leader raft.Status, wanted []raft.ServerID) error {
	if lists(leader, r.id) || !isComplete(leader, wanted) {
		return errLeaving
	}
	// The leader's configuration is committed once all of its present log is.
	time.Sleep(r.tick / hurry)
	later, err := r.ask(shard, string(leader.Address))
	switch now := later.Status; {
	case err != nil:
		return err
	case now == nil || now.Term != leader.Term || now.CommitIndex < leader.LastIndex:
		return errLeaving // The removal is not known to be committed.
	case lists(*now, r.id) || !isComplete(*now, wanted):
		return errLeaving // The shard needs this copy again.
	case now.CommitIndex < own.LastIndex && now.Term < own.Term:
		return errLeaving // The leader may be deposed.
	case now.CommitIndex < own.LastIndex: // The others may have returned from old images.
		return r.setAside(shard, longerLog(own, *now))
	}
	return r.noteStep(r.eraseUnchanged(shard, own, "it has moved"), nil)
}

// longerLog returns the reason for setting a replica aside whose log is longer than its leader's.
func longerLog(own, leader raft.Status) string {
	return fmt.Sprintf("this copy's log ends at %d, and the leader's at %d: either other hosts have returned from old images, "+
		"or this host led when it was lost, and the rest was never acknowledged", own.LastIndex, leader.LastIndex)
}
