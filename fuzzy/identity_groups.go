package fuzzy

import (
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
)

// This file simulates a Raft group that is deleted and created again under the same name, while
// some hosts keep their replicas of the deleted group.

const (
	groupFounded  event = "founding of a group"
	minorityStays event = "deletion that leaves a minority"
	majorityStays event = "deletion that leaves a majority"
	leaderStays   event = "deletion that leaves the leader running"
	rejoined      event = "Join after Remove"
	staleJoined   event = "Join with the replica of a deleted group"
	idled         event = "wait with batched heartbeats"
)

var groupEvents = []event{groupFounded, minorityStays, majorityStays, leaderStays, rejoined, staleJoined, idled, crashed, restarted, isolated, healed, acknowledgedWrite, withoutCommands}

// namesakes is a test scenario in which Raft groups with the same name are created and deleted, one
// after the other.
type namesakes struct {
	*fleet
	lineages []*lineage // the groups so far; the last is in use, and the others are deleted
}

func playGroups(h *history) {
	n := &namesakes{fleet: &fleet{history: h}}
	n.network.Buffered = true
	for i := range 5 {
		n.hosts = append(n.hosts, &host{name: fmt.Sprint("h", i+1), files: crashtest.NewDisk()})
	}
	defer func() {
		for _, host := range n.hosts {
			n.kill(host)
		}
	}()
	n.found()
	for range 1 + h.rng.IntN(2) {
		if !n.settleCurrent() {
			return
		}
		h.takeSteps(h.rng.IntN(2), n.work, n.crash, n.partition, n.idle)
		n.delete()
		n.found()
		h.takeSteps(3, n.work, n.crash, n.restart, n.partition, n.heal, n.heal, n.idle, n.rejoin, n.joinWithOldReplica)
	}
	n.heal()
	n.idle()
	if n.settleCurrent() {
		n.checkDeleted()
	}
}

func (n *namesakes) current() *lineage { return n.lineages[len(n.lineages)-1] }

func (n *namesakes) settleCurrent() bool {
	hosts := n.hostsOf(n.current())
	n.repair(hosts)
	return !n.hasFailed() && n.settle(running(hosts))
}

// found creates a new group on the first three hosts that have no replica. It does not choose the
// hosts at random, so that the new group reuses hosts from which the previous group was deleted.
func (n *namesakes) found() {
	l := n.newLineage(fmt.Sprint("g", len(n.lineages)+1))
	n.lineages = append(n.lineages, l)
	hosts := n.hostsOf(nil)[:3]
	n.note(groupFounded, l, hosts)
	n.repair(hosts)
	for _, h := range hosts {
		if h.process != nil {
			n.open(h, l, h.process.Open, addresses(hosts)...)
		}
	}
}

// delete removes the current group from some of its hosts. Up to two hosts keep their replicas, but
// delete always leaves at least three hosts free for the next group.
func (n *namesakes) delete() {
	hosts := n.hostsOf(n.current())
	n.rng.Shuffle(len(hosts), func(i, j int) { hosts[i], hosts[j] = hosts[j], hosts[i] })
	stay := min(1+n.rng.IntN(2), len(n.hostsOf(nil))+len(hosts)-3)
	for _, h := range hosts[stay:] {
		n.remove(h)
	}
	switch stay {
	case 1:
		n.note(minorityStays, hosts[:stay])
	case 2:
		n.note(majorityStays, hosts[:stay])
	}
	if leader := leaderAmong(running(hosts[:stay])); leader != nil {
		n.note(leaderStays, leader)
	}
}

// rejoin replaces a member's replica with an empty replica, which joins the group. rejoin then
// waits until the member is a voter again. Otherwise the replica might still lack a cluster ID when
// the next group of the same name is created, and could join that group.
func (n *namesakes) rejoin() {
	if !n.settleCurrent() {
		return
	}
	hosts := n.hostsOf(n.current())
	h := pick(n.history, hosts)
	n.note(rejoined, h)
	n.remove(h)
	n.open(h, n.current(), h.process.Join, addresses(hosts)...)
	n.await(func() error {
		if leader := leaderAmong(running(hosts)); leader == nil || h.run.LastIndex() < leader.LastIndex() || len(votersOf(leader.Raft)) < len(hosts) {
			return fmt.Errorf("%s has not joined", h)
		}
		return nil
	})
}

// joinWithOldReplica asks the current group to admit a host that has a replica of a deleted
// group. That replica must not become part of the current group.
func (n *namesakes) joinWithOldReplica() {
	h := n.victim()
	if h.stored == n.current() || h.process == nil {
		return
	}
	n.note(staleJoined, h)
	n.closeReplica(h)
	n.open(h, h.stored, h.process.Join, addresses(n.hostsOf(n.current()))...)
}

// work writes to every group, including the deleted groups. If a deleted group has only one replica
// left, that replica must not commit: it could do so only with votes from another group of the same
// name.
func (n *namesakes) work() {
	for _, l := range n.lineages {
		hosts := n.hostsOf(l)
		if len(hosts) != 1 {
			n.writeBeside(running(hosts))
		} else if r := hosts[0].run; r != nil {
			n.calls.Go(func() {
				if n.write(r) == nil {
					n.fail(foreignAnswer, "%s, the last replica of %s, has committed a write", r, l)
				}
			})
		}
	}
}

// idle pauses the writes long enough for the groups to start batching their heartbeats, and for a
// leader without followers to step down.
func (n *namesakes) idle() {
	n.note(idled)
	time.Sleep(3 * electionTimeout)
}

// checkDeleted checks the leftover replicas of deleted groups. If a majority of a group's replicas
// is left, the group must keep working. Otherwise the group must have no leader. No two groups may
// have the same cluster ID.
func (n *namesakes) checkDeleted() {
	var ids []raft.ClusterID
	for _, l := range n.lineages {
		left := running(n.hostsOf(l))
		if len(left) == 0 {
			continue
		}
		st := left[0].Status()
		if st.Cluster != 0 && slices.Contains(ids, st.Cluster) {
			n.fail(foreignAnswer, "%s of %s has the cluster ID %v, which belongs to another group of that name", left[0], l, st.Cluster)
		}
		ids = append(ids, st.Cluster)
		switch {
		case len(votersOf(left[0].Raft)) != 3:
			n.fail(foreignAnswer, "%s of %s has the members %+v", left[0], l, st.Members)
		case len(left) == 1 && st.Leader.ID != "":
			n.fail(foreignAnswer, "%s, the last replica of %s, has the leader %s", left[0], l, st.Leader.ID)
		case len(left) > 1 && l != n.current():
			n.settle(left)
		}
	}
}
