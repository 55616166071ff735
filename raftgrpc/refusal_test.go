package raftgrpc_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/distant"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/raftgrpc"
)

// The name may have led to the wrong server, and only a new dial resolves it again.
func TestRefusalClosesAnOldConnection(t *testing.T) {
	refused := errors.New("refused")
	for _, tt := range []struct {
		about  string
		call   func(pooled) error
		answer any
		err    error
		dials  int32
	}{
		{"an answer", pooled.vote, new(raft.RequestVoteResponse), nil, 1},
		{"a refused vote", pooled.vote, new(raft.RequestVoteResponse), refused, 3},
		{"a forwarded call", func(p pooled) error { return p.forwardWithin(time.Minute) }, new(raft.ForwardResponse), nil, 1},
		{"one that another cluster refuses", func(p pooled) error { return p.forwardWithin(time.Minute) }, &raft.ForwardResponse{Reason: []byte("no")}, nil, 3},
	} {
		distant.Continents.Run(t, func(t *testing.T, network *simnet.Network) {
			var dials atomic.Int32
			network.OnDial(func(string, string) { dials.Add(1) })
			a, b := overSimnet(t, network.Listen("a")).(*raftgrpc.Transport), overSimnet(t, network.Listen("b")).(*raftgrpc.Transport)
			defer a.Close()
			defer b.Close()
			answer(t, b, func(rpc raft.RPC) { rpc.Respond(tt.answer, tt.err) })
			for end := time.Now().Add(30 * time.Second); time.Now().Before(end); time.Sleep(time.Second) {
				_ = tt.call(pooled{a})
			}
			if dials.Load() != tt.dials {
				t.Errorf("%s: %d dials in 30 s, want %d", tt.about, dials.Load(), tt.dials)
			}
		})
	}
}
