// Package raftgroups runs thousands of Raft groups in one process. The groups of a [Host] share one
// port, their connections to each other host, their heartbeats, and the fsyncs of one log. Each
// group is an ordinary [raftnode.Node]:
//
//	host, err := raftgroups.Open(raftgroups.Config{ID: "a", Dir: "data", Advertise: "10.0.0.1:7000", Secret: secret})
//	...
//	node, err := host.Open("tenant-17", fsm, "10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000")
//	...
//	result, index, err := node.Propose(ctx, command)
//
// Every server of a group must run on a Host. Standalone servers of hashicorp/raft or package
// raftnode can't be members. See docs/guides/groups.md, and examples/shards for a complete service.
package raftgroups
