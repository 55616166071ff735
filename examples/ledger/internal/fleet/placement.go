package fleet

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// An eligibleHost is a host on which replicas may be placed: it has registered itself, and is
// neither dead nor retired.
type eligibleHost struct {
	id   raft.ServerID
	zone string
}

// eligibleHosts returns the hosts on which replicas may be placed, sorted by ID: those that are
// neither dead nor retired.
func (v *directoryView) eligibleHosts() (all []eligibleHost) {
	for id, h := range v.Hosts.All() {
		// A host without an endpoint has not registered itself yet.
		if v.isLiveHost(id) && !h.Retired && h.Endpoint != "" {
			all = append(all, eligibleHost{id, h.Zone})
		}
	}
	return all
}

// chooseDesiredHosts chooses the three hosts that should have a shard, or all eligible hosts if
// there are fewer. Each comes from a zone with the fewest chosen hosts, and rendezvous hashing
// breaks ties. The result does not depend on where the replicas are, so no move can cause another.
// All hosts must compute the same result, also during an upgrade.
func chooseDesiredHosts(shard string, eligible []eligibleHost) (chosen []raft.ServerID) {
	ranks, chosenByZone := map[raft.ServerID][]byte{}, map[string]int{}
	for _, h := range eligible {
		rank := sha256.Sum256([]byte(string(h.id) + "\x00" + shard))
		ranks[h.id] = rank[:]
	}
	for candidates := slices.Clone(eligible); len(chosen) < replicasPerShard && len(candidates) > 0; {
		best := slices.MinFunc(candidates, func(a, b eligibleHost) int {
			return cmp.Or(chosenByZone[a.zone]-chosenByZone[b.zone], bytes.Compare(ranks[a.id], ranks[b.id]))
		})
		chosen, candidates = append(chosen, best.id), slices.DeleteFunc(candidates, func(h eligibleHost) bool { return h == best })
		chosenByZone[best.zone]++
	}
	return chosen
}

// A placement caches the desired hosts of each shard, which should have its replicas. They are
// chosen from the eligible hosts, which are neither dead nor retired.
type placement struct {
	eligibleHosts       []eligibleHost
	hostsChangedAt      time.Time // The time of the last change of the eligible hosts.
	desiredHostsByShard map[string][]raft.ServerID
}

// update recomputes the desired hosts of each shard if the eligible hosts have changed.
func (p *placement) update(shards []string, eligible []eligibleHost) {
	if p.desiredHostsByShard != nil && slices.Equal(p.eligibleHosts, eligible) {
		return
	}
	*p = placement{eligible, time.Now(), map[string][]raft.ServerID{}}
	for _, shard := range shards {
		p.desiredHostsByShard[shard] = chooseDesiredHosts(shard, eligible)
	}
}
