package fleet

import (
	"cmp"
	"fmt"
	"net/http"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftstate"
)

// Route returns this host's replica of the key's shard, for use in one request. If that replica
// cannot serve, Route answers the request and returns nil: it redirects the client to the shard's
// leader, or else tells it to retry. Route needs no other Raft group to work, so a host routes even
// while it fails its readiness probe.
func (f *Fleet[S]) Route(w http.ResponseWriter, req *http.Request, key string) *raftstate.Replica[S] {
	shard := f.shardOf(key)
	if local := f.servingReplica(shard); local != nil {
		return local
	}
	if endpoint := f.findLeaderEndpoint(shard); endpoint != "" {
		http.Redirect(w, req, endpoint+req.URL.RequestURI(), http.StatusTemporaryRedirect)
	} else {
		w.Header().Set("Retry-After", "1")
		http.Error(w, fmt.Sprintf("%s finds no leader of the shard %s: retry, or see /fleet/", f.hostID, shard), http.StatusServiceUnavailable)
	}
	return nil
}

// servingReplica returns this host's replica of a shard if that can serve now.
func (f *Fleet[S]) servingReplica(shard string) *raftstate.Replica[S] {
	r := f.replicas.get(shard)
	switch ownStatus := r.status(); {
	// The replica knows no leader, or its state differs from the majority's.
	case !knowsLeader(ownStatus) || ownStatus.Diverged:
		return nil
	// A new shard begins with one voter, and must not take writes while they would be on one disk
	// only. The fleet records the shard's cluster ID once there are three voters, which ends this
	// phase. An existing shard does serve with one voter, so that its data stays available. Its ID
	// is recorded, or an operator has restarted it from one copy after the loss of its majority
	// (wasRecovered).
	case countVoters(ownStatus) == 1 && !wasRecovered(ownStatus) && ownStatus.Cluster != f.localDirectory().recordedClusterID(shard):
		return nil
	case ownStatus.Role == raft.RoleLeader || isHealthyVoter(ownStatus, f.hostID):
		return r.shardState
	}
	return nil
}

// A cachedLeader is the result of a search for a shard's leader. endpoint is the URL for clients of
// the leader's host, or "" if no other host was found to lead.
type cachedLeader struct {
	endpoint string
	foundAt  time.Time
}

// findLeaderEndpoint asks all known hosts who leads a shard, and returns the leader's URL for
// clients, or "" unless another host leads. The result, even an empty one, is cached briefly.
func (f *Fleet[S]) findLeaderEndpoint(shard string) string {
	if cached := f.leaderByShard.get(shard); time.Since(cached.foundAt) < f.pollInterval() {
		return cached.endpoint
	}
	v, endpoint := f.localDirectory(), ""
	if leaderStatus := f.surveyGroup(shard, f.knownAddresses(v), v.recordedClusterID(shard)).leaderStatus; leaderStatus.ID != f.hostID {
		// URLs are recorded by ID and Raft address. If the leader could not yet record a new
		// address, its address in the Raft group of all hosts (v.liveHosts) finds the URL.
		endpoint = cmp.Or(f.endpointOf(leaderStatus.ID, leaderStatus.Address), f.endpointOf(leaderStatus.ID, v.liveHosts[leaderStatus.ID].Address))
	}
	f.leaderByShard.set(shard, cachedLeader{endpoint, time.Now()})
	return endpoint
}

// A hostKey is a host's ID with the hash of its Raft address. The ID alone is ambiguous: after a
// restore of another fleet's backup, the list of hosts may have that fleet's host under the same
// ID.
type hostKey struct {
	id          raft.ServerID
	addressHash uint32
}

// endpointOf returns the URL for clients that a host has recorded in the fleet's list of hosts
// while it was at a Raft address, or "".
func (f *Fleet[S]) endpointOf(id raft.ServerID, address raft.ServerAddress) string {
	return f.endpointByHost.get(hostKey{id, hashAddress(address)})
}
