package fleet

import (
	"fmt"
	"net/http"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftstate"
)

// Route returns this host's replica of the key's shard, for use in one request. If that replica
// cannot serve, Route answers the request and returns nil: it redirects the client to the shard's
// leader, or else tells it to retry. No other group matters, so a host routes while it is not
// ready.
func (f *Fleet[S]) Route(w http.ResponseWriter, req *http.Request, key string) *raftstate.Replica[S] {
	shard := f.shardOf(key)
	if local := f.local(shard); local != nil {
		return local
	}
	if endpoint := f.locate(shard); endpoint != "" {
		http.Redirect(w, req, endpoint+req.URL.RequestURI(), http.StatusTemporaryRedirect)
	} else {
		w.Header().Set("Retry-After", "1")
		http.Error(w, fmt.Sprintf("%s finds no leader of the shard %s: retry, or see /fleet/", f.id, shard), http.StatusServiceUnavailable)
	}
	return nil
}

// local returns this host's replica of a shard if that can serve now.
func (f *Fleet[S]) local(shard string) *raftstate.Replica[S] {
	r := f.replicas.get(shard)
	switch own := r.status(); {
	case !isLed(own) || own.Diverged:
		return nil
	case voters(own) == 1 && !wasRecovered(own) && own.Cluster != f.localView().cluster(shard):
		return nil // The shard is being founded, and a write would be on one disk only.
	case own.Role == raft.RoleLeader || isSound(own, f.id):
		return r.shard
	}
	return nil
}

// A route is the result of a search for a shard's leader.
type route struct {
	endpoint string
	foundAt  time.Time
}

// locate returns the endpoint of another host that has just led the shard, or else "".
func (f *Fleet[S]) locate(shard string) string {
	if known := f.routes.get(shard); time.Since(known.foundAt) < f.tick/hurry {
		return known.endpoint
	}
	v, endpoint := f.localView(), ""
	if leader := f.survey(shard, f.addresses(v), v.cluster(shard)).leader; leader.ID != f.id {
		endpoint = f.endpoints.get(leader.ID)
	}
	f.routes.set(shard, route{endpoint, time.Now()})
	return endpoint
}
