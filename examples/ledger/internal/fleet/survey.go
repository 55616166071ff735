package fleet

import (
	"context"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
)

// A survey holds the answers of the hosts that were asked about their replicas of one group.
type survey struct {
	answers map[raft.ServerID]raftgroups.ReplicaStatus
	silent  []string    // The addresses without an answer.
	leader  raft.Status // The leader with the highest term; zero if none has answered.
}

// hasCopy reports whether a host's answer shows that it may have data of the group. A stored
// replica that does not run counts, because its log is unknown.
func hasCopy(r raftgroups.ReplicaStatus) bool {
	return r.Stored && (r.Status == nil || r.Status.LastIndex > 0)
}

// holders returns the answering hosts that may have data of the group (see [hasCopy]), sorted by
// ID.
func (s *survey) holders() (ids []raft.ServerID) {
	for id, r := range s.answers {
		if hasCopy(r) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// hasRival reports whether an answering host runs a replica of this group with another cluster ID
// than own.
func (s *survey) hasRival(own raft.Status) bool {
	for _, r := range s.answers {
		if r.Status != nil && isForeign(*r.Status, own) {
			return true
		}
	}
	return false
}

// newest returns the leader's status, or else that of the running replica with the longest log.
func (s *survey) newest() raft.Status {
	newest := s.leader
	for _, r := range s.answers {
		if s.leader.ID == "" && r.Status != nil && r.Status.LastIndex > newest.LastIndex {
			newest = *r.Status
		}
	}
	return newest
}

// addresses returns the Raft addresses of all hosts that this one knows of. They come from the
// configured seeds, from v, a copy of the fleet's list of hosts, and from this host's peers in its
// groups.
func (f *Fleet[S]) addresses(v *view) []string {
	all := append(slices.Clone(f.config.Seeds), f.Host.Address())
	for _, m := range v.members {
		all = append(all, string(m.Address))
	}
	for _, p := range f.last.Load().peers {
		all = append(all, string(p.Address))
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// ask asks the host at an address about its replica of a group. It waits for half of
// Config.Host.Silence at most.
func (f *Fleet[S]) ask(group, address string) (raftgroups.ReplicaStatus, error) {
	ctx, cancel := context.WithTimeout(context.Background(), f.tick/2)
	defer cancel()
	return f.Host.AskReplica(ctx, group, address)
}

// survey asks the hosts at the given addresses about a group, all at once, and also the leaders
// that they name. The survey ends early once the leader with the highest term so far has the
// cluster ID enough. If enough is 0, the survey waits for every host.
func (f *Fleet[S]) survey(group string, hosts []string, enough raft.ClusterID) *survey {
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
			r, err := f.ask(group, address)
			select {
			case answers <- answer{r, address, err}:
			case <-done:
			}
		}()
	}
	for _, address := range hosts {
		ask(address)
	}
	s := &survey{answers: map[raft.ServerID]raftgroups.ReplicaStatus{}}
	// asked grows while the loop runs, as answers name further leaders.
	for n := 0; n < len(asked) && (enough == 0 || s.leader.Cluster != enough); n++ {
		a := <-answers
		if a.err != nil {
			s.silent = append(s.silent, a.address)
			continue
		}
		s.answers[a.Host] = a.ReplicaStatus
		if a.Status == nil {
			continue
		}
		ask(string(a.Status.Leader.Address))
		if a.Status.Role == raft.RoleLeader && a.Status.Term > s.leader.Term {
			s.leader = *a.Status
		}
	}
	return s
}
