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
	// restless collects the shards in which this host has to join, leave, or act as the leader.
	var restless []string
	pending := map[string]error{}
	for _, shard := range r.shards {
		own := r.replicas.get(shard).status()
		// tendReplica retries a failed start or erasure, and reports a replica that needs an
		// operator.
		if err := r.tendReplica(shard, own); err != nil {
			pending[shard] = err
		} else if mayMove && !r.isAtRest(shard, own) {
			restless = append(restless, shard)
			if isLed(own) && !member(own, r.id).Voter {
				// A replica that is still catching up counts toward the limit on concurrent joins.
				r.joins.Add(1)
			}
		}
	}
	maps.Copy(pending, each(restless, func(shard string) error { return r.tend(ctx, shard) }))
	return pending
}

// tendReplica retries what has failed for this host's replica of a group: its start, its erasure,
// or the write of its aside file, which keeps it stopped for an operator. It also notes that a join
// has ended. It returns nil if the replica needs no retry and no operator, so that the caller may
// go on with the group. After a successful retry of a start or an erasure, noteStep returns
// errJoining or errLeaving.
func (r *round[S]) tendReplica(group string, own raft.Status) error {
	local := r.replicas.get(group)
	// isCondemned is true if an erasure has begun and failed.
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
	// The replica knows a leader, so its join needs no repetition.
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
	// The replica knows no leader, or the fleet's list of shards lacks its cluster ID.
	case !isLed(own) || own.Cluster != r.view.cluster(shard):
		return false
	case own.Role == raft.RoleLeader:
		// isComplete checks that the replica on each wanted host is healthy.
		return isComplete(own, wanted) && len(own.Members) == copies
	default:
		return member(own, r.id).Voter
	}
}

// tend takes this host's next step in one shard. The shard's leader records the cluster ID in the
// directory (the fleet's list of hosts and shards), or removes a surplus member with trim. Any
// other host joins or leaves with follow. After a step, the error says what the shard still waits
// for.
func (r *round[S]) tend(ctx context.Context, shard string) error {
	own, recorded, wanted := r.replicas.get(shard).status(), r.view.cluster(shard), r.placement.wanted[shard]
	// survey asks all hosts for the leader. It stops at a leader with the cluster ID enough, and
	// with 0 waits for all answers.
	enough := recorded
	if own.Cluster != 0 && own.Cluster != recorded {
		enough = 0 // Two clusters may have the name, and the higher term decides.
	}
	if own.Role != raft.RoleLeader || own.Cluster != recorded {
		if leader := r.survey(shard, r.addresses(r.view), enough).leader; leader.ID != r.id {
			return r.follow(shard, own, leader, wanted)
		}
	}
	// A new shard is recorded once it can survive the loss of a disk, and a recovered one at once.
	if own.Cluster != 0 && own.Cluster != recorded && (voters(own) >= copies || wasRecovered(own)) {
		ctx, cancel := context.WithTimeout(ctx, r.tick)
		defer cancel()
		return r.noteStep(r.changeDirectory(ctx, record{shard, own.Cluster}), errJoining)
	}
	return r.trim(r.replicas.get(shard), wanted)
}

// trim has a shard's leader remove one surplus member, or else hand over the leadership if the
// leader is not among the wanted hosts. A member that is damaged, or may have data that the others
// lack, always stays. An unwanted non-voter goes at once. An unwanted voter goes once all wanted
// hosts have healthy replicas, once its host is dead and three others are healthy, or if a wanted
// host needs its address to join. A wanted member goes only if its host has moved to a new address
// and the old one has long been silent. After a change, trim returns errLeaving, which only says
// that the move is under way.
func (r *round[S]) trim(local replica[S], wanted []raft.ServerID) error {
	index, own := local.node.GetConfiguration().Index(), local.status()
	for _, m := range own.Members {
		// r.view.members has the living hosts. A member is stranded if its host lives at a new
		// address, and the old one has long been silent.
		isStranded := r.view.isMember(m.ID) && r.view.members[m.ID].Address != m.Address &&
			m.Replication != nil && m.Replication.LastContact.Duration > r.config.DeadAfter
		if m.ID == r.id || slices.Contains(wanted, m.ID) && !isStranded || suspicion(own, m.ID) != "" {
			continue // A suspect member stays, so that raftctl status keeps reporting it.
		}
		// A member is in the way if a wanted host that has yet to join has its address. Hosts that
		// swap places keep their configured addresses, so the addresses that they have registered
		// decide.
		isInTheWay := slices.ContainsFunc(wanted, func(id raft.ServerID) bool {
			return !lists(own, id) && r.view.host(id).AddressHash == hashOf(m.Address)
		})
		// A member is replaced if its host is dead, and three others are healthy.
		isReplaced := !r.view.isMember(m.ID) && r.countHealthy(own) >= copies
		isSpare := isComplete(own, wanted) || !m.Voter || isReplaced
		blocksJoin := isInTheWay || isStranded
		if isSpare || blocksJoin {
			return r.noteStep(local.node.RemoveServer(m.ID, index, r.tick).Error(), errLeaving)
		}
	}
	switch {
	// A shard is complete if each of three wanted hosts has a healthy replica.
	case !isComplete(own, wanted):
		return errIncomplete
	case !slices.Contains(wanted, r.id):
		return r.noteStep(local.node.YieldLeadership().Error(), errLeaving)
	}
	return nil
}

