package hostcall

import (
	"context"
	"strings"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/phrase"
)

// Heartbeats is the reserved group name to which batched heartbeats are addressed.
const Heartbeats = ""

// AreHosts reports whether the servers are multi-group hosts rather than single Raft servers. The
// first response that reveals the kind of server decides the result. trans must be the transport of
// the group [Heartbeats]. The probe is addressed to that group because a host never answers a
// request that names no group. A hang-up reveals nothing, because a proxy hangs up for a dead
// server of either kind.
func AreHosts(ctx context.Context, trans *raft.GroupTransport, servers []raft.ServerAddress) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := make(chan error, len(servers))
	for _, address := range servers {
		go func() {
			_, err := raft.AskStatus(ctx, trans, address)
			answers <- err
		}()
	}
	for range servers {
		switch err := <-answers; {
		case err == nil, isAbsent(err):
			return false
		case strings.Contains(err.Error(), phrase.NoBatch):
			return true
		}
	}
	return false
}
