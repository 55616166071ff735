package raftgrpc

import (
	"bytes"
	"io"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgrpc/internal/wire"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// When a client stops sending in the middle of a chunked request, the server ends the call and
// frees its memory.
func TestPiecesStall(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	plain := grpc.WithTransportCredentials(insecure.NewCredentials())
	trans := New(raft.ServerAddress(listener.Addr().String()), plain)
	trans.stall = time.Millisecond
	server := grpc.NewServer()
	trans.Register(server)
	go server.Serve(listener)
	defer server.Stop()
	defer trans.Close()
	go func() { // stands in for the node, which reads a snapshot to its end
		for rpc := range trans.requests {
			_, err := io.Copy(io.Discard, rpc.Reader)
			rpc.Respond(nil, err)
		}
	}()
	defer close(trans.requests)
	client, err := grpc.NewClient(listener.Addr().String(), plain)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	for method, first := range map[*grpc.StreamDesc]proto.Message{
		snapshotMethod: wire.InstallSnapshotRequest.Message(&raft.InstallSnapshotRequest{Size: 100}),
		piecesMethod:   wire.RequestPiece.Message(&wire.Data{Bytes: []byte("begun"), Remaining: 100}),
		chunkedMethod:  wire.RequestPiece.Message(&wire.Data{Bytes: []byte("begun"), Remaining: 100}),
		forwardMethod:  wire.RequestPiece.Message(&wire.Data{Bytes: []byte("begun"), Remaining: 100}),
	} {
		s, err := client.NewStream(t.Context(), method, pathOf(method.StreamName))
		if err == nil {
			err = s.SendMsg(first)
		}
		if err != nil {
			t.Fatal(err)
		}
		if err := s.RecvMsg(wire.AppendEntriesResponse.Message(new(raft.AppendEntriesResponse))); status.Code(err) != codes.Canceled {
			t.Errorf("%s: %v", method.StreamName, err)
		}
	}
	server.GracefulStop() // returns once all calls have ended
	if !trans.workers.wait(time.Minute) || trans.pieces.Load() != 0 {
		t.Errorf("%d bytes are still counted", trans.pieces.Load())
	}
}

// Large requests that arrive at the same time share a memory limit. A single request may exceed
// that limit.
func TestPiecesShareMemory(t *testing.T) {
	trans := new(Transport)
	if err := trans.countPiece(maxPieces+1, maxPieces+1); err != nil {
		t.Errorf("alone: %v", err)
	}
	whole, err := trans.collect(bytes.NewReader(make([]byte, 10*pieceSize)))
	if status.Code(err) != codes.ResourceExhausted || len(whole) > pieceSize {
		t.Errorf("%d bytes more were collected, error %v", len(whole), err)
	}
}
