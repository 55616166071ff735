// This program is the test node, built with hashicorp/raft v1.7.3 and a gRPC transport of the kind
// that services write for themselves. The transport speaks the protocol of package raftgrpc, but
// shares no code with that package.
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
