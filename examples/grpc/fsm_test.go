package main

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
	"google.golang.org/protobuf/proto"

	pb "github.com/hashicorp/raft/examples/grpc/ticketspb"
)

// The state machine passes the conformance checks of rafttest, which include snapshots and
// restores.
func TestFSM(t *testing.T) {
	rafttest.CheckFSM(t, func() raft.FSM { return newTickets() }, func(rng *rand.Rand) []byte {
		return take(fmt.Sprint(rng.IntN(100)))
	})
}

func take(request string) []byte {
	command, err := proto.Marshal(&pb.TakeRequest{RequestId: request})
	if err != nil {
		panic(err)
	}
	return command
}

// A repeated request gets the same ticket as the first time.
func TestAgain(t *testing.T) {
	state := newTickets()
	for i, request := range []string{"a", "b", "a", "c", "b"} {
		got := state.Apply(&raft.Log{Data: take(request)})
		if want := []uint64{1, 2, 1, 3, 2}[i]; got != want {
			t.Errorf("request %s got %v, want %d", request, got, want)
		}
	}
}
