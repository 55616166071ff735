package raftgrpc_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgrpc/internal/pb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// The tests in this file play the role of a different implementation of the same gRPC service. They
// use only the method names and the messages that protoc generates.

var plainHeader = &pb.RPCHeader{ProtocolVersion: 3, Id: []byte("n1"), Addr: []byte("addr-1")}

// The transport answers every method correctly when a client of another implementation calls it.
func TestPlainClient(t *testing.T) {
	to := open(t)
	snapshot := bytes.Repeat([]byte("snapshot"), 50_000)
	answer(t, to, func(rpc raft.RPC) {
		h := raft.RPCHeader{ProtocolVersion: 3, ID: []byte("n2")}
		switch req := rpc.Command.(type) {
		case *raft.AppendEntriesRequest:
			rpc.Respond(&raft.AppendEntriesResponse{RPCHeader: h, Term: req.Term, LastLog: req.Entries[0].Index, Success: true}, nil)
		case *raft.RequestVoteRequest:
			rpc.Respond(&raft.RequestVoteResponse{RPCHeader: h, Term: req.Term, Granted: string(req.Candidate) == "addr-1"}, nil)
		case *raft.RequestPreVoteRequest:
			rpc.Respond(&raft.RequestPreVoteResponse{RPCHeader: h, Term: req.Term, Granted: true}, nil)
		case *raft.TimeoutNowRequest:
			rpc.Respond(&raft.TimeoutNowResponse{RPCHeader: h}, nil)
		case *raft.InstallSnapshotRequest:
			data, err := io.ReadAll(rpc.Reader)
			rpc.Respond(&raft.InstallSnapshotResponse{RPCHeader: h, Term: req.Term, Success: bytes.Equal(data, snapshot)}, err)
		}
	})
	conn, err := grpc.NewClient(string(to.LocalAddr()), grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(t, err)
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	h := &pb.RPCHeader{ProtocolVersion: 3, Id: []byte("n2")}
	entries := &pb.AppendEntriesRequest{RpcHeader: plainHeader, Term: 5, Entries: []*pb.Log{{Index: 6, Term: 5, Data: []byte("x")}}}
	appended := &pb.AppendEntriesResponse{RpcHeader: h, Term: 5, LastLog: 6, Success: true}
	for method, tt := range map[string]struct{ req, want proto.Message }{
		"AppendEntries": {entries, appended},
		"RequestVote": {
			&pb.RequestVoteRequest{RpcHeader: plainHeader, Term: 5, Candidate: []byte("addr-1")},
			&pb.RequestVoteResponse{RpcHeader: h, Term: 5, Granted: true},
		},
		"RequestPreVote": {
			&pb.RequestPreVoteRequest{RpcHeader: plainHeader, Term: 5},
			&pb.RequestPreVoteResponse{RpcHeader: h, Term: 5, Granted: true},
		},
		"TimeoutNow": {&pb.TimeoutNowRequest{RpcHeader: plainHeader}, &pb.TimeoutNowResponse{RpcHeader: h}},
	} {
		got := tt.want.ProtoReflect().New().Interface()
		if err := conn.Invoke(ctx, "/RaftTransport/"+method, tt.req, got); err != nil || !proto.Equal(got, tt.want) {
			t.Errorf("%s: got %v, error %v; want %v", method, got, err, tt.want)
		}
	}

	pipe, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/RaftTransport/AppendEntriesPipeline")
	must(t, err)
	const requests = 10
	for range requests {
		must(t, pipe.SendMsg(entries))
	}
	must(t, pipe.CloseSend())
	for range requests {
		got := new(pb.AppendEntriesResponse)
		if err := pipe.RecvMsg(got); err != nil || !proto.Equal(got, appended) {
			t.Errorf("AppendEntriesPipeline: got %v, error %v; want %v", got, err, appended)
		}
	}
	if err := pipe.RecvMsg(new(pb.AppendEntriesResponse)); err != io.EOF {
		t.Errorf("AppendEntriesPipeline ends with %v", err)
	}

	chunked, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/RaftTransport/AppendEntriesChunkedPipeline")
	must(t, err)
	whole, err := proto.Marshal(entries)
	must(t, err)
	for range requests {
		must(t, chunked.SendMsg(&pb.AppendEntriesChunkedRequest{Chunk: whole[:5], RemainingBytes: int64(len(whole) - 5)}))
		must(t, chunked.SendMsg(&pb.AppendEntriesChunkedRequest{Chunk: whole[5:]}))
	}
	must(t, chunked.CloseSend())
	for range requests {
		got := new(pb.AppendEntriesResponse)
		if err := chunked.RecvMsg(got); err != nil || !proto.Equal(got, appended) {
			t.Errorf("AppendEntriesChunkedPipeline: got %v, error %v; want %v", got, err, appended)
		}
	}

	install, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, "/RaftTransport/InstallSnapshot")
	must(t, err)
	must(t, install.SendMsg(&pb.InstallSnapshotRequest{RpcHeader: plainHeader, Term: 5, Size: int64(len(snapshot))}))
	for piece := snapshot; len(piece) > 0; piece = piece[min(len(piece), 16384):] {
		must(t, install.SendMsg(&pb.InstallSnapshotRequest{Data: piece[:min(len(piece), 16384)]}))
	}
	must(t, install.CloseSend())
	installed, want := new(pb.InstallSnapshotResponse), &pb.InstallSnapshotResponse{RpcHeader: h, Term: 5, Success: true}
	if err := install.RecvMsg(installed); err != nil || !proto.Equal(installed, want) {
		t.Errorf("InstallSnapshot: got %v, error %v; want %v", installed, err, want)
	}
}

