// Raftctl reports the health of a Raft cluster, changes its members, and inspects and recovers the
// files of its servers. Run "raftctl help" for the commands. A service can embed them all by
// calling raftadmin.Main.
package main

import (
	"os"

	"github.com/hashicorp/raft/raftadmin"
)

func main() { os.Exit(raftadmin.Main(os.Args[1:])) }
