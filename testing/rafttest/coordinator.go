package rafttest

import "github.com/hashicorp/raft"

// coordinate gives a server whose configuration names a Group a [raft.Coordinator] of its own, as if it were on a
// host of many groups. The Coordinator shares the server's endpoint, and so the faults of its network.
func (r *run) coordinate(conf *raft.Config) (err error) {
	if conf.Group == "" || conf.Coordinator != nil {
		return nil
	}
	r.coordinator, err = raft.NewCoordinator(conf.LocalID, coordinatorEndpoint{r.endpoint}, conf.LeaderLeaseTimeout)
	conf.Coordinator = r.coordinator
	return err
}

// closeCoordinator closes the server's Coordinator, if it has one. It does so in the background, because the
// calls of a paused server block.
func (r *run) closeCoordinator() {
	if r != nil && r.coordinator != nil {
		go r.coordinator.Close()
	}
}

// coordinatorEndpoint is the transport given to a server's Coordinator: the server's own, except that its
// forward handler receives only batched heartbeats.
type coordinatorEndpoint struct{ *endpoint }

func (e coordinatorEndpoint) SetForwardHandler(cb func(raft.RPC)) {
	f := e.net.lock()
	defer f.mu.Unlock()
	e.batches = cb
}
