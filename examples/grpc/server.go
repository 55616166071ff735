package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgrpc"
	"github.com/hashicorp/raft/raftwal"
	"google.golang.org/grpc"

	pb "github.com/hashicorp/raft/examples/grpc/ticketspb"
)

const retainedSnapshots = 2

// runServer runs the server named id until ctx ends or the server fails.
func runServer(ctx context.Context, id raft.ServerID, servers []raft.Server, dir string, files tlsFiles) error {
	i := slices.IndexFunc(servers, func(s raft.Server) bool { return s.ID == id })
	if i < 0 {
		return fmt.Errorf("-cluster has no server %s", id)
	}
	accepting, dialing, err := files.serverOptions()
	if err != nil {
		return err
	}
	address := servers[i].Address
	listener, err := net.Listen("tcp", string(address))
	if err != nil {
		return err
	}

	dir = filepath.Join(dir, string(id))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	store, err := raftwal.Open(filepath.Join(dir, "log"))
	if err != nil {
		return err
	}
	defer store.Close()
	snapshots, err := raft.NewFileSnapshotStore(dir, retainedSnapshots, os.Stderr)
	if err != nil {
		return err
	}
	transport := raftgrpc.New(address, dialing...)

	conf := raft.DefaultConfig()
	conf.LocalID = id
	var addresses []raft.ServerAddress
	for _, s := range servers {
		addresses = append(addresses, s.Address)
	}
	// Unlike BootstrapCluster, JoinCluster is safe at every start, even after the loss of a disk.
	if err := raft.JoinCluster(conf, store, store, snapshots, transport, addresses); err != nil {
		return err
	}
	state := newTickets()
	node, err := raft.NewRaft(conf, state, store, store, snapshots, transport)
	if err != nil {
		return err
	}

	server := grpc.NewServer(accepting)
	transport.Register(server)
	pb.RegisterTicketsServer(server, &service{raft: node, state: state})
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	log.Printf("%s serves at %s, process %d", id, address, os.Getpid())

	select {
	case <-ctx.Done():
		handOver(node)
	case <-node.Done():
		err = node.Err()
	case err = <-served:
	}
	// Shut Raft down before the gRPC server. That closes the transport and ends the streams from
	// the other servers; otherwise GracefulStop would wait for those streams.
	err = errors.Join(err, node.Shutdown().Error())
	server.GracefulStop()
	return err
}

// handOver transfers leadership if node is the leader. Otherwise the other servers would notice the
// leader's absence only after a timeout.
func handOver(node *raft.Raft) {
	if node.State() != raft.Leader {
		return
	}
	if err := node.LeadershipTransfer().Error(); err != nil {
		log.Print("the leadership transfer has failed: ", err)
	}
}
