package fleet

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// This file keeps the directory's members equal to the living hosts.

// tendDirectory takes this host's next step in the directory, the Raft group that replicates the
// list of hosts and shards: it joins the group, registers itself, or as the leader changes the
// members. It sets r.view once the directory can be read and has this host's current record.
func (r *round[S]) tendDirectory(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 3*r.tick)
	defer cancel()
	local := r.replicas.get(r.directory)
	own := local.status()
	// tendReplica retries a failed start or erasure, and reports a replica that needs an operator.
	if err := r.tendReplica(r.directory, own); err != nil {
		return err
	}
	// A host that knows no leader asks the others. A leader asks too: the directory may have been
	// recovered as another cluster while its majority was away.
	if !isLed(own) || own.Role == raft.RoleLeader {
		switch s := r.surveyDirectory(ctx); {
		case !local.isStored && len(s.holders()) == 0:
			return fmt.Errorf("no answering host has a fleet of %d shards: start its hosts, or restart this one with a running host of the fleet "+
				"as a further seed; call init only if the fleet is new, because it otherwise founds a second one", len(r.shards))
		case !isLed(own) || isForeign(own, s.leader):
			// Every host belongs in the directory, so follow joins the leader's group.
			return r.follow(r.directory, own, s.leader, []raft.ServerID{r.id})
		}
	}
	v, err := r.currentView(ctx)
	if err != nil {
		return err
	}
	self := register{r.id, r.config.Zone, r.config.Endpoint, hashOf(raft.ServerAddress(r.Host.Address()))}
	if h := v.host(r.id); self != (register{r.id, h.Zone, h.Endpoint, h.AddressHash}) {
		// After a success, noteStep returns errJoining, and makes the next pass come sooner.
		return r.noteStep(r.changeDirectory(ctx, self), errJoining)
	}
	r.view = v
	// saveHosts takes a snapshot if the list of hosts has changed.
	return errors.Join(r.saveHosts(local), r.tendMembers(ctx, local))
}

// surveyDirectory asks all known hosts about their replicas of the directory, the group that lists
// the fleet's hosts and shards. If this host has no copy, the survey also covers the members of
// every group that those hosts know of. That finds the fleet even if all seeds have lost their
// disks, since the leaders of the seeds' former groups still send them requests.
func (f *Fleet[S]) surveyDirectory(ctx context.Context) *survey {
	hosts := f.addresses(f.localView())
	if f.replicas.get(f.directory).status().LastIndex == 0 {
		// successor is the address of the leader of a recovered directory, for which this host has
		// erased its own copy.
		if f.successor != "" {
			hosts = append(hosts, f.successor)
		}
		groups, _ := f.Host.Memberships(ctx, hosts...) // The survey finds the same hosts silent.
		for _, members := range groups {
			hosts = append(hosts, members...)
		}
	}
	return f.survey(f.directory, hosts, 0)
}

// saveHosts takes a snapshot of local, this host's replica of the fleet's list of hosts and shards,
// whenever the hosts have changed. After a restart, this host then knows them even if no leader
// says which entries are committed.
func (r *round[S]) saveHosts(local replica[S]) error {
	if hosts := r.view.Hosts.String(); hosts != r.savedHosts {
		if err := local.node.Snapshot().Error(); err != nil && !errors.Is(err, raft.ErrNothingNewToSnapshot) {
			return err
		}
		r.savedHosts = hosts
	}
	return nil
}

// tendMembers makes one change to the members of the directory, the Raft group of all living hosts,
// if this host leads it: it removes a dead host, promotes or demotes a host, or yields the
// leadership if this host is retired. A retired host has no vote, so that stopping it does not cost
// the majority. After a change, the error says what the group still waits for.
func (r *round[S]) tendMembers(ctx context.Context, local replica[S]) error {
	index, own := local.node.GetConfiguration().Index(), local.status()
	if own.Role != raft.RoleLeader {
		return nil
	}
	// Retired hosts keep their votes while too few hosts are neither dead nor retired.
	hasEnough := len(r.view.candidates()) >= copies
	mayVote := func(id raft.ServerID) bool { return !r.view.host(id).Retired || !hasEnough }
	for _, m := range own.Members {
		// Only the leader's own entry lacks Replication.
		if m.Replication == nil {
			continue
		}
		switch silence := m.Replication.LastContact.Duration; {
		// A dead voter goes only if three voters remain, or if another host needs its address.
		case silence > r.config.DeadAfter && (!m.Voter || voters(own) > copies || r.hasLostAddress(m)):
			r.config.Host.Logger.Warn("a host counts as dead, and its replicas will be rebuilt", "host", m.ID, "silence", silence)
			return r.noteStep(local.node.RemoveServer(m.ID, index, r.tick).Error(), errSettling)
		case m.Voter && !mayVote(m.ID) && r.hasMajorityWithout(own, m.ID):
			return r.noteStep(local.node.DemoteVoter(m.ID, index, r.tick).Error(), errSettling)
		case !m.Voter && !m.Staging && mayVote(m.ID) && silence < r.tick:
			return r.noteStep(local.node.AddServer(ctx, m.ID, m.Address), errSettling)
		}
	}
	if !mayVote(r.id) {
		return r.noteStep(local.node.YieldLeadership().Error(), errLeaving)
	}
	return nil
}

// hasMajorityWithout reports whether the directory, the Raft group of all living hosts, would have
// a majority of healthy, answering voters without the voter id. leader is the status of that
// group's leader.
func (r *round[S]) hasMajorityWithout(leader raft.Status, id raft.ServerID) bool {
	left := 0
	for host, answer := range r.survey(r.directory, r.addresses(r.view), 0).answers {
		if host != id && answer.Status != nil && hasCopy(answer) && isHealthy(leader, host) {
			left++
		}
	}
	return 2*left > voters(leader)-1
}

// hasLostAddress reports whether another host answers at a member's address. That host cannot join
// a group while the member is in it.
func (f *Fleet[S]) hasLostAddress(m raft.Member) bool {
	// Any group would do for this question, since every answer has the host's ID.
	answer, err := f.ask(f.directory, string(m.Address))
	return err == nil && answer.Host != m.ID
}

// checkAddress returns an error if this host cannot join the directory, the Raft group of all
// living hosts, because a member with another ID has its address. leader is the status of that
// group's leader.
func (f *Fleet[S]) checkAddress(leader raft.Status) error {
	for _, m := range leader.Members {
		if string(m.Address) == f.Host.Address() && !lists(leader, f.id) {
			return fmt.Errorf("%s is the address of %s: wait until that host counts as dead, which takes %v of silence even if it is retired",
				m.Address, m.ID, f.config.DeadAfter)
		}
	}
	return nil
}
