package raftgrpc_test

import (
	"context"
	"encoding/binary"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/dial"
	"github.com/hashicorp/raft/internal/testkit/distant"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/emptypb"
)

// A request that exceeds a limit is resent in pieces. One whose answer exceeds a limit has been
// handled, so it is not resent, and its error does not match ErrNoEffect.
func TestForwardTellsRequestsFromAnswers(t *testing.T) {
	const limit, small, large, huge = 4 << 10, 100, 8 << 10, 5 << 20
	none := grpc.EmptyDialOption{}
	clientSends, clientReceives := grpc.WithDefaultCallOptions(grpc.MaxCallSendMsgSize(limit)), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(limit))
	serverSends, serverReceives := grpc.MaxSendMsgSize(limit), grpc.MaxRecvMsgSize(limit)
	for _, tt := range []struct {
		name            string
		client          grpc.DialOption
		server          grpc.ServerOption
		request, answer int
	}{
		{"the client refuses the request", clientSends, grpc.EmptyServerOption{}, large, small},
		{"the client refuses a piece", clientSends, grpc.EmptyServerOption{}, huge, small},
		{"the server refuses the request", none, serverReceives, large, small},
		{"the server refuses a piece", none, serverReceives, huge, small},
		{"the server refuses the answer", none, serverSends, small, large},
		{"the server refuses the answer to a large request", none, serverSends, large, large},
		{"the server refuses the answer to pieces", none, serverSends, huge, large},
		{"the client refuses the answer", clientReceives, grpc.EmptyServerOption{}, small, large},
		{"the client refuses the answer to a large request", clientReceives, grpc.EmptyServerOption{}, large, large},
		{"the client refuses the answer to pieces", clientReceives, grpc.EmptyServerOption{}, huge, large},
	} {
		t.Run(tt.name, func(t *testing.T) {
			listener := listen(t)
			from, to := open(t, tt.client), newTransport(listener)
			serve(t, listener, to, tt.server)
			var handled atomic.Int32
			to.SetForwardHandler(func(rpc raft.RPC) {
				handled.Add(1)
				rpc.Respond(&raft.ForwardResponse{RPCHeader: header, Reason: make([]byte, tt.answer)}, nil)
			})
			req := &raft.ForwardRequest{RPCHeader: header, Kind: raft.ForwardCommands, Commands: [][]byte{make([]byte, tt.request)}}
			var err error
			for calls := int32(1); calls <= 2; calls++ {
				err = from.Forward(t.Context(), "n1", to.LocalAddr(), req, new(raft.ForwardResponse))
				if handled.Load() != calls || errors.Is(err, raft.ErrNoEffect) || (err == nil) != (tt.answer == small) {
					t.Fatalf("%d calls were handled %d times, and the last returns %v", calls, handled.Load(), err)
				}
			}
			if err != nil && !errors.Is(err, dial.ErrAnswerRefused) {
				t.Errorf("the second call still does not blame the answer: %v", err)
			}
		})
	}
}

// The leader's answer to a burst of forwarded commands exceeds its server's limit. The calls end
// with an unknown outcome that names the cause, none is repeated, and later writes succeed.
func TestRefusedAnswerEndsItsBatch(t *testing.T) {
	connect := distant.Connect(func(t *testing.T, port *simnet.Port) raft.Transport {
		trans := newTransport(port, dialFrom(port))
		serve(t, port, trans, grpc.MaxSendMsgSize(1<<10))
		return trans
	})
	distant.Zones.Run(t, func(t *testing.T, network *simnet.Network) {
		const commands = 2000
		leader, follower := connect.Start(t, network, time.Millisecond)
		before := leader.LastIndex()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var clients sync.WaitGroup
		var refused atomic.Int32
		for i := range uint32(commands) {
			clients.Go(func() {
				switch _, _, err := follower.Propose(ctx, binary.BigEndian.AppendUint32(nil, i)); {
				case err == nil:
				case errors.Is(err, raft.ErrNoEffect) || !strings.Contains(err.Error(), "MaxSendMsgSize"):
					t.Errorf("command %d: %v", i, err)
				default:
					refused.Add(1)
				}
			})
		}
		clients.Wait()
		must(t, distant.Write(follower))
		if appended := leader.LastIndex() - before; appended != commands+1 || refused.Load() == 0 {
			t.Errorf("%d commands have become %d entries, and %d answers were refused", commands+1, appended, refused.Load())
		}
	})
}

// relay serves as a proxy that passes every call on to upstream.
func relay(upstream *grpc.ClientConn) grpc.StreamHandler {
	return func(_ any, from grpc.ServerStream) error {
		method, _ := grpc.MethodFromServerStream(from)
		to, err := upstream.NewStream(from.Context(), &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
		if err != nil {
			return err
		}
		for m := new(emptypb.Empty); from.RecvMsg(m) == nil && to.SendMsg(m) == nil; {
			m = new(emptypb.Empty)
		}
		answer := new(emptypb.Empty)
		if err := to.CloseSend(); err != nil {
			return err
		}
		if err := to.RecvMsg(answer); err != nil {
			return err
		}
		return from.SendMsg(answer)
	}
}

func TestAnswerThatAProxyRefusesIsNotAskedForAgain(t *testing.T) {
	back, front := listen(t), listen(t)
	from, to := open(t), newTransport(back)
	serve(t, back, to)
	upstream, err := grpc.NewClient(back.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(4<<10)))
	must(t, err)
	defer upstream.Close()
	proxy := grpc.NewServer(grpc.UnknownServiceHandler(relay(upstream)))
	go proxy.Serve(front)
	defer proxy.Stop()
	var handled atomic.Int32
	to.SetForwardHandler(func(rpc raft.RPC) {
		handled.Add(1)
		rpc.Respond(&raft.ForwardResponse{RPCHeader: header, Reason: make([]byte, 8<<10)}, nil)
	})
	req := &raft.ForwardRequest{RPCHeader: header, Kind: raft.ForwardCommands, Commands: [][]byte{make([]byte, 100)}}
	err = from.Forward(t.Context(), "n1", raft.ServerAddress(front.Addr().String()), req, new(raft.ForwardResponse))
	if handled.Load() != 1 || !errors.Is(err, dial.ErrAnswerRefused) {
		t.Errorf("the request was handled %d times, and Forward returns %v", handled.Load(), err)
	}
}