// plainServer starts a server of another implementation, without pre-vote or any extension of this
// library, and returns its address. It answers pipelines one request at a time.
func plainServer(t *testing.T, options ...grpc.ServerOption) raft.ServerAddress {
	appendEntries := func(receive func(any) error) (*pb.AppendEntriesResponse, error) {
		req := new(pb.AppendEntriesRequest)
		if err := receive(req); err != nil {
			return nil, err
		}
		if req.Term == 0 {
			return nil, errors.New("a request without a term")
		}
		return &pb.AppendEntriesResponse{RpcHeader: plainHeader, Term: req.Term, LastLog: req.PrevLogEntry + uint64(len(req.Entries)), Success: true}, nil
	}
	unary := func(name string, do func(receive func(any) error) (any, error)) grpc.MethodDesc {
		return grpc.MethodDesc{MethodName: name, Handler: func(_ any, _ context.Context, receive func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
			return do(receive)
		}}
	}
	server := grpc.NewServer(options...)
	server.RegisterService(&grpc.ServiceDesc{
		ServiceName: "RaftTransport", HandlerType: (*any)(nil),
		Methods: []grpc.MethodDesc{
			unary("AppendEntries", func(receive func(any) error) (any, error) { return appendEntries(receive) }),
			unary("RequestVote", func(receive func(any) error) (any, error) {
				req := new(pb.RequestVoteRequest)
				err := receive(req)
				return &pb.RequestVoteResponse{RpcHeader: plainHeader, Term: req.Term, Granted: true}, err
			}),
			unary("TimeoutNow", func(receive func(any) error) (any, error) {
				return &pb.TimeoutNowResponse{RpcHeader: plainHeader}, receive(new(pb.TimeoutNowRequest))
			}),
		},
		Streams: []grpc.StreamDesc{
			{StreamName: "AppendEntriesPipeline", ClientStreams: true, ServerStreams: true, Handler: func(_ any, s grpc.ServerStream) error {
				for {
					resp, err := appendEntries(s.RecvMsg)
					if err != nil {
						return err
					}
					if err := s.SendMsg(resp); err != nil {
						return err
					}
				}
			}},
			{StreamName: "InstallSnapshot", ClientStreams: true, Handler: func(_ any, s grpc.ServerStream) error {
				first, size := new(pb.InstallSnapshotRequest), 0
				err := s.RecvMsg(first)
				for piece := new(pb.InstallSnapshotRequest); err == nil; err = s.RecvMsg(piece) {
					size += len(piece.Data)
				}
				if err != io.EOF {
					return err
				}
				return s.SendMsg(&pb.InstallSnapshotResponse{RpcHeader: plainHeader, Term: first.Term, Success: int64(size) == first.Size})
			}},
		},
	}, nil)
	l := listen(t)
	go server.Serve(l)
	t.Cleanup(server.Stop)
	return raft.ServerAddress(l.Addr().String())
}

