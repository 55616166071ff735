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

// closeCoordinator does not wait, because the calls of a paused server are held.
func (r *run) closeCoordinator() {
	if r != nil && r.coordinator != nil {
		go r.coordinator.Close()
	}
}

// coordinatorEndpoint is an endpoint whose forward handler gets the batches of heartbeats alone.
type coordinatorEndpoint struct{ *endpoint }

func (e coordinatorEndpoint) SetForwardHandler(cb func(raft.RPC)) {
	f := e.net.lock()
	defer f.mu.Unlock()
	e.batches = cb
}
