package distant

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

// CheckForwardRetries checks that a forwarded request gets through in the end, although no single
// attempt has the time for both a dial and the request. The attempts go to two servers in turn.
func (connect Connect) CheckForwardRetries(t *testing.T) {
	for _, lookup := range []time.Duration{0, 400 * ms, 3 * time.Second} {
		for _, hasID := range []bool{true, false} {
			t.Run(fmt.Sprintf("lookup %v/ID %v", lookup, hasID), func(t *testing.T) {
				Place{RoundTrip: 350 * ms}.Run(t, func(t *testing.T, network *simnet.Network) {
					network.SetLookup(lookup)
					connect.checkForwardRetries(t, network, hasID)
				})
			})
		}
	}
}

func (connect Connect) checkForwardRetries(t *testing.T, network *simnet.Network, hasID bool) {
	var from raft.WithForwarding
	for _, name := range []string{"c", "b", "a"} {
		trans := connect(t, network.Listen(name))
		defer trans.(raft.WithClose).Close()
		from = trans.(raft.WithForwarding)
		from.SetForwardHandler(func(rpc raft.RPC) {
			rpc.Respond(&raft.ForwardResponse{ID: []byte(name), Addr: []byte("not the dialed name")}, nil)
		})
	}
	unreached := []string{"b", "c"}
	for range 6 {
		unreached = slices.DeleteFunc(unreached, func(to string) bool {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			var id raft.ServerID
			if hasID {
				id = raft.ServerID(to)
			}
			return from.Forward(ctx, id, raft.ServerAddress(to), new(raft.ForwardRequest), new(raft.ForwardResponse)) == nil
		})
	}
	if len(unreached) > 0 {
		t.Errorf("no attempt has reached %v", unreached)
	}
}

// CheckSlowDials checks that a leader's writes become fast, and its dials end, although each dial
// takes seconds.
func (connect Connect) CheckSlowDials(t *testing.T) {
	Zones.Run(t, func(t *testing.T, network *simnet.Network) {
		network.SetLookup(3 * time.Second)
		servers := connect.Cluster(t, network, Zones.Flush)
		Arrive(t, servers[0].Raft, Write, 10, 200)
		network.OnDial(func(from, to string) {
			if from == "a" {
				t.Errorf("the leader still dials %s", to)
			}
		})
		defer network.OnDial(nil)
		if slowest := slices.Max(Arrive(t, servers[0].Raft, Write, 10, 20)); slowest > 10*ms {
			t.Errorf("a write takes %v", slowest)
		}
	})
}
