package fleet

import (
	"context"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
)

// A groupSurvey holds the answers of the hosts that were asked about their replicas of one group.
type groupSurvey struct {
	answersByHost   map[raft.ServerID]raftgroups.ReplicaStatus
	silentAddresses []string    // The addresses without an answer.
	leaderStatus    raft.Status // The leader with the highest term; zero if none has answered.
}

// mayHaveCopy reports whether a host's answer shows that it may have data of the group. A stored
// replica that does not run counts, because its log is unknown.
func mayHaveCopy(r raftgroups.ReplicaStatus) bool {
	return r.Stored && (r.Status == nil || r.Status.LastIndex > 0)
}

// hostsWithCopy returns the answering hosts that may have data of the group (see [mayHaveCopy]),
// sorted by ID.
func (s *groupSurvey) hostsWithCopy() (ids []raft.ServerID) {
	for id, r := range s.answersByHost {
		if mayHaveCopy(r) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// hasOtherClusterID reports whether an answering host runs a replica of this group with another
// cluster ID than that in ownStatus.
func (s *groupSurvey) hasOtherClusterID(ownStatus raft.Status) bool {
	for _, r := range s.answersByHost {
		if r.Status != nil && haveDifferentClusterIDs(*r.Status, ownStatus) {
			return true
		}
	}
	return false
}

// newestStatus returns the leader's status, or else that of the running replica with the longest
// log.
func (s *groupSurvey) newestStatus() raft.Status {
	newest := s.leaderStatus
	for _, r := range s.answersByHost {
		if s.leaderStatus.ID == "" && r.Status != nil && r.Status.LastIndex > newest.LastIndex {
			newest = *r.Status
		}
	}
	return newest
}

// knownAddresses returns the Raft addresses of all hosts that this one knows of. They come from the
// configured seeds, from v, a copy of the fleet's list of hosts, and from this host's peers in its
// groups.
func (f *Fleet[S]) knownAddresses(v *directoryView) []string {
	all := append(slices.Clone(f.config.Seeds), f.Host.Address())
	for _, m := range v.liveHosts {
		all = append(all, string(m.Address))
	}
	for _, p := range f.lastReconcile.Load().peers {
		all = append(all, string(p.Address))
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// askReplica asks the host at an address about its replica of a group, with a timeout.
func (f *Fleet[S]) askReplica(group, address string) (raftgroups.ReplicaStatus, error) {
	ctx, cancel := context.WithTimeout(context.Background(), f.reconcileInterval/2)
	defer cancel()
	return f.Host.AskReplica(ctx, group, address)
}

// waitForAllHosts is the cluster ID that makes surveyGroup wait for every host. No cluster has it.
const waitForAllHosts raft.ClusterID = 0

// surveyGroup asks the hosts at the given addresses about a group, all at once, and also the
// leaders that they name. The survey ends early once the leader with the highest term so far has
// the cluster ID stopAtCluster, unless that is waitForAllHosts.
func (f *Fleet[S]) surveyGroup(group string, addresses []string, stopAtCluster raft.ClusterID) *groupSurvey {
	type answer struct {
		raftgroups.ReplicaStatus
		address string
		err     error
	}
	answers, done, asked := make(chan answer), make(chan none), map[string]bool{}
	defer close(done)
	ask := func(address string) {
		if address == "" || asked[address] {
			return
		}
		asked[address] = true
		go func() {
			r, err := f.askReplica(group, address)
			select {
			case answers <- answer{r, address, err}:
			case <-done:
			}
		}()
	}
	for _, address := range addresses {
		ask(address)
	}
	s := &groupSurvey{answersByHost: map[raft.ServerID]raftgroups.ReplicaStatus{}}
	// asked grows while the loop runs, as answers name further leaders.
	for n := 0; n < len(asked) && (stopAtCluster == waitForAllHosts || s.leaderStatus.Cluster != stopAtCluster); n++ {
		a := <-answers
		if a.err != nil {
			s.silentAddresses = append(s.silentAddresses, a.address)
			continue
		}
		s.answersByHost[a.Host] = a.ReplicaStatus
		if a.Status == nil {
			continue
		}
		ask(string(a.Status.Leader.Address))
		if a.Status.Role == raft.RoleLeader && a.Status.Term > s.leaderStatus.Term {
			s.leaderStatus = *a.Status
		}
	}
	return s
}
