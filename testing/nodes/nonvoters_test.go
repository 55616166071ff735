package nodes

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// asking is a transport that records to whom a leaderless server turns.
type asking struct {
	raft.Transport
	raft.WithPreVote
	raft.WithForwarding
	raft.WithClose
	pairs *sync.Map
}

func (a asking) Forward(ctx context.Context, id raft.ServerID, to raft.ServerAddress, req *raft.ForwardRequest, resp *raft.ForwardResponse) error {
	if req.Kind == raft.ForwardMembership {
		a.pairs.Store([2]string{string(a.LocalAddr()), string(id)}, true)
	}
	return a.WithForwarding.Forward(ctx, id, to, req, resp)
}

func (a asking) RequestPreVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	a.pairs.Store([2]string{string(a.LocalAddr()), string(id)}, true)
	return a.WithPreVote.RequestPreVote(id, to, req, resp)
}

// advertisingAnIP is the transport of a server that the configuration lists by its host name.
type advertisingAnIP struct{ asking }

func (a advertisingAnIP) LocalAddr() raft.ServerAddress { return "ip-of-" + a.asking.LocalAddr() }

// withNonvoters runs a test on one voter and twenty non-voters. pairs has those who have asked each
// other.
func withNonvoters(t *testing.T, test func(t *testing.T, c *cluster, nonvoters []*node, pairs *sync.Map)) {
	pairs := new(sync.Map)
	bubble(t, options{size: 1, prepare: func(n *node) {
		n.conf.Logger = hclog.NewNullLogger()
		n.wire = func(trans raft.Transport) raft.Transport {
			return asking{trans, trans.(raft.WithPreVote), trans.(raft.WithForwarding), trans.(raft.WithClose), pairs}
		}
	}}, func(t *testing.T, c *cluster) {
		leader := c.leader()
		for range 20 {
			n := c.add()
			n.start()
			c.must(leader.AddNonvoter(n.id, n.addr, 0, 0))
		}
		time.Sleep(time.Second)
		test(t, c, c.nodes[1:], pairs)
	})
}

func TestNonvotersWithoutALeaderAskFewOthers(t *testing.T) {
	for _, hasHostNames := range []bool{false, true} {
		withNonvoters(t, func(t *testing.T, c *cluster, nonvoters []*node, pairs *sync.Map) {
			c.leader().stop()
			for _, n := range nonvoters {
				if wire := n.wire; hasHostNames {
					n.wire = func(trans raft.Transport) raft.Transport { return advertisingAnIP{wire(trans).(asking)} }
					n.restart()
				}
			}
			pairs.Clear()
			time.Sleep(time.Minute)
			asked := 0
			for range pairs.Range {
				asked++
			}
			if want := 4 * len(nonvoters); asked != want {
				t.Errorf("host names %v: %d pairs of servers have talked, want %d: each non-voter with the voter and three others",
					hasHostNames, asked, want)
			}
		})
	}
}

// While all other non-voters are down, the last one replaces the voter and removes them. Those that
// return learn of it, whether their neighbours are down, empty, or as ignorant as they are.
func TestNonvotersLearnOfTheirRemovalFromTheOnlyMemberLeft(t *testing.T) {
	for _, history := range []struct{ returning, emptied int }{{1, 0}, {10, 0}, {1, 3}} {
		returning := history.returning
		withNonvoters(t, func(t *testing.T, c *cluster, nonvoters []*node, _ *sync.Map) {
			voter, heir, gone := c.leader(), nonvoters[19], nonvoters[:19]
			for _, n := range gone {
				n.stop()
			}
			c.must(voter.AddVoter(heir.id, heir.addr, 0, 0))
			for _, n := range append(slices.Clone(gone), voter) {
				c.must(voter.RemoveServer(n.id, 0, 0))
			}
			voter.stop()
			time.Sleep(time.Minute)
			for _, n := range gone[returning:][:history.emptied] {
				n.wipe()
				n.start()
			}
			for _, n := range gone[:returning] {
				n.start()
			}
			time.Sleep(time.Minute)
			for _, n := range gone[:returning] {
				if role := n.Status().Role; role != raft.RoleRemoved {
					t.Errorf("of %d that have returned, %s is %s", returning, n.id, role)
				}
			}
		})
	}
}
