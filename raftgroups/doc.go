// Package raftgroups runs thousands of Raft groups in one process. The groups of a [Host] share one
// port, their connections to each other host, their heartbeats, and the fsyncs of one log. Each
// group is an ordinary [raftnode.Node]:
//
//	host, err := raftgroups.Open(raftgroups.Config{ID: "a", Dir: "data", Advertise: "a.example.com:7000", Secret: secret})
//	...
//	node, err := host.Open("tenant-17", fsm, "a.example.com:7000", "b.example.com:7000", "c.example.com:7000")
//	...
//	result, index, err := node.Propose(ctx, command)
//
// List hosts by their names, because a host that reopens its groups does not ask to be listed at a
// new address.
//
// Every server of a group must run on a Host. Standalone servers of hashicorp/raft or package
// raftnode can't be members. See docs/guides/groups.md, and examples/shards for a complete service.
package raftgroups
