package raftgrpc_test

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/distant"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/race"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"google.golang.org/grpc"
)

func dialFrom(port *simnet.Port) grpc.DialOption {
	return grpc.WithContextDialer(func(_ context.Context, addr string) (net.Conn, error) {
		return port.Dial(raft.ServerAddress(addr), 10*time.Second)
	})
}

var overSimnet distant.Connect = func(t *testing.T, port *simnet.Port) raft.Transport {
	trans, server := newTransport(port, dialFrom(port), checkMethodNames(t)), grpc.NewServer()
	trans.Register(server)
	go server.Serve(port)
	t.Cleanup(server.Stop)
	return trans
}

func TestDistantLatency(t *testing.T) { distant.CheckLatency(t, overSimnet.Start) }

func TestDistantBurstOnAThinLine(t *testing.T) { distant.CheckBurst(t, overSimnet.Start) }

func TestForwardRetries(t *testing.T) { overSimnet.CheckForwardRetries(t) }

func TestSlowDials(t *testing.T) { overSimnet.CheckSlowDials(t) }

var onMachines = distant.NewRaft(func(t *testing.T, m *distant.Machine) raft.Transport { return overSimnet(t, m.Port) })

// This is a further row of the table in testing/regions.
func TestHealthy(t *testing.T) {
	need.Slow(t)
	race.Skip(t)
	distant.Healthy{RoundTrip: 300 * time.Millisecond, Timeouts: 1, Rate: 1}.Check(t, onMachines)
}

// This is a further row of TestPauses in testing/regions.
func TestPauseAfterAKill(t *testing.T) {
	for _, sync := range []time.Duration{time.Millisecond, 10 * time.Millisecond} {
		distant.Routine{Setup: onMachines, Sync: sync, Call: distant.Propose}.Check(t, distant.Kill, 8*sync+40*time.Millisecond, true)
	}
}

// An interceptor that makes all calls wait for a connection does not delay the news of a failed dial.
func TestForwardFailsSoonDespiteWaitForReady(t *testing.T) {
	distant.Zones.Run(t, func(t *testing.T, network *simnet.Network) {
		port := network.Listen("a")
		wait := func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, next grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
			return next(ctx, desc, conn, method, append(options, grpc.WaitForReady(true))...)
		}
		trans := newTransport(port, dialFrom(port), grpc.WithStreamInterceptor(wait))
		defer trans.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := trans.Forward(ctx, "b", "b", new(raft.ForwardRequest), new(raft.ForwardResponse))
		if !errors.Is(err, raft.ErrNoEffect) || ctx.Err() != nil {
			t.Errorf("got %v, and the context has the error %v", err, ctx.Err())
		}
	})
}
