package rafttest

import "github.com/hashicorp/raft"

// coordinate creates a [raft.Coordinator] for a server whose configuration names a Group, as if the
// server ran on a host of many groups. The Coordinator uses the server's transport, so the same
// network faults affect both.
func (r *run) coordinate(conf *raft.Config) (err error) {
	if conf.Group == "" || conf.Coordinator != nil {
		return nil
	}
	r.coordinator, err = raft.NewCoordinator(conf.LocalID, coordinatorEndpoint{r.endpoint}, conf.LeaderLeaseTimeout)
	conf.Coordinator = r.coordinator
	return err
}

// closeCoordinator closes the server's Coordinator, if it has one. It does so in the background,
// because the calls of a paused server block.
func (r *run) closeCoordinator() {
	if r != nil && r.coordinator != nil {
		go r.coordinator.Close()
	}
}

// coordinatorEndpoint is the transport of a server's Coordinator. It wraps the server's transport,
// but a handler set with SetForwardHandler receives only batched heartbeats.
type coordinatorEndpoint struct{ *endpoint }

func (e coordinatorEndpoint) SetForwardHandler(cb func(raft.RPC)) {
	f := e.net.lock()
	defer f.mu.Unlock()
	e.batches = cb
}
