package raftgrpc_test

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/distant"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"google.golang.org/grpc"
)

var overSimnet distant.Connect = func(t *testing.T, port *simnet.Port) raft.Transport {
	dial := func(_ context.Context, addr string) (net.Conn, error) {
		return port.Dial(raft.ServerAddress(addr), 10*time.Second)
	}
	trans, server := newTransport(port, grpc.WithContextDialer(dial)), grpc.NewServer()
	trans.Register(server)
	go server.Serve(port)
	t.Cleanup(server.Stop)
	return trans
}

func TestDistantLatency(t *testing.T) { distant.CheckLatency(t, overSimnet.Start) }

func TestDistantBurstOnAThinLine(t *testing.T) { distant.CheckBurst(t, overSimnet.Start) }