// The transport can call a server of another implementation and understands its responses.
func TestPlainServer(t *testing.T) {
	from, to := open(t), plainServer(t)
	entries := &raft.AppendEntriesRequest{RPCHeader: header, Term: 5, PrevLogEntry: 7, Entries: []*raft.Log{{Index: 8}}, Capabilities: 1}
	var appended raft.AppendEntriesResponse
	for range 2 {
		must(t, from.AppendEntries("n1", to, entries, &appended))
		if !appended.Success || appended.LastLog != 8 || string(appended.ID) != "n1" {
			t.Errorf("AppendEntries is answered with %+v", appended)
		}
	}
	var vote raft.RequestVoteResponse
	must(t, from.RequestVote("n1", to, &raft.RequestVoteRequest{RPCHeader: header, Term: 5}, &vote))
	if vote.Term != 5 || !vote.Granted {
		t.Errorf("RequestVote is answered with %+v", vote)
	}
	must(t, from.TimeoutNow("n1", to, &raft.TimeoutNowRequest{RPCHeader: header}, new(raft.TimeoutNowResponse)))
	err := from.RequestPreVote("n1", to, &raft.RequestPreVoteRequest{RPCHeader: header, Term: 5}, new(raft.RequestPreVoteResponse))
	if !errors.Is(err, io.EOF) { // a candidate counts io.EOF as a granted pre-vote
		t.Errorf("RequestPreVote to a server without it: %v", err)
	}
	pipe, err := from.AppendEntriesPipeline("n1", to)
	must(t, err)
	defer pipe.Close()
	for range 3 {
		_, err := pipe.AppendEntries(entries, new(raft.AppendEntriesResponse))
		must(t, err)
	}
	for range 3 {
		if f := <-pipe.Consumer(); f.Error() != nil || f.Response().LastLog != 8 {
			t.Errorf("a pipelined request is answered with %+v, error %v", f.Response(), f.Error())
		}
	}
	var installed raft.InstallSnapshotResponse
	must(t, from.InstallSnapshot("n1", to, &raft.InstallSnapshotRequest{RPCHeader: header, Term: 5, Size: 1 << 20}, &installed, bytes.NewReader(make([]byte, 1<<20))))
	if installed.Term != 5 || !installed.Success {
		t.Errorf("InstallSnapshot is answered with %+v", installed)
	}
}

// A server of another implementation receives large entries in one message, so that server needs
// the option grpc.MaxRecvMsgSize. If the server lacks the option, the sender's error recommends
// setting it.
func TestPlainServerAndLargeEntries(t *testing.T) {
	from := open(t)
	entries := &raft.AppendEntriesRequest{RPCHeader: header, Term: 5, PrevLogEntry: 7, Entries: []*raft.Log{{Index: 8, Data: make([]byte, 5<<20)}}}
	must(t, from.AppendEntries("n1", plainServer(t, grpc.MaxRecvMsgSize(10<<20)), entries, new(raft.AppendEntriesResponse)))
	err := from.AppendEntries("n1", plainServer(t), entries, new(raft.AppendEntriesResponse))
	if status.Code(err) != codes.ResourceExhausted || !strings.Contains(err.Error(), "grpc.MaxRecvMsgSize") {
		t.Errorf("got %v", err)
	}
}

// A pipeline carries large entries between small ones, in order.
func TestLargeEntriesInPipeline(t *testing.T) {
	from, to := open(t), open(t)
	answer(t, to, func(rpc raft.RPC) {
		req := rpc.Command.(*raft.AppendEntriesRequest)
		rpc.Respond(&raft.AppendEntriesResponse{Term: 1, LastLog: req.Entries[0].Index}, nil)
	})
	pipe, err := from.AppendEntriesPipeline("n2", to.LocalAddr())
	must(t, err)
	defer pipe.Close()
	const requests = 20
	go func() {
		for i := range uint64(requests) {
			size := 10
			if i%5 == 2 {
				size = 5 << 20
			}
			req := &raft.AppendEntriesRequest{RPCHeader: header, Term: 1, PrevLogEntry: i, Entries: []*raft.Log{{Index: i + 1, Data: make([]byte, size)}}}
			if _, err := pipe.AppendEntries(req, new(raft.AppendEntriesResponse)); err != nil {
				t.Error(err)
				return
			}
		}
	}()
	for i := range uint64(requests) {
		if f := <-pipe.Consumer(); f.Error() != nil || f.Response().LastLog != i+1 {
			t.Fatalf("request %d is answered with %+v, error %v", i+1, f.Response(), f.Error())
		}
	}
}

