package fleet

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// A candidate is a host on which replicas may be placed: it has registered itself, and is neither
// dead nor retired.
type candidate struct {
	id   raft.ServerID
	zone string
}

// candidates returns the hosts that are neither dead nor retired, in order.
func (v *view) candidates() (all []candidate) {
	for id, h := range v.Hosts.All() {
		// A dead host is no member, and a host without an endpoint has not registered itself yet.
		if v.isMember(id) && !h.Retired && h.Endpoint != "" {
			all = append(all, candidate{id, h.Zone})
		}
	}
	return all
}

// place chooses three hosts for a shard, or all candidates if there are fewer. Each comes from a
// zone with the fewest chosen hosts, and rendezvous hashing breaks ties. The result does not depend
// on where the replicas are, so no move can cause another. All hosts must compute the same result,
// also during an upgrade.
func place(shard string, candidates []candidate) (chosen []raft.ServerID) {
	ranks, used := map[raft.ServerID][]byte{}, map[string]int{}
	for _, c := range candidates {
		rank := sha256.Sum256([]byte(string(c.id) + "\x00" + shard))
		ranks[c.id] = rank[:]
	}
	for left := slices.Clone(candidates); len(chosen) < copies && len(left) > 0; {
		best := slices.MinFunc(left, func(a, b candidate) int {
			return cmp.Or(used[a.zone]-used[b.zone], bytes.Compare(ranks[a.id], ranks[b.id]))
		})
		chosen, left = append(chosen, best.id), slices.DeleteFunc(left, func(c candidate) bool { return c == best })
		used[best.zone]++
	}
	return chosen
}

// A placement caches which hosts should have the replicas of each shard. wanted has those hosts by
// shard, chosen from candidates, the hosts that are neither dead nor retired.
type placement struct {
	candidates []candidate
	since      time.Time // When the candidates last changed.
	wanted     map[string][]raft.ServerID
}

// update recomputes the hosts of all shards if the candidates have changed.
func (p *placement) update(shards []string, candidates []candidate) {
	if p.wanted != nil && slices.Equal(p.candidates, candidates) {
		return
	}
	*p = placement{candidates, time.Now(), map[string][]raft.ServerID{}}
	for _, shard := range shards {
		p.wanted[shard] = place(shard, candidates)
	}
}
