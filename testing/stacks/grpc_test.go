package stacks

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/grpc-ecosystem/go-grpc-middleware/v2/interceptors/recovery"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgrpc"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
	"go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// grpcService is a service whose gRPC servers and clients have OpenTelemetry, and whose servers
// recover from the panics of an interceptor with a bug.
type grpcService struct {
	spans             *tracetest.SpanRecorder
	nodes             []*raftnode.Node
	newest            *rafttest.MockFSM // the FSM of the last node
	panics, recovered atomic.Int32      // how many panics are yet to come, and how many were recovered
}

func (s *grpcService) mayPanic() {
	if n := s.panics.Load(); n > 0 && s.panics.CompareAndSwap(n, n-1) {
		panic("a bug in an interceptor")
	}
}

type buggyStream struct {
	grpc.ServerStream
	service *grpcService
}

func (s buggyStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if err == nil {
		s.service.mayPanic()
	}
	return err
}

// start starts a server, which joins the addresses in join.
func (s *grpcService) start(t *testing.T, listener net.Listener, join []string) {
	telemetry := []otelgrpc.Option{
		otelgrpc.WithTracerProvider(trace.NewTracerProvider(trace.WithSpanProcessor(s.spans))),
		otelgrpc.WithMeterProvider(metric.NewMeterProvider(metric.WithReader(metric.NewManualReader()))),
		otelgrpc.WithPropagators(propagation.TraceContext{}),
	}
	recovering := recovery.WithRecoveryHandler(func(failure any) error {
		s.recovered.Add(1)
		return status.Errorf(codes.Internal, "%v", failure)
	})
	server := grpc.NewServer(grpc.StatsHandler(otelgrpc.NewServerHandler(telemetry...)),
		grpc.ChainUnaryInterceptor(recovery.UnaryServerInterceptor(recovering),
			func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
				defer s.mayPanic() // after the request has taken effect
				return handle(ctx, req)
			}),
		grpc.ChainStreamInterceptor(recovery.StreamServerInterceptor(recovering),
			func(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
				return handle(srv, buggyStream{stream, s})
			}))
	trans := raftgrpc.New(raft.ServerAddress(listener.Addr().String()), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStatsHandler(otelgrpc.NewClientHandler(telemetry...)), raftgrpc.WithLogger(raft.SlogLogger(quiet)))
	trans.Register(server)
	go server.Serve(listener)
	t.Cleanup(server.GracefulStop)
	conf := raft.DefaultConfig()
	conf.TrailingLogs = 1
	s.newest = new(rafttest.MockFSM)
	s.nodes = append(s.nodes, openNode(t, raftnode.Config{Transport: trans, Join: join, Logger: quiet, Raft: conf}, s.newest))
}

// A cluster forwards small and large commands, and sends a snapshot to a new server, while
// interceptors panic. No process crashes, no command is applied twice or after a refusal, and no
// span stays open.
func TestClusterBehindInterceptors(t *testing.T) {
	s := &grpcService{spans: tracetest.NewSpanRecorder()}
	t.Cleanup(func() {
		await(t, "all spans have ended", func() bool { return len(s.spans.Ended()) == len(s.spans.Started()) })
	})
	var listeners []net.Listener
	var join []string
	for range 4 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		listeners, join = append(listeners, l), append(join, l.Addr().String())
	}
	for _, l := range listeners[:3] {
		s.start(t, l, join[:3])
	}
	await(t, "three servers are voters", func() bool { return voters(s.nodes[0]) == 3 })

	outcomes := map[string]error{}
	for i := range 60 {
		s.panics.Store(int32(i % 4))
		name, padding := fmt.Sprint(i, ":"), 0
		if i%20 == 1 {
			padding = 5 << 20
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		_, _, outcomes[name] = s.nodes[i%3].Propose(ctx, append([]byte(name), make([]byte, padding)...))
		cancel()
	}
	for _, node := range s.nodes {
		write(t, node, nil)
		must(t, node.Snapshot().Error())
	}
	s.panics.Store(3)
	s.start(t, listeners[3], join)
	await(t, "the new server is a voter", func() bool { return voters(s.nodes[3]) == 4 })
	write(t, s.nodes[3], nil)

	applied := map[string]int{}
	for _, command := range s.newest.Logs() {
		applied[string(bytes.TrimRight(command, "\x00"))]++
	}
	for name, err := range outcomes {
		if n := applied[name]; n > 1 || n == 0 && err == nil || n == 1 && errors.Is(err, raft.ErrNoEffect) {
			t.Errorf("command %s was applied %d times, and has the outcome %v", name, n, err)
		}
	}
	if s.recovered.Load() == 0 || len(s.spans.Ended()) == 0 {
		t.Errorf("the service has recovered from %d panics, and has %d spans", s.recovered.Load(), len(s.spans.Ended()))
	}
}
