// Package raftgroups runs thousands of Raft groups in one process. The groups of a [Host] share one port, one
// connection to each other host, their heartbeats, and the fsyncs of one log. Each group is an ordinary
// [raftnode.Node]:
//
//	host, err := raftgroups.Open(raftgroups.Config{ID: "a", Dir: "data", Advertise: "10.0.0.1:7000"})
//	...
//	node, err := host.Open("tenant-17", fsm, "10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000")
//	...
//	result, index, err := node.Propose(ctx, command)
//
// All servers of a group must be on hosts; servers of hashicorp/raft and of package raftnode take no part.
// docs/groups.md has the costs and limits, and examples/shards is a whole service.
package raftgroups
