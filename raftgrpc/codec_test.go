package raftgrpc_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/protoadapt"
)

// firstAPICodec is a service's own codec. Like that of gogo/protobuf, it takes only messages of
// protobuf's first Go API, and lets them encode themselves.
type firstAPICodec struct{}

type firstAPIMessage interface {
	protoadapt.MessageV1
	Marshal() ([]byte, error)
	Unmarshal([]byte) error
}

func (firstAPICodec) Name() string { return "proto" }

func (firstAPICodec) Marshal(v any) ([]byte, error) {
	if m, ok := v.(firstAPIMessage); ok {
		return m.Marshal()
	}
	return nil, fmt.Errorf("%T is no message", v)
}

func (firstAPICodec) Unmarshal(b []byte, v any) error {
	if m, ok := v.(firstAPIMessage); ok {
		return m.Unmarshal(b)
	}
	return fmt.Errorf("%T is no message", v)
}

func TestFirstProtobufAPI(t *testing.T) {
	logRequest := func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
		if m, ok := req.(protoadapt.MessageV1); !ok || !strings.Contains(m.String(), "42") {
			t.Errorf("an interceptor sees the request as %v", req)
		}
		return next(ctx, req)
	}
	listener := listen(t)
	from, to := open(t, grpc.WithDefaultCallOptions(grpc.ForceCodec(firstAPICodec{}))), newTransport(listener)
	serve(t, listener, to, grpc.ForceServerCodec(firstAPICodec{}), grpc.UnaryInterceptor(logRequest))
	answer(t, to, func(rpc raft.RPC) {
		rpc.Respond(&raft.RequestVoteResponse{RPCHeader: header, Term: rpc.Command.(*raft.RequestVoteRequest).Term}, nil)
	})
	var resp raft.RequestVoteResponse
	must(t, from.RequestVote("n1", to.LocalAddr(), &raft.RequestVoteRequest{RPCHeader: header, Term: 42}, &resp))
	if resp.Term != 42 {
		t.Errorf("the answer has the term %d, want 42", resp.Term)
	}
}

func TestInterceptorGetsNoMessageFromAFailedCall(t *testing.T) {
	answers := make(chan any, 1)
	listener := listen(t)
	from, to := open(t), newTransport(listener)
	serve(t, listener, to, grpc.UnaryInterceptor(func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
		resp, err := next(ctx, req)
		answers <- resp
		return resp, err
	}))
	answer(t, to, func(rpc raft.RPC) { rpc.Respond(nil, raft.ErrRaftShutdown) })
	err := from.RequestVote("n1", to.LocalAddr(), &raft.RequestVoteRequest{RPCHeader: header}, new(raft.RequestVoteResponse))
	if resp := <-answers; err == nil || resp != nil {
		t.Errorf("the call returns %v, and the interceptor gets a %T", err, resp)
	}
}
