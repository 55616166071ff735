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
//
// # Leaders
//
// Each group ranks its hosts by a hash, which [Config].Tune can override with LeaderPriority. That
// evens out the number of leaders among many groups, not their load. After a restart the first host
// gets the leadership back once it has kept up for one [Config].Silence. A new leader stays for ten
// Silence, a group moves at most once a minute, and a leader chosen by LeadershipTransfer stays. A
// host gives up at most 64 leaderships in a quarter of Silence.
//
// If a machine is silent or starved, its groups elect leaders after one to two Silence, and
// [Status].Silent names it. A host that can't open connections avoids leadership once all its peers
// are silent, until one answers again. That is no drain, and does not end one. With the default
// Silence, a host whose fsync has hung for 2 s transfers its leaderships within 1.5 s more, and
// avoids new ones for a minute.
//
// # Memory and snapshots
//
// [Config].MemoryBudget bounds the entries that all groups hold in memory, but not the commands of
// waiting callers. Proposals get a quarter of it, and then wait; one group may hold half of what
// the others leave. Beyond the budget, each group may always hold 16 KiB of proposals, 16 KiB of
// unapplied entries and 64 KiB in its FSM, or one entry each, which adds up if thousands are
// blocked.
//
// Groups use the size-based snapshots of docs/reference/settings.md, with SnapshotThreshold 1,024
// and TrailingLogs 256. Large commands need not reach those counts: a log as large as the snapshot,
// and of at least 16 MiB, is enough. After a restart, the snapshots that are due are spread over
// one SnapshotInterval. The counts alone decide if Tune changes them, or while the disk lacks room
// for two of the largest snapshots and three times the live log, or does not report its space.
//
// # Limits
//
//   - A group with LeaseReads keeps sending its own heartbeats, even without writes. Groups have no
//     Raft.Samples, periodic gauges or Status.Space of their own.
//   - If a group falls idle, its followers learn of the last commit late: after four times what
//     that commit took, but between CommitTimeout and a quarter of Silence. Only WaitApplied waits
//     for that. The followers of a raftstate service learn of it sooner.
//   - A burst that keeps a slow link busy for much longer than Silence can time out repeatedly: at
//     1 Mbit/s, 12 groups with 80 KiB each can take over 90 s.
//   - A host sends four snapshots at a time to each other host. They share SnapshotSendRate, but
//     each gets at least 64 KiB a second.
//   - Bootstrapping takes about a second for each 100 groups. With 1,000 groups, a host's heap
//     grows by up to 75 MiB while another host is returning, full or behind a slow link.
//   - Suppose that a host's DNS name leads to a host of another cluster, which has the same ID and
//     an empty group with the name of one of yours. If that lasts over a minute, restart the hosts
//     that call it.
//   - A dial may take 30 s, so that a slow name server keeps no group down. Once a host has been
//     unreachable for Silence, all groups share the dials to it, at most 40 a second. They find it
//     within 100 ms of the first call after its return. Until then a call to it takes up to 80 ms
//     to fail, so ask about many groups concurrently.
//   - A host logs one message five times in 10 s, and then counts it, except at the debug level.
//   - A host refuses to start on another host's directory.
package raftgroups
