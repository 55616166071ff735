package raftgrpc_test

import (
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
)

// panickingStream is an interceptor's stream, which panics at the given call of RecvMsg or SendMsg.
type panickingStream struct {
	grpc.ServerStream
	callsLeft *atomic.Int32
}

func (s panickingStream) count() {
	if s.callsLeft.Add(-1) == 0 {
		panic("a bug in an interceptor")
	}
}

func (s panickingStream) RecvMsg(m any) error { s.count(); return s.ServerStream.RecvMsg(m) }
func (s panickingStream) SendMsg(m any) error { s.count(); return s.ServerStream.SendMsg(m) }

// A recovering interceptor catches the panics of the interceptors below it, also if the transport
// or the node uses the stream on another goroutine than the handler's.
func TestInterceptorRecoversFromThePanicOfAStream(t *testing.T) {
	var callsLeft atomic.Int32
	l := listen(t)
	server, client := newTransport(l), open(t)
	serve(t, l, server, grpc.StreamInterceptor(func(srv any, s grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) (err error) {
		defer func() {
			if failure := recover(); failure != nil {
				err = fmt.Errorf("recovered from %v", failure)
			}
		}()
		return handle(srv, panickingStream{s, &callsLeft})
	}))
	answer(t, server, func(rpc raft.RPC) {
		var err error
		if rpc.Reader != nil {
			_, err = io.ReadAll(rpc.Reader)
		}
		rpc.Respond(nil, err)
	})
	appendEntries := func(req *raft.AppendEntriesRequest) func() error {
		return func() error {
			return client.AppendEntries("", server.LocalAddr(), req, new(raft.AppendEntriesResponse))
		}
	}
	for name, call := range map[string]func() error{
		"a heartbeat":     appendEntries(heartbeat()),
		"a large request": appendEntries(&raft.AppendEntriesRequest{Entries: []*raft.Log{{Data: make([]byte, 5<<20)}}}),
		"a snapshot": func() error {
			return client.InstallSnapshot("", server.LocalAddr(), &raft.InstallSnapshotRequest{Size: 1}, new(raft.InstallSnapshotResponse), strings.NewReader("x"))
		},
	} {
		for n := range int32(2) {
			client.CloseStreams()
			callsLeft.Store(n + 1)
			if err := call(); err == nil || !strings.Contains(err.Error(), "recovered from a bug") {
				t.Errorf("%s, with a panic in call %d: %v", name, n+1, err)
			}
		}
	}
}
