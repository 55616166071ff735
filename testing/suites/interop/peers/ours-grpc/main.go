// This program is the test node, built with this repository's library and the transport of package
// raftgrpc.
package main

import (
	"net"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/raftgrpc"
	"github.com/hashicorp/raft/testing/suites/interop/node"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

func main() {
	node.Main(node.Library{
		Open:           func(path string) (node.Store, error) { return raftboltdb.NewBoltStore(path) },
		Listen:         listen,
		DisablePreVote: func(c *raft.Config) { c.PreVoteDisabled = true },
		// The other libraries must tolerate the lease fields.
		Configure: func(c *raft.Config) { c.LeaseReads = true },
		Propose:   (*raft.Raft).Propose,
		NoEffect:  raft.ErrNoEffect,
		ClusterID: func(r *raft.Raft) uint64 { return uint64(r.Status().Cluster) },
	})
}

func listen(addr string) (node.Transport, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	t := raftgrpc.New(raft.ServerAddress(addr), grpc.WithTransportCredentials(insecure.NewCredentials()), raftgrpc.WithCallTimeout(5*time.Second))
	// A hashicorp/raft leader sends up to 64 entries per request, whatever their size.
	server := grpc.NewServer(grpc.MaxRecvMsgSize(64 << 20))
	t.Register(server)
	go server.Serve(l)
	return t, nil
}
