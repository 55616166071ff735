// This program is the test node, built with a release of hashicorp/raft that supports pre-vote. The
// -modfile flag of go build selects the release.
package main

import (
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"github.com/hashicorp/raft/testing/suites/interop/node"
)

func main() {
	node.Main(node.Library{
		Open:           func(path string) (node.Store, error) { return raftboltdb.NewBoltStore(path) },
		DisablePreVote: func(c *raft.Config) { c.PreVoteDisabled = true },
	})
}
