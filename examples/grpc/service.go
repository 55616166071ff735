package main

import (
	"context"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hashicorp/raft/examples/grpc/leader"
	pb "github.com/hashicorp/raft/examples/grpc/ticketspb"
)

const maxRequestID = 100 // the maximum length of a request ID in bytes

// queueTimeout is how long a write may wait to be accepted by an overloaded leader.
const queueTimeout = time.Second

// service implements the gRPC API that clients call.
type service struct {
	pb.UnimplementedTicketsServer
	raft  *raft.Raft
	state *tickets
}

// Take implements [pb.TicketsServer]. It returns when the ticket is committed on a majority of the
// servers.
func (s *service) Take(_ context.Context, request *pb.TakeRequest) (*pb.Ticket, error) {
	id := request.GetRequestId()
	if len(id) == 0 || len(id) > maxRequestID {
		return nil, status.Errorf(codes.InvalidArgument, "request_id has %d bytes, but must have 1 to %d", len(id), maxRequestID)
	}
	// Only the request ID goes into the Raft log, because the client's request may carry megabytes
	// of unknown protobuf fields.
	command, err := proto.Marshal(&pb.TakeRequest{RequestId: id})
	if err != nil {
		return nil, err
	}
	future := s.raft.Apply(command, queueTimeout)
	if err := future.Error(); err != nil {
		return nil, s.failure(err)
	}
	if err, refused := future.Response().(error); refused {
		return nil, err
	}
	return &pb.Ticket{Number: future.Response().(uint64)}, nil
}

// Last implements [pb.TicketsServer].
func (s *service) Last(ctx context.Context, _ *pb.LastRequest) (*pb.Ticket, error) {
	// After ReadIndex, the local state contains every write that was acknowledged before this call.
	if _, err := s.raft.ReadIndex(ctx); err != nil {
		return nil, s.failure(err)
	}
	return &pb.Ticket{Number: s.state.last()}, nil
}

// failure converts an error of Raft into the error for the client. If the write certainly had no
// effect, the client is redirected to the leader. After any other error, the current leader or its
// successor may still apply the write.
func (s *service) failure(err error) error {
	switch err {
	case raft.ErrNotLeader, raft.ErrLeadershipTransferInProgress, raft.ErrEnqueueTimeout:
		address, _ := s.raft.LeaderWithID()
		return leader.Redirect(string(address), err)
	}
	return status.Error(codes.Unavailable, err.Error())
}
