package nodes

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// hangingUp is a transport whose requests for pre-votes and votes end in a hang-up if the function
// says so.
type hangingUp struct {
	endpoint
	hangsUp func(isPreVote bool) bool
}

func (h hangingUp) RequestPreVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if h.hangsUp(true) {
		return io.EOF
	}
	return h.endpoint.RequestPreVote(id, to, req, resp)
}

func (h hangingUp) RequestVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if h.hangsUp(false) {
		return io.EOF
	}
	return h.endpoint.RequestVote(id, to, req, resp)
}

func withHangUps(hangsUp func(isPreVote bool) bool) options {
	return options{prepare: func(n *node) {
		n.wire = func(trans raft.Transport) raft.Transport { return hangingUp{trans.(endpoint), hangsUp} }
	}}
}

// A proxy's hang-up grants no pre-vote, even if the server behind it is reachable a moment later.
func TestHangUpGrantsNoPreVote(t *testing.T) {
	for name, count := range map[string]int32{"always": 1 << 30, "once": 1} {
		t.Run(name, func(t *testing.T) {
			var left atomic.Int32
			bubble(t, withHangUps(func(bool) bool { return left.Add(-1) >= 0 }), func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				term, away := lead.CurrentTerm(), followers[0]
				c.cut(lead, away)
				away.stop()
				left.Store(count)
				away.start()
				time.Sleep(10 * time.Second)
				if got := away.CurrentTerm(); got != term {
					t.Errorf("the term has gone from %d to %d", term, got)
				}
			})
		})
	}
}

// Servers that hang up only on pre-votes elect a leader, even if it takes longer than a campaign to
// find that out.
func TestServersThatHangUpOnPreVotesElect(t *testing.T) {
	bubble(t, withHangUps(func(isPreVote bool) bool {
		if isPreVote {
			time.Sleep(time.Second)
		}
		return isPreVote
	}), func(t *testing.T, c *cluster) {
		c.leader()
	})
}

// AddServer does not take a proxy without a server for a server without pre-vote.
func TestHangUpAddsNoServer(t *testing.T) {
	var isOn atomic.Bool
	bubble(t, withHangUps(func(bool) bool { return isOn.Load() }), func(t *testing.T, c *cluster) {
		lead, _ := c.split()
		last := lead.LastIndex()
		isOn.Store(true)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if err := lead.AddServer(ctx, "dead", "proxy"); err == nil || lead.LastIndex() != last {
			t.Errorf("AddServer has appended %d entries, and returns %v", lead.LastIndex()-last, err)
		}
	})
}

// The request that follows a hang-up leaves an empty server free to be bootstrapped.
func TestVoteRequestOfTermZeroIsHarmless(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
			empty := c.add()
			empty.start()
			req := &raft.RequestVoteRequest{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("x"), Addr: []byte("x")}
			if err := c.net.Join("x").RequestVote(empty.id, empty.addr, req, new(raft.RequestVoteResponse)); err != nil {
				t.Fatal(err)
			}
			if restarts {
				empty.restart()
			}
			c.must(empty.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{ID: empty.id, Address: empty.addr}}}))
			c.leaderOf(empty)
		})
	}
}
