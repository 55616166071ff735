package private

// WatchAbsent makes a *raft.Coordinator and its *raft.NetworkTransport report each call of a leader
// for a group that has no node. The leader's address is empty if the call does not have it. note
// must neither block nor keep its arguments. Package raft sets the hook.
var WatchAbsent func(coordinator, network any, note func(group, leader, address []byte))

// AwaitedGroups returns the groups that must serve clients for a *raftgroups.Host to be ready. It
// returns an error if the host lacks a group, or can't know that yet. Package raftgroups sets the
// hook.
var AwaitedGroups func(host any) ([]string, error)
