package raftadmin

import (
	"slices"

	"github.com/hashicorp/raft/internal/probe"
	"github.com/hashicorp/raft/raftadmin/internal/words"
)

// noteMissing keeps a recovered cluster from seeming well while it has fewer members than the
// operator has named, since a recovery drops all others. missing lists the named addresses or URLs
// at which no member has answered. In any other cluster, they are those of removed servers.
func (r *Report) noteMissing(named int, missing []string) {
	leader := r.leader()
	if leader == nil || leader.Status.Term < probe.RecoveryLeap || r.Group != "" || named <= len(r.Servers) || len(missing) == 0 {
		return
	}
	if r.Health == Well {
		r.Health, r.Summary = Degraded, "Writes work."
	}
	r.Summary += " The cluster was recovered, and has no member at " + words.JoinWithOr(slices.Compact(words.SortedNames(missing))) + "."
	r.Advice = append(r.Advice, "Start the missing servers on empty directories, and wait until they have joined. Leave out of this command any that is gone for good.")
}

// withoutMember returns the named addresses at which the report has no member.
func (c *collection) withoutMember(r *Report) (missing []string) {
	for _, a := range c.answers {
		isMember := func(s Server) bool { return s.Address == a.address || a.status != nil && s.ID == a.status.ID }
		if a.isNamed && !slices.ContainsFunc(r.Servers, isMember) {
			missing = append(missing, string(a.address))
		}
	}
	return missing
}
