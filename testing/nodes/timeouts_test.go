package nodes

import (
	"errors"
	"io"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// A transport connects whatever a service has written for its Timeout, and explains a missing unit.
func TestOddTimeoutsOfATransport(t *testing.T) {
	for _, timeout := range []time.Duration{-1, 0, 500, time.Minute, math.MaxInt64} {
		var log strings.Builder
		server, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, time.Minute, io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		server.SetHeartbeatHandler(func(rpc raft.RPC) { rpc.Respond(new(raft.AppendEntriesResponse), nil) })
		client, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, timeout, &log)
		if err != nil {
			t.Fatal(err)
		}
		heartbeat := &raft.AppendEntriesRequest{Addr: []byte("a"), Term: 1}
		err = client.AppendEntries("b", server.LocalAddr(), heartbeat, new(raft.AppendEntriesResponse))
		if err := errors.Join(err, client.Close(), server.Close()); err != nil {
			t.Errorf("with a Timeout of %v: %v", timeout, err)
		}
		if isWarned := strings.Contains(log.String(), "Timeout is below a millisecond"); isWarned != (timeout == 500) {
			t.Errorf("with a Timeout of %v the log has %q", timeout, &log)
		}
	}
}

// A server that should never campaign has the longest timeouts. Their multiples must not overflow
// into pauses of no length.
func TestServerWithEndlessTimeoutsIsQuiet(t *testing.T) {
	pairs := new(sync.Map)
	bubble(t, options{size: 2, prepare: func(n *node) {
		n.conf.HeartbeatTimeout, n.conf.ElectionTimeout = math.MaxInt64, math.MaxInt64
		n.wire = func(trans raft.Transport) raft.Transport {
			return asking{trans, trans.(raft.WithPreVote), trans.(raft.WithForwarding), trans.(raft.WithClose), pairs}
		}
	}}, func(t *testing.T, c *cluster) {
		time.Sleep(time.Hour)
		for pair := range pairs.Range {
			t.Errorf("%v have talked", pair)
		}
		if got := c.nodes[0].ReloadableConfig().HeartbeatTimeout; got != math.MaxInt64 {
			t.Errorf("the getter returns %v", got)
		}
	})
}