// If a server has a low limit on message size, the transport learns the limit from the first
// refusal and sends larger requests in pieces.
func TestSmallMessages(t *testing.T) {
	for _, limit := range []int{1 << 20, 100 << 10, 20 << 10} {
		listener := listen(t)
		to := newTransport(listener)
		serve(t, listener, to, grpc.MaxRecvMsgSize(limit))
		answer(t, to, func(rpc raft.RPC) {
			switch req := rpc.Command.(type) {
			case *raft.AppendEntriesRequest:
				rpc.Respond(&raft.AppendEntriesResponse{LastLog: uint64(len(req.Entries[0].Data))}, nil)
			case *raft.ForwardRequest:
				rpc.Respond(&raft.ForwardResponse{}, nil)
			case *raft.InstallSnapshotRequest:
				_, err := io.Copy(io.Discard, rpc.Reader)
				rpc.Respond(&raft.InstallSnapshotResponse{Success: true}, err)
			}
		})
		// One size below gRPC's default limit, and one above.
		for _, size := range []int{1500 << 10, 5 << 20} {
			data := make([]byte, size)
			entries := &raft.AppendEntriesRequest{RPCHeader: header, Term: 5, Entries: []*raft.Log{{Index: 8, Data: data}}}
			var appended raft.AppendEntriesResponse
			if err := open(t).AppendEntries("n2", to.LocalAddr(), entries, &appended); err != nil || appended.LastLog != uint64(size) {
				t.Errorf("limit %d: an entry of %d bytes: %+v, error %v", limit, size, appended, err)
			}
			command := &raft.ForwardRequest{RPCHeader: header, Commands: [][]byte{data}}
			if err := open(t).Forward(t.Context(), "n2", to.LocalAddr(), command, new(raft.ForwardResponse)); err != nil {
				t.Errorf("limit %d: a forwarded command of %d bytes: %v", limit, size, err)
			}
			from := open(t)
			again := func(what string, try func() error) {
				if err := try(); err != nil && try() != nil {
					t.Errorf("limit %d: %s of %d bytes fails again: %v", limit, what, size, err)
				}
			}
			again("a snapshot", func() error {
				req := &raft.InstallSnapshotRequest{RPCHeader: header, Term: 5, Size: int64(size)}
				return from.InstallSnapshot("n2", to.LocalAddr(), req, new(raft.InstallSnapshotResponse), bytes.NewReader(data))
			})
			from = open(t)
			again("an entry in a pipeline", func() error {
				pipe, err := from.AppendEntriesPipeline("n2", to.LocalAddr())
				must(t, err)
				defer pipe.Close()
				if _, err := pipe.AppendEntries(entries, new(raft.AppendEntriesResponse)); err != nil {
					return err
				}
				return (<-pipe.Consumer()).Error()
			})
		}
	}
}

// A forwarded command is sent only once, even if the gRPC service configuration asks for retries.
// The leader may have appended the command already, so a retry could apply it twice.
func TestForwardIsNotRetried(t *testing.T) {
	calls := 0
	listener := listen(t)
	serve(t, listener, newTransport(listener), grpc.UnaryInterceptor(func(context.Context, any, *grpc.UnaryServerInfo, grpc.UnaryHandler) (any, error) {
		calls++
		return nil, status.Error(codes.Unavailable, "")
	}))
	from := open(t, grpc.WithDefaultServiceConfig(`{"methodConfig": [{"name": [{}], "retryPolicy": {"maxAttempts": 4,
		"initialBackoff": "0.001s", "maxBackoff": "0.001s", "backoffMultiplier": 1, "retryableStatusCodes": ["UNAVAILABLE"]}}]}`))
	err := from.Forward(t.Context(), "n1", raft.ServerAddress(listener.Addr().String()), &raft.ForwardRequest{RPCHeader: header}, new(raft.ForwardResponse))
	if err == nil || errors.Is(err, raft.ErrNoEffect) || calls != 1 {
		t.Errorf("%d calls, error %v", calls, err)
	}
}
