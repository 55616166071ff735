// This program is the test node, built with hashicorp/raft v1.6.0.
package main

import (
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"github.com/hashicorp/raft/testing/suites/interop/node"
)

func main() {
	node.Main(node.Library{
		Open: func(path string) (node.Store, error) { return raftboltdb.NewBoltStore(path) },
	})
}
