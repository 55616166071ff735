package raftgrpc_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgrpc"
	"github.com/hashicorp/raft/testing/rafttest"
)

// Raft shares a gRPC server with the service's own API. A real server would use TLS with
// [raftgrpc.WithTLSServerIDs] and stores on disk, and list the addresses of all servers.
func Example() {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	address := raft.ServerAddress(listener.Addr().String())
	trans := raftgrpc.New(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	server := grpc.NewServer()
	trans.Register(server) // The service registers its own API here too.
	go server.Serve(listener)
	defer server.GracefulStop()

	conf := raft.DefaultConfig()
	conf.LocalID, conf.LogOutput = "n1", io.Discard
	store, snapshots := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
	if err := raft.JoinCluster(conf, store, store, snapshots, trans, []raft.ServerAddress{address}); err != nil {
		log.Fatal(err)
	}
	r, err := raft.NewRaft(conf, new(rafttest.MockFSM), store, store, snapshots, trans)
	if err != nil {
		log.Fatal(err)
	}
	// Shutdown comes before GracefulStop, which would wait for the streams of other servers.
	defer func() { _ = r.Shutdown().Error() }()

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	_, _, err = r.Propose(ctx, []byte("color=green"))
	fmt.Println(err)
	// Output: <nil>
}