// countHealthy returns how many of a leader's members are healthy voters (see [isHealthy]) on hosts
// that the fleet has not declared dead for their long silence.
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
// errJoining says that a join is under way or has to wait.
func (r *round[S]) follow(group string, own, leader raft.Status, wanted []raft.ServerID) error {
	switch joinedAt := r.replicas.get(group).joinedAt; {
	case leader.Cluster == 0 || leader.ID == r.id:
		return errNoLeader
	case isForeign(own, leader):
		// The local replica has another cluster ID than the leader, and may have to be erased or
		// stopped.
		return r.giveWay(group, own, leader)
	case !slices.Contains(wanted, r.id):
		return r.leave(group, own, leader, wanted)
	// The replica knows a leader (isLed), or has entries and is in the leader's configuration.
	case isLed(own), lists(leader, r.id) && own.LastIndex > 0:
		return errJoining // The leader does the rest.
	case lists(leader, r.id) && string(member(leader, r.id).Address) != r.Host.Address():
		return fmt.Errorf("the group has %s at %s: give a host with a new disk its old address, or a new ID", r.id, member(leader, r.id).Address)
	// The last attempt to join, at joinedAt, gets time to succeed.
	case time.Since(joinedAt) < rejoinTicks*r.tick:
		return errJoining
	// An attempt to join has failed, and the local log is longer than the leader's. r.directory is
	// the group that lists the fleet's hosts, whose replica joins again even then.
	case !joinedAt.IsZero() && own.LastIndex > leader.LastIndex && own.Term <= leader.Term && group != r.directory:
		// setAside stops the replica, and keeps its data for an operator.
		return r.setAside(group, longerLog(own, leader)) // The leader does not take this copy back.
	// This host catches up in at most maxJoins shards at a time.
	case r.joins.Add(1) > maxJoins:
		return errJoining
	}
	return r.join(group, leader)
}

// join starts a replica that asks the members in the leader's status to add this host. It returns
// errJoining if the replica has started, since the join goes on in the background.
func (r *round[S]) join(group string, leader raft.Status) error {
	var members []string
	for _, m := range leader.Members {
		members = append(members, string(m.Address))
	}
	return r.noteStep(r.start(group, r.Host.Join, members...), errJoining)
}

// giveWay handles a local replica that has another cluster ID than the leader of the group with its
// name. An empty replica is erased. If the leader's cluster comes from a later recovery, a replica
// of the directory (the fleet's list of hosts and shards) is replaced, and that of a shard is set
// aside: stopped, and kept for an operator. Otherwise an operator must choose.
func (r *round[S]) giveWay(group string, own, leader raft.Status) error {
	switch {
	case own.LastIndex == 0:
		return r.noteStep(r.eraseUnchanged(group, own, "it is empty"), errJoining)
	case !wasRecoveredSince(leader.Term, own.Term):
		return kept(fmt.Errorf("%s leads another group of this name, and either may be the right one", leader.ID))
	case group == r.directory: // Hosts and shards record themselves again.
		// The new replica needs a snapshot of its own, and later searches must also ask this
		// leader.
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
// the host's removal and all wanted hosts have healthy replicas (isComplete). Until then it returns
// errLeaving. A replica whose log goes beyond a current leader's commit index is instead stopped
// and kept for an operator (setAside).
func (r *round[S]) leave(shard string, own, leader raft.Status, wanted []raft.ServerID) error {
	if lists(leader, r.id) || !isComplete(leader, wanted) {
		return errLeaving
	}
	// The leader's configuration is committed once all of its present log is, so the leader is
	// asked again after a short pause.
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
	// The other members may have been restored from old disk images, and lost committed entries.
	case now.CommitIndex < own.LastIndex: // The others may have returned from old images.
		return r.setAside(shard, longerLog(own, *now))
	}
	return r.noteStep(r.eraseUnchanged(shard, own, "it has moved"), nil)
}

// longerLog returns the message that tells an operator why a replica whose log is longer than its
// leader's was stopped and kept. The message's "old images" are disk images.
func longerLog(own, leader raft.Status) string {
	return fmt.Sprintf("this copy's log ends at %d, and the leader's at %d: either other hosts have returned from old images, "+
		"or this host led when it was lost, and the rest was never acknowledged", own.LastIndex, leader.LastIndex)
}
