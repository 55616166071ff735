package raftgrpc

import (
	"context"
	"io"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/attest"
	"github.com/hashicorp/raft/internal/handoff"
	"github.com/hashicorp/raft/raftgrpc/internal/wire"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// serviceName is the name of the gRPC service. It has no protobuf package prefix.
const serviceName = "RaftTransport"

// service describes the gRPC service; see internal/pb/messages.proto.
var service = grpc.ServiceDesc{
	ServiceName: serviceName,
	HandlerType: (*any)(nil),
	Methods: []grpc.MethodDesc{
		method("AppendEntries", wire.AppendEntriesRequest, wire.AppendEntriesResponse),
		method("RequestVote", wire.RequestVoteRequest, wire.RequestVoteResponse),
		method("RequestPreVote", wire.RequestPreVoteRequest, wire.RequestPreVoteResponse),
		method("TimeoutNow", wire.TimeoutNowRequest, wire.TimeoutNowResponse),
		method("Forward", wire.ForwardRequest, wire.ForwardResponse),
	},
	Streams:  []grpc.StreamDesc{*pipelineMethod, *snapshotMethod, *piecesMethod, *chunkedMethod, *forwardMethod},
	Metadata: "raftgrpc/internal/pb/messages.proto",
}

// These are the service's streaming methods.
var (
	pipelineMethod = &grpc.StreamDesc{StreamName: "AppendEntriesPipeline", Handler: relayPanics(servePipeline), ClientStreams: true, ServerStreams: true}
	snapshotMethod = &grpc.StreamDesc{StreamName: "InstallSnapshot", Handler: relayPanics(serveSnapshot), ClientStreams: true}
	piecesMethod   = inPieces("AppendEntriesChunked", wire.AppendEntriesRequest, wire.AppendEntriesResponse)
	chunkedMethod  = &grpc.StreamDesc{StreamName: "AppendEntriesChunkedPipeline", Handler: relayPanics(serveChunkedPipeline), ClientStreams: true, ServerStreams: true}
	forwardMethod  = inPieces("ForwardChunked", wire.ForwardRequest, wire.ForwardResponse)
)

// relayPanics lets a recovering interceptor catch the panics of the interceptors that have wrapped
// a stream, although the transport and the node use the stream on goroutines of their own.
func relayPanics(handle grpc.StreamHandler) grpc.StreamHandler {
	return func(srv any, stream grpc.ServerStream) error {
		s := &relayingStream{ServerStream: stream}
		defer s.panics.Raise()
		return handle(srv, s)
	}
}

type relayingStream struct {
	grpc.ServerStream
	panics handoff.PanicRelay
}

func (s *relayingStream) RecvMsg(m any) (err error) {
	defer s.panics.Catch(&err)
	return s.ServerStream.RecvMsg(m)
}

func (s *relayingStream) SendMsg(m any) (err error) {
	defer s.panics.Catch(&err)
	return s.ServerStream.SendMsg(m)
}

func pathOf(method string) string { return "/" + serviceName + "/" + method }

// Register adds the transport's gRPC service to server. Call it before the server starts serving.
func (t *Transport) Register(server grpc.ServiceRegistrar) { server.RegisterService(&service, t) }

// method returns the descriptor of a unary gRPC method whose handler passes the request to the Raft
// node and returns its response.
func method[Request, Response any](name string, requests *wire.Kind[Request], responses *wire.Kind[Response]) grpc.MethodDesc {
	handle := func(srv any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
		t := srv.(*Transport)
		req := requests.Message(new(Request))
		if err := decode(req); err != nil {
			return nil, err
		}
		answer := func(ctx context.Context, req any) (any, error) {
			resp, err := t.exchange(ctx, req.(*wire.Message[Request]), nil, responses)
			if err != nil {
				return nil, err // An interceptor would take a nil pointer for a message.
			}
			return resp, nil
		}
		if intercept == nil {
			return answer(ctx, req)
		}
		return intercept(ctx, req, &grpc.UnaryServerInfo{Server: srv, FullMethod: pathOf(name)}, answer)
	}
	return grpc.MethodDesc{MethodName: name, Handler: handle}
}

// exchange authenticates an incoming request, passes it to the local Raft node, and waits for the
// response. snapshot is the data of an InstallSnapshot request, otherwise nil.
func (t *Transport) exchange[Request, Response any](ctx context.Context, req *wire.Message[Request], snapshot io.Reader, responses *wire.Kind[Response]) (*wire.Message[Response], error) {
	caller, err := t.caller(ctx)
	if err == nil {
		err = t.attest(ctx, caller, req.Header())
	}
	if err != nil {
		return nil, err
	}
	if forward, ok := any(req.Body).(*raft.ForwardRequest); ok && forward.Kind == raft.ForwardBackup && caller != nil {
		snapshot = attest.Verified
	}
	answer, err := t.dispatch(ctx, req.Body, snapshot)
	if err != nil {
		return nil, err
	}
	return t.await(ctx, answer, responses)
}

var errClosed = status.Error(codes.Unavailable, "this server is shutting down")

// dispatch passes a request to its handler if one is set, or else to the Consumer channel, and may
// block on either. It returns the channel on which the response will arrive.
func (t *Transport) dispatch(ctx context.Context, req any, snapshot io.Reader) (<-chan raft.RPCResponse, error) {
	if t.isClosed() {
		return nil, errClosed
	}
	answer := make(chan raft.RPCResponse, 1)
	rpc := raft.RPC{Command: req, Reader: snapshot, RespChan: answer}
	if beat := t.heartbeat.Load(); beat != nil && isHeartbeat(req) {
		(*beat)(rpc)
		return answer, nil
	}
	if forwarded := t.forwarded.Load(); forwarded != nil {
		if _, ok := req.(*raft.ForwardRequest); ok {
			(*forwarded)(rpc)
			return answer, nil
		}
	}
	select {
	case t.requests <- rpc:
		return answer, nil
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	case <-t.open.Done():
		return nil, errClosed
	}
}

// isHeartbeat reports whether a request has the field values that only heartbeats have.
func isHeartbeat(req any) bool {
	r, ok := req.(*raft.AppendEntriesRequest)
	return ok && r.Term != 0 && (r.Addr != nil || r.Leader != nil) &&
		r.PrevLogEntry == 0 && r.PrevLogTerm == 0 && len(r.Entries) == 0 && r.LeaderCommitIndex == 0
}

// await waits for the local Raft node's response to an incoming request, and converts it for gRPC.
// If the node has shut down it returns Unavailable, as if the process had died.
func (t *Transport) await[Response any](ctx context.Context, answer <-chan raft.RPCResponse, kind *wire.Kind[Response]) (*wire.Message[Response], error) {
	select {
	case got := <-answer:
		if got.Error == raft.ErrRaftShutdown {
			return nil, errClosed
		}
		if got.Error != nil {
			return nil, status.Error(codes.Unknown, bounded(got.Error.Error()))
		}
		resp, ok := got.Response.(*Response)
		if !ok && got.Response != nil {
			return nil, status.Errorf(codes.Internal, "the node has answered with a %T instead of a %T", got.Response, resp)
		}
		if resp == nil {
			resp = new(Response)
		}
		return kind.Message(resp), nil
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	case <-t.open.Done():
		return nil, errClosed
	}
}
