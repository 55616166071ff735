// The node with hashicorp/raft v1.8.0 on a gRPC server, with a transport as services have it: it speaks the protocol of
// package raftgrpc and shares nothing with it.
package main

import (
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"github.com/hashicorp/raft/testing/suites/interop/node"
)

func main() {
	node.Main(node.Library{
		Open:           func(path string) (node.Store, error) { return raftboltdb.NewBoltStore(path) },
		Listen:         listen,
		DisablePreVote: func(c *raft.Config) { c.PreVoteDisabled = true },
	})
}
